//! Passes a consumed message to the sessions that want it: as marks, or into their queues (rules
//! H4, H11 and H12).
//!
//! # H4. Marks and queued deliveries commit with the input position
//!
//! The task writes them in the step that consumes the message (J6). If too many sessions match for
//! one step, it stores its progress, and takes no input until it has finished.
//!
//! *Without it:* a new leader resumes after a message that no queue holds.

use super::delayed::Deferred;
use super::fanout::Fanout;
use super::marks;
use super::message::MqttMessage;
use super::queue::QueueRow;
use super::rows::{
    self, OFFLINE_TABLE_BYTES_MAX, ONLINE_TABLE_BYTES_MAX, STEP_WRITES_MAX, SessionId,
};
use super::sessions::Sessions;
use super::subscription::LogPosition;
use crate::small_limits::Limit;
use crate::tasks::runtime::{INPUTS_MAX, TaskContext};

/// The pages of each partition's backlog that are counted for one session.
pub(super) const COUNTED_PAGES: usize = 128;
/// The work after which a count of backlogs pauses, in messages; and the cost of a subscription.
const COUNT_WORK_MAX: Limit<usize> = Limit::new(500_000, "mqtt-count-work", &[1, 100]);
const SUBSCRIPTION_WORK: usize = 100;

impl Sessions {
    /// Counts the backlogs of some sessions again. Successive calls take them in turn.
    pub(super) fn count_backlogs(&mut self, ctx: &TaskContext<'_>) {
        // A subscription may have marks in every partition.
        let width = ctx.input_positions().count().div_ceil(INPUTS_MAX).max(1);
        let work_per_subscription = SUBSCRIPTION_WORK * width;
        let mut work = 0;
        for (id, session) in self.by_id.range_mut(std::mem::take(&mut self.uncounted)..) {
            if COUNT_WORK_MAX.is_reached(work) {
                self.uncounted = *id;
                return;
            }
            session.counted_backlog = session.backlog_len(COUNTED_PAGES, ctx);
            work += session.counted_backlog as usize;
            work += session.subscriptions.len() * work_per_subscription;
        }
    }

    /// Marks a message for the sessions with cursors.
    pub(super) fn mark(
        &mut self,
        message: &MqttMessage,
        at: &LogPosition,
        ctx: &mut TaskContext<'_>,
    ) {
        marks::mark(&self.index.marked(&message.topic), at, ctx);
        self.sweep.schedule(ctx);
    }

    /// Queues a message for the sessions without cursors, and stores the work that does not fit.
    pub(super) fn fan_out(&mut self, fanout: Fanout, ctx: &mut TaskContext<'_>) {
        self.fanout = self.enqueue(rows::FANOUT, fanout, false, ctx);
    }

    /// Queues a message for as many sessions as fit in the step. Its row then holds the rest of
    /// the work, which is also returned, or is deleted.
    pub(super) fn enqueue(
        &mut self,
        key: &[u8],
        mut fanout: Fanout,
        is_delayed: bool,
        ctx: &mut TaskContext<'_>,
    ) -> Option<Fanout> {
        let mut targets = fanout.targets(&self.index, is_delayed).into_iter();
        let mut refused = Vec::new();
        let mut room = STEP_WRITES_MAX.get();
        // One step has all copies of a session, because the stored progress names only sessions.
        while room > 0
            && let Some((id, matching)) = targets.next()
        {
            let client = self.by_id.get(&id).map(|session| &session.client);
            let copies = client.map(|client| fanout.deliveries(client, &matching));
            let copies = copies.unwrap_or_default();
            room = room.saturating_sub(copies.len().max(1));
            for row in copies {
                refused.extend((!self.push(id, &row, ctx)).then_some((id, row)));
            }
        }
        if is_delayed {
            Deferred::of(refused).into_iter().for_each(|deferred| deferred.store(ctx));
        } else {
            rows::count(|all| &mut all.queue_dropped, refused.len() as u64, ctx);
        }
        let Some((next, _)) = targets.next() else {
            rows::delete(key, ctx);
            return None;
        };
        fanout.next = next;
        rows::write(key, &fanout, ctx);
        Some(fanout)
    }

    /// Queues a delayed message for the sessions that had no room for it, or defers it again.
    pub(super) fn retry(&mut self, deferred: Deferred, ctx: &mut TaskContext<'_>) {
        let mut refused = Vec::new();
        let mut lost = 0;
        for (id, row) in deferred.into_rows() {
            let is_retained = ctx.view.partitions.contains_key(&row.message.partition)
                && Some(row.message.offset) >= ctx.input_start(row.message.partition);
            match self.push(id, &row, ctx) {
                true => {}
                false if is_retained => refused.push((id, row)),
                false => lost += 1,
            }
        }
        rows::count(|all| &mut all.lost, lost, ctx);
        Deferred::of(refused).into_iter().for_each(|deferred| deferred.store(ctx));
    }

    /// Queues a delivery, unless its session has ended. Returns `false` if there is no room.
    fn push(&mut self, id: SessionId, row: &QueueRow, ctx: &mut TaskContext<'_>) -> bool {
        let Some(session) = self.by_id.get_mut(&id) else { return true };
        let limit = match session.row.connection {
            Some(_) => ONLINE_TABLE_BYTES_MAX,
            None => OFFLINE_TABLE_BYTES_MAX,
        };
        if !self.shares.admits(&session.row.owner, limit, 1, ctx) {
            return false;
        }
        session.queue.push(row, ctx);
        self.shares.count(session, ctx);
        if let Some(connection) = session.row.connection {
            self.watchers.wake(connection);
        }
        true
    }

    /// Deletes some of the marks that no session needs.
    pub(super) fn sweep_marks(&mut self, ctx: &mut TaskContext<'_>) {
        let Self { sweep, index, by_id, .. } = self;
        let view = ctx.view;
        let needed_from = |filter, id| {
            let starts =
                index.readers(filter).filter_map(|(session, one)| match view.partitions.get(&id) {
                    Some(partition) => by_id.get(&session)?.wanted_from(one, partition),
                    None => by_id.get(&session)?.lost_from(one, id),
                });
            starts.min()
        };
        sweep.run(needed_from, ctx);
    }
}
