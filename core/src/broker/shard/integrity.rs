//! The methods for the scrubber, health checks and salvage. Any work that they cause starts
//! at the next `Woke`.

use std::ops::Range;

use super::Shard;
use super::partitions::Partitions;
use crate::broker::integrity::{RepairCounters, ReplicaDamage};
use crate::broker::status::CursorLag;
use crate::error::ReadFailure;
use crate::health::Concern;
use crate::ids::{EntryIndex, PartitionId, SubscriptionId};
use crate::time::{Time, WallTime};

impl Shard {
    /// Returns the lag of the selected subscriptions in the partitions that this shard serves.
    #[must_use]
    pub fn lags(
        &self,
        now: WallTime,
        is_wanted: &dyn Fn(&SubscriptionId) -> bool,
    ) -> Vec<CursorLag> {
        self.partitions.iter().flat_map(|(_, one)| one.lags(&self.view, now, is_wanted)).collect()
    }

    /// Returns the totals of all repairs.
    #[must_use]
    pub fn repairs(&self) -> RepairCounters {
        self.resources.transfer_slots.repairs
    }

    /// Returns the concerns of the partitions that this shard leads.
    #[must_use]
    pub fn concerns(&self, now: Time) -> Vec<Concern> {
        let mut all = Vec::from_iter(self.dedup_budget.concern(now));
        self.partitions.iter().for_each(|(_, it)| it.add_concerns(&self.view, now, &mut all));
        all
    }
}

impl Partitions {
    /// Returns the next run of entries from `from` on that a replica must be able to read.
    #[must_use]
    pub fn stored_entries(&self, of: PartitionId, from: EntryIndex) -> Option<Range<EntryIndex>> {
        let replica = &self.get(of)?.log.replica;
        let first = replica.next_stored(from)?;
        let lacks = replica.lacks().filter(|lacks| *lacks > first);
        Some(first..lacks.unwrap_or(replica.persisted().next()))
    }

    /// Starts the repair of an entry, unless it turns out to be readable or is no longer needed.
    /// Returns whether the replica had no known damage before.
    pub fn report_damage(&mut self, failure: ReadFailure) -> bool {
        let Some(partition) = self.wake(failure.partition) else { return false };
        let was_intact = partition.log.replica.holes.is_empty();
        partition.log.replica.report_hole(failure);
        was_intact && !partition.log.replica.holes.is_empty()
    }

    /// Replaces the stored checkpoint of a partition by the state in memory.
    pub fn rewrite_checkpoint(&mut self, of: PartitionId) {
        if let Some(partition) = self.wake(of) {
            partition.log.replica.request_checkpoint();
        }
    }

    /// Replaces lost entries by substitutes, unless a copy turns up first. Returns `false` unless
    /// [`Self::damage`] lists exactly these entries as lost.
    pub fn accept_loss(&mut self, of: PartitionId, entries: &Range<EntryIndex>) -> bool {
        self.wake(of).is_some_and(|it| it.log.accept_loss(entries))
    }

    /// Returns the damaged replicas.
    #[must_use]
    pub fn damage(&self) -> Vec<ReplicaDamage> {
        self.iter().filter_map(|(_, partition)| partition.log.damage()).collect()
    }
}
