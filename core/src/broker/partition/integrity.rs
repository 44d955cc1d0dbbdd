//! The effects of damaged entries on a partition's clients, its controller and its operator.

use std::ops::Range;

use super::Partition;
use super::partition_log::PartitionLog;
use crate::broker::context::Context;
use crate::broker::integrity::{LostEntries, ReplicaDamage};
use crate::broker::log::Gap;
use crate::cluster::message::LogEnd;
use crate::error::{ReadFailure, Refused};
use crate::ids::EntryIndex;
use crate::time::WallTime;
use crate::zoo::is_planted;

impl Partition {
    /// Starts the repair of an unreadable entry, and returns the error for the client.
    pub(super) fn on_read_failure(
        &mut self,
        failure: ReadFailure,
        ctx: &mut Context<'_>,
    ) -> Refused {
        ctx.counters().unreadable += 1;
        if is_planted("damage-kept-to-itself") {
            return Refused::Damaged(failure);
        }
        self.log.replica.report_hole(failure.clone());
        let (me, _) = self.log.replication.me();
        if !self.log.replication.leads()
            && self.log.view.led_by().is_some_and(|leader| leader != me)
        {
            return Refused::NotReady;
        }
        match &self.log.replica.damaged {
            _ if failure.index > EntryIndex(0) => self.log.damage_error(failure),
            // The failure names no entry, so it may be transient. But a log that corruption cut
            // short may reference objects that have since been deleted.
            Some(own) => self.log.damage_error(own.clone()),
            None => Refused::Unread(failure.reason),
        }
    }

    /// Returns whether the delivery state is committed. The only replica then also writes a
    /// checkpoint, so that the next start depends on no entry of which there is no other copy.
    pub(crate) fn try_finish_drain(&mut self, ctx: &mut Context<'_>) -> bool {
        if !self.is_drained() {
            return false;
        }
        if self.log.view.replicas.len() == 1 && ctx.may_write() {
            self.log.replica.checkpoint_past(self.log.replica.commit());
            if self.log.replica.is_checkpoint_due() {
                self.log.write_checkpoint(ctx);
            }
        }
        true
    }
}

impl PartitionLog {
    /// The error for a damaged entry. It is retryable while another replica may supply the entry.
    pub(super) fn damage_error(&self, failure: ReadFailure) -> Refused {
        let holes = &self.replica.holes;
        let is_repairing = match self.replica.damaged {
            Some(_) => self.replica.is_suspended() && holes.counts().1 == 0,
            None => !holes.is_unavailable(failure.index),
        };
        let has_copies = self.view.replicas.len() > 1;
        if has_copies && is_repairing { Refused::NotReady } else { Refused::Damaged(failure) }
    }

    /// The error for pulls, if this is the only replica and its damage keeps it from leading.
    pub(crate) fn offline_error(&self) -> Option<Refused> {
        if self.view.replicas.len() != 1 {
            return None;
        }
        let failure = self.replica.damaged()?;
        Some(Refused::Damaged(failure.clone()))
    }

    /// The end of this replica's log as the controller should see it, if it should.
    pub(crate) fn log_end(&mut self, ctx: &Context<'_>) -> Option<LogEnd> {
        let view = &*ctx.resources.view;
        if self.replication.withholds_log_end(&self.view, view, &self.replica) {
            return None;
        }
        if self.is_partly_loaded() {
            return Some(LogEnd::default());
        }
        let mut end = self.replication.log_end(&self.replica);
        let is_unverified = !is_planted("erased-before-verified")
            && self.replication.needs_surplus(&self.view, view, &mut self.replica);
        end.is_unverified |= is_unverified && end.last > EntryIndex(0);
        Some(end)
    }

    /// The time up to which entries are evicted early, because only the object store has an intact
    /// copy of one of them.
    pub(super) fn damaged_until(&self) -> Option<WallTime> {
        let index = self.replica.holes.last_unavailable_below(self.replica.next_archived())?;
        let segment = self.replica.state.archive.segments().find(|it| it.last >= index)?;
        (index >= self.replica.first()).then_some(segment.to)
    }

    pub(crate) fn damage(&self) -> Option<ReplicaDamage> {
        let ReadFailure { index, reason, .. } = self.replica.corruption()?;
        let (entries, unavailable) = self.replica.holes.counts();
        let describe = |gap: &Gap| LostEntries {
            entries: gap.indexes.clone(),
            offsets: gap.offsets.clone(),
            compacted: gap.blocks.iter().map(|block| u64::from(block.summary.messages)).sum(),
        };
        Some(ReplicaDamage {
            partition: self.view.id,
            topic: self.view.topic.clone(),
            number: self.view.number,
            reason: format!("entry {index}: {reason}"),
            entries,
            unavailable,
            is_offline: self.replica.damaged.is_some(),
            lost: self.replication.lost(&self.replica).map(describe).collect(),
        })
    }

    pub(crate) fn accept_loss(&mut self, entries: &Range<EntryIndex>) -> bool {
        self.replication.accept_loss(entries, &mut self.replica)
    }
}
