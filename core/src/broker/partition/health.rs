//! Finds what is stuck in a partition, or close to a limit.

use std::time::Duration;

use super::Partition;
use super::compaction::SURVIVOR_BYTES_MAX;
use super::partition_log::PartitionLog;
use crate::broker::log::{
    DELAYED_MAX, OPEN_TRANSACTIONS_MAX, SEGMENTS_MAX, STATE_BYTES_FULL, TRANSACTION_RANGES_MAX,
};
use crate::cluster::metadata::View;
use crate::health::{Concern, ConcernKind, Occupancy, STUCK_AFTER};
use crate::ids::{DiskId, EntryIndex, Offset};
use crate::time::Time;

/// The time after which a key range move, or a replica that catches up, is reported.
const SLOW_WORK_AFTER: Duration = Duration::from_secs(60);
/// The time for which the loss of a retry is reported.
const LOSS_REPORTED_FOR: Duration = Duration::from_secs(15 * 60);
/// A minute more than the longest timeout of a transaction.
const HANGING_AFTER: Duration = Duration::from_secs(16 * 60);
/// The time after which a compaction in the object store that is due is reported.
const COMPACTION_BEHIND_AFTER: Duration = Duration::from_secs(3_600);

/// The start times of the conditions that matter only if they last.
#[derive(Debug, Default)]
pub(super) struct HealthTimers {
    /// The commit index at which the leader's later entries wait.
    commit: Option<(EntryIndex, Time)>,
    under_replicated: Option<Time>,
    /// The offset at which an open transaction holds readers back.
    undecided: Option<(Offset, Time)>,
}

impl Partition {
    /// Adds the concerns of a partition that this node leads.
    pub(crate) fn add_concerns(&self, view: &View, now: Time, all: &mut Vec<Concern>) {
        if !self.log.replica.leading() {
            return;
        }
        let id = self.log.view.id;
        let state = &self.log.replica.state;
        let lasts = |since: Option<Time>, limit| since.is_some_and(|it| now.since(it) >= limit);
        if lasts(self.log.health_timers.commit.map(|(_, since)| since), STUCK_AFTER)
            && !self.log.view.frozen
        {
            all.push(Concern::new(ConcernKind::CommitStalled, id, ""));
        }
        if lasts(self.log.health_timers.under_replicated, SLOW_WORK_AFTER) {
            let is_behind = |disk: &&DiskId| {
                view.nodes.is_up(**disk)
                    && !self.log.view.member(**disk).is_some_and(|it| it.is_electable())
            };
            let node =
                self.log.view.replicas.iter().find(is_behind).and_then(|it| view.nodes.get(it));
            all.extend(node.map(|node| Concern::new(ConcernKind::ReplicaBehind, id, &node.name)));
        }
        if lasts(self.deliveries.dead_letters_failing_since(now), STUCK_AFTER) {
            let detail = "the dead-letter topic rejects its dead letters";
            all.push(Concern::new(ConcernKind::ForwardingStuck, id, detail));
        }
        if self.retention.retry_lost_at.is_some_and(|at| now.since(at) < LOSS_REPORTED_FOR) {
            all.push(Concern::new(ConcernKind::RetriesLost, id, ""));
        }
        if self.log.view.config.compaction && state.archive.is_too_long_to_compact() {
            let detail = "too many segments to compact the oldest; raise --segment-size";
            all.push(Concern::new(ConcernKind::CompactionBehind, id, detail));
        } else if lasts(self.archiving.compaction_due_since, COMPACTION_BEHIND_AFTER) {
            all.push(Concern::new(ConcernKind::CompactionBehind, id, ""));
        }
        if lasts(self.transfers.donating_since(), SLOW_WORK_AFTER) {
            all.push(Concern::new(ConcernKind::MoveStuck, id, ""));
        }
        if let Some((at, _)) =
            self.log.health_timers.undecided.filter(|it| lasts(Some(it.1), HANGING_AFTER))
        {
            all.push(Concern::new(
                ConcernKind::TransactionHanging,
                id,
                format!("from offset {at}"),
            ));
        }
        let limits = [
            ("delayed messages", state.delayed.len(), DELAYED_MAX.normal()),
            ("bytes of delivery state", self.log.replica.state_bytes(), STATE_BYTES_FULL),
            ("open transactions", state.transactions.open(), OPEN_TRANSACTIONS_MAX.normal()),
            ("offset ranges of transactions", state.transactions.ranges(), TRANSACTION_RANGES_MAX),
            ("archived segments", state.archive.segments().count(), SEGMENTS_MAX.normal()),
            (
                "bytes of compacted messages",
                state.survivors.bytes() as usize,
                SURVIVOR_BYTES_MAX as usize,
            ),
        ];
        let concern = |(unit, used, limit)| Occupancy::new(unit, used, limit).concern(id);
        all.extend(limits.into_iter().filter_map(concern));
    }
}

impl PartitionLog {
    pub(super) fn track_commit(&mut self, now: Time) {
        let commit = self.replica.commit();
        let known = self.health_timers.commit.filter(|(at, _)| *at == commit);
        let is_waiting = self.replica.leading() && commit < self.replica.last();
        self.health_timers.commit = is_waiting.then(|| known.unwrap_or((commit, now)));
        let first = self.replica.state.transactions.first_undecided();
        let known = self.health_timers.undecided.filter(|(at, _)| Some(*at) == first);
        self.health_timers.undecided = known.or(first.map(|first| (first, now)));
    }

    pub(super) fn track_replicas(&mut self, view: &View, now: Time) {
        let since = self.health_timers.under_replicated.unwrap_or(now);
        self.health_timers.under_replicated = view.is_under_replicated(&self.view).then_some(since);
    }
}
