//! The follower side of delegated catch-up (rule P4g): fetches committed entries from another
//! follower, one chunk at a time, and checks each against the leader's log.
//!
//! The follower keeps no timer. The leader resumes sending if the follower reports a gap, makes
//! no progress or does not reduce its lag.

use bytes::Bytes;

use super::follower::append_response;
use super::message::{APPEND_BYTES_MAX, ReplicaMessage};
use super::{Action, Replication, ReplicationContext, ReplicationRole};
use crate::broker::log::{Header, Record, WriteBatch};
use crate::ids::{EntryIndex, Epoch};

/// Whether the leader's log has this entry, according to its epoch starts, and has committed it.
fn is_committed(header: &Header, starts: &[(Epoch, EntryIndex)], commit: EntryIndex) -> bool {
    let start = starts.iter().rev().find(|(_, first)| *first <= header.index);
    header.index <= commit && start.is_some_and(|(epoch, _)| *epoch == header.epoch)
}

impl Replication {
    /// Requests the next chunk if the leader has delegated, and the previous chunk is durable.
    pub(super) fn poll_catch_up(&mut self, ctx: &mut ReplicationContext<'_>) {
        let ReplicationRole::Follower(follower) = &mut self.role else { return };
        let catch_up = &mut follower.catch_up;
        let last = ctx.replica.last();
        catch_up.is_delegated &= last < follower.commit;
        let from = last.next();
        let is_busy = catch_up.requested == Some(from) || ctx.replica.persisted() < last;
        if !catch_up.is_delegated || is_busy || !follower.is_reconciled() {
            return;
        }

        // A source serves one read per replica, which a backfill needs for itself.
        if ctx.replica.is_filling() {
            return self.end_catch_up(ctx);
        }
        let known = ctx.view.partitions.get(&self.id);
        let sources = &ctx.images.sources;
        let Some(to) = known.and_then(|one| sources.best_follower(self.me, one, ctx.view)) else {
            return self.end_catch_up(ctx);
        };

        follower.catch_up.requested = Some(from);
        let message = ReplicaMessage::Lacks { from, bytes_max: APPEND_BYTES_MAX.normal() as u32 };
        ctx.duties.push(Action::Send { partition: self.id, to, message });
    }

    /// Whether a catch-up request for this entry is in flight.
    pub(super) fn awaits_catch_up(&self, from: EntryIndex) -> bool {
        let ReplicationRole::Follower(follower) = &self.role else { return false };
        follower.is_reconciled() && follower.catch_up.requested == Some(from)
    }

    /// Appends the entries of a response that are committed in the leader's log.
    pub(super) fn on_catch_up_response(
        &mut self,
        records: Vec<Bytes>,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let ReplicationRole::Follower(follower) = &mut self.role else { return };
        follower.catch_up.requested = None;
        let starts = follower.catch_up.leader_starts.clone();
        let commit = follower.commit;

        // The source may not be reconciled yet, and may hold entries that the leader never had.
        let fresh = self.accept_records(records, |record| {
            let header = record.header();
            if is_committed(header, &starts, commit) && header.index == ctx.replica.last().next() {
                ctx.replica.append_replicated(record).map(|()| true)
            } else {
                Ok(false)
            }
        });
        if fresh.is_empty() {
            return self.end_catch_up(ctx);
        }

        ctx.images.sources.catch_up_bytes += fresh.iter().map(Record::len).sum::<usize>() as u64;
        self.write(WriteBatch::of(self.id), fresh, ctx);
    }

    /// Asks the leader to send the entries itself, by reporting a gap.
    fn end_catch_up(&mut self, ctx: &mut ReplicationContext<'_>) {
        let ReplicationRole::Follower(follower) = &mut self.role else { return };
        follower.catch_up.is_delegated = false;
        let to = follower.leader;
        let message = append_response(follower, true, ctx.replica);
        ctx.duties.push(Action::Send { partition: self.id, to, message });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::Timing;
    use crate::ids::Offset;
    use crate::time::WallTime;

    #[test]
    fn only_committed_entries_of_the_leaders_log_are_accepted() {
        let starts = [(Epoch(2), EntryIndex(3)), (Epoch(4), EntryIndex(8))];
        let accepts = |epoch, index| {
            let epoch = Epoch(epoch);
            let index = EntryIndex(index);
            let header = Header {
                epoch,
                index,
                offset: Offset(0),
                time: WallTime(1),
                is_message: true,
                timing: Timing::default(),
            };
            is_committed(&header, &starts, EntryIndex(9))
        };
        assert!(accepts(2, 3) && accepts(2, 7) && accepts(4, 8) && accepts(4, 9));
        assert!(!accepts(2, 8), "the leader has another entry at this index");
        assert!(!accepts(4, 10), "the entry is not known to be committed");
        assert!(!accepts(1, 2), "the entry is older than the known epochs");
    }
}
