//! Passes a consumed message to the sessions that want it: as marks, or into their queues (rules
//! H4, H11 and H12).

use super::fanout::Fanout;
use super::marks;
use super::message::MqttMessage;
use super::rows::{self, OFFLINE_TABLE_BYTES_MAX, ONLINE_TABLE_BYTES_MAX, STEP_WRITES_MAX};
use super::sessions::Sessions;
use super::subscription::LogPosition;
use crate::cluster::metadata::Partition;
use crate::small_limits::Limit;
use crate::tasks::runtime::TaskContext;

/// The pages of each partition's backlog that are counted for one session.
pub(super) const COUNTED_PAGES: usize = 128;
/// The work after which a count of backlogs pauses, in messages; and the cost of a subscription.
const COUNT_WORK_MAX: usize = 500_000;
const SUBSCRIPTION_WORK: usize = 100;

impl Sessions {
    /// Counts the backlogs of some sessions again. Successive calls take them in turn.
    pub(super) fn count_backlogs(&mut self, ctx: &TaskContext<'_>) {
        let mut work = 0;
        for (id, session) in self.by_id.range_mut(std::mem::take(&mut self.uncounted)..) {
            if work >= COUNT_WORK_MAX {
                self.uncounted = *id;
                return;
            }
            session.counted_backlog = session.backlog_len(COUNTED_PAGES, ctx);
            work +=
                session.counted_backlog as usize + session.subscriptions.len() * SUBSCRIPTION_WORK;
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
        self.fanout = self.enqueue((rows::FANOUT, fanout), false, ctx);
    }

    /// Queues a message for as many sessions as fit in the step. Its row then holds the rest of
    /// the work, which is also returned, or is deleted.
    pub(super) fn enqueue(
        &mut self,
        (key, mut fanout): (&[u8], Fanout),
        is_delayed: bool,
        ctx: &mut TaskContext<'_>,
    ) -> Option<Fanout> {
        let mut targets = fanout.targets(&self.index, is_delayed).into_iter();
        let mut dropped = 0;
        for (id, matching) in targets.by_ref().take(Limit::MqttStepRows.get(STEP_WRITES_MAX)) {
            let Some(session) = self.by_id.get_mut(&id) else { continue };
            let Some(row) = fanout.delivery(&session.client, &matching) else { continue };
            let limit = match session.row.connection {
                Some(_) => ONLINE_TABLE_BYTES_MAX,
                None => OFFLINE_TABLE_BYTES_MAX,
            };
            let has_room = self.shares.admits(&session.row.owner, limit, 1, ctx);
            if !has_room || !session.queue.push(&row, ctx) {
                dropped += 1;
                continue;
            }
            self.shares.count(session, ctx);
            if let Some(connection) = session.row.connection {
                self.watchers.wake(connection);
            }
        }
        rows::count(|all| &mut all.queue_dropped, dropped, ctx);
        let Some((next, _)) = targets.next() else {
            rows::delete(key, ctx);
            return None;
        };
        fanout.next = next;
        rows::write(key, &fanout, ctx);
        Some(fanout)
    }

    /// Deletes some of the marks that no session needs.
    pub(super) fn sweep_marks(&mut self, ctx: &mut TaskContext<'_>) {
        let Self { sweep, index, by_id, .. } = self;
        let needed_from = |filter, partition: &Partition| {
            let readers = index.readers(filter);
            readers.filter_map(|(id, one)| by_id.get(&id)?.wanted_from(one, partition)).min()
        };
        sweep.run(needed_from, ctx);
    }
}
