//! The position and lag of a cursor, as cursor commands and metrics report them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Partition;
use super::committed_offset::has_no_position;
use super::cursor::CursorRequests;
use super::partition_log::PartitionLog;
use crate::broker::command::{
    ACK_RANGES_MAX, Acknowledgements, CommandResponse, CursorAction, CursorCommand, CursorPosition,
};
use crate::broker::context::{Context, PendingPosition, ReadPurpose};
use crate::broker::delivery::Deliveries;
use crate::broker::log::{CacheRead, Cursor, Lag, Record};
use crate::broker::request::{ReplyTo, Response};
use crate::broker::status::{Backlog, CursorLag};
use crate::cluster::metadata::View;
use crate::ids::{Offset, SubscriptionId};
use crate::small_limits::Limit;
use crate::time::WallTime;

/// The maximum message times that a leader remembers.
const OLDEST_TIMES_MAX: Limit<usize> = Limit::new(256, "oldest-times", &[1]);

/// The times of messages that were read to report a lag. A stalled consumer thus costs one read.
#[derive(Debug, Default)]
pub(super) struct OldestTimes(BTreeMap<Offset, WallTime>);

impl Partition {
    /// Returns the backlog of each subscription that is served here, sorted by id.
    pub(crate) fn backlogs(&self, view: &View) -> Vec<Backlog> {
        let end = self.log.replica.state.end;
        let mut all = self.deliveries.backlogs(end);
        for (id, cursor) in led_cursors(view, &self.log) {
            // A group is not served while a commit or a change of its owner is replicated.
            if self.deliveries.served(id).is_none() && view.settings.is_group(id) {
                let pending = cursor.unacked_below(end);
                all.push(Backlog { subscription: id.clone(), pending, in_flight: 0 });
            }
        }
        all.sort_by(|one, other| one.subscription.cmp(&other.subscription));
        for backlog in &mut all {
            let id = &backlog.subscription;
            if backlog.pending > 0 && has_no_position(id, view, &self.log) {
                backlog.pending = 0;
            }
            backlog.pending = backlog.pending.saturating_sub(copies_to_skip(
                id,
                end,
                &self.log,
                &self.deliveries,
            ));
        }
        all
    }

    /// Returns the lag of the selected subscriptions, if this replica leads. Reads no disk.
    pub(crate) fn lags(
        &self,
        view: &View,
        now: WallTime,
        is_wanted: &dyn Fn(&SubscriptionId) -> bool,
    ) -> Vec<CursorLag> {
        let mut all = Vec::new();
        for (id, committed) in led_cursors(view, &self.log).filter(|(id, _)| is_wanted(id)) {
            let cursor = self.deliveries.settled_cursor(id).unwrap_or(committed);
            let lag = lag_of(id, cursor, view, now, &self.log);
            let known = if lag.messages == 0 {
                Some(now)
            } else {
                self.cursor_requests.waits_since(lag.first, now, &self.log)
            };
            let since =
                known.or(self.log.replica.state.time_index.time_of(lag.first)).unwrap_or(now);
            all.push(CursorLag {
                partition: self.log.view.id,
                subscription: id.clone(),
                messages: lag.messages,
                age: Duration::from_millis(now.0.saturating_sub(since.0)),
                is_estimate: known.is_none(),
            });
        }
        all
    }
}

impl CursorRequests {
    /// Responds with the cursor's position. Reads the oldest unacknowledged message for its time,
    /// if the command is one that clients use to learn the lag.
    pub(super) fn respond_with_position(
        &mut self,
        reply: ReplyTo,
        command: &CursorCommand,
        log: &PartitionLog,
        deliveries: &Deliveries,
        ctx: &mut Context<'_>,
    ) {
        let Some((position, first)) = position_of(command, log, deliveries, ctx) else {
            // The subscription was deleted after the command took effect.
            return ctx.respond(reply, Response::Unknown);
        };
        let mut pending = PendingPosition { first, reply, position };
        let known =
            if position.lag > 0 { self.waits_since(first, position.now, log) } else { None };
        let needs_time = matches!(
            command.action,
            CursorAction::Report | CursorAction::Read | CursorAction::Reset(_)
        );
        if known.is_some() {
            pending.position.oldest = known;
        } else if position.lag > 0 && needs_time {
            let purpose = ReadPurpose::Position(Box::new(pending));
            if log.start_read(first, 1, 1, purpose, ctx).is_ok() {
                return;
            }
        }
        ctx.respond(reply, pending.response());
    }

    /// Responds with the time of the message that was read. If there is none, the estimate stands.
    pub(super) fn on_position_read(
        &mut self,
        mut pending: PendingPosition,
        records: &[Record],
        ctx: &mut Context<'_>,
    ) {
        if let Some(record) = records.first() {
            let times = &mut self.oldest.0;
            if OLDEST_TIMES_MAX.is_reached(times.len()) {
                times.clear();
            }
            times.insert(pending.first, record.header().time);
            pending.position.oldest = Some(record.header().time);
        }
        ctx.respond(pending.reply, pending.response());
    }

    /// Returns the time at which a message was stored or became due, if that needs no read.
    fn waits_since(&self, offset: Offset, now: WallTime, log: &PartitionLog) -> Option<WallTime> {
        if let Some(due) = log.replica.state.due_since(offset, now) {
            return Some(due);
        }
        match log.replica.read(offset, 1, 0) {
            CacheRead::Hit(records) => records.first().map(|record| record.header().time),
            CacheRead::Miss => self.oldest.0.get(&offset).copied(),
        }
    }
}

/// Counts the redriven copies below `end` that a subscription has yet to skip.
pub(super) fn copies_to_skip(
    id: &SubscriptionId,
    end: Offset,
    log: &PartitionLog,
    deliveries: &Deliveries,
) -> u64 {
    let state = &log.replica.state;
    let cursor = deliveries.settled_cursor(id).or_else(|| state.cursors.get(id));
    cursor.map_or(0, |cursor| state.copies_to_skip(id, cursor, end))
}

/// Responds with the acknowledged offsets, including those that a full disk cannot store.
pub(super) fn respond_with_acks(
    reply: ReplyTo,
    command: &CursorCommand,
    log: &PartitionLog,
    deliveries: &Deliveries,
    ctx: &mut Context<'_>,
) {
    let state = &log.replica.state;
    let id = &command.subscription;
    let Some(committed) = state.cursors.get(id).filter(|it| it.created() == command.created) else {
        return ctx.respond(reply, Response::Unknown);
    };
    let unwritten = if ctx.may_record() { None } else { deliveries.settled_cursor(id) };
    let cursor = unwritten.unwrap_or(committed);
    let acks = Acknowledgements {
        floor: cursor.floor(),
        ranges: cursor.ranges().take(ACK_RANGES_MAX).collect(),
        is_complete: cursor.range_count() <= ACK_RANGES_MAX,
        lag: cursor.unacked_below(state.end),
    };
    ctx.respond(reply, Response::Command(Box::new(CommandResponse::Acks(acks))));
}

/// The committed position, with an estimate of the oldest message's time. On a full disk, it
/// includes the acknowledgements that cannot be written. Also returns that message's offset.
fn position_of(
    command: &CursorCommand,
    log: &PartitionLog,
    deliveries: &Deliveries,
    ctx: &Context<'_>,
) -> Option<(CursorPosition, Offset)> {
    let state = &log.replica.state;
    let id = &command.subscription;
    let committed = state.cursors.get(id).filter(|it| it.created() == command.created)?;
    let unwritten = if ctx.may_record() { None } else { deliveries.settled_cursor(id) };
    let cursor = unwritten.unwrap_or(committed);
    let lag = if matches!(command.action, CursorAction::Report | CursorAction::Reset(_)) {
        lag_of(id, cursor, &ctx.resources.view, ctx.cluster_time, log)
    } else {
        Lag { messages: cursor.unacked_below(state.end), first: cursor.floor() }
    };
    let assignment = committed.ownership().assignment;
    let position = CursorPosition {
        committed: cursor.floor(),
        start: state.start,
        end: state.end,
        lag: lag.messages,
        oldest: if lag.messages > 0 { state.time_index.time_of(lag.first) } else { None },
        now: ctx.cluster_time,
        in_flight: deliveries.leases_of(id) as u64,
        generation: assignment.generation,
        owner: assignment.owner,
    };
    Some((position, lag.first))
}

fn lag_of(
    id: &SubscriptionId,
    cursor: &Cursor,
    view: &View,
    now: WallTime,
    log: &PartitionLog,
) -> Lag {
    if has_no_position(id, view, log) {
        return Lag::default();
    }
    let is_kafka =
        view.settings.is_kafka_group(id) && cursor.ownership().assignment.owner.is_none();
    log.replica.state.lag_of(id, cursor, now, is_kafka)
}

/// Returns the committed cursors of the topic's subscriptions, if this replica serves.
fn led_cursors<'a>(
    view: &'a View,
    log: &'a PartitionLog,
) -> impl Iterator<Item = (&'a SubscriptionId, &'a Cursor)> {
    let all = log.replica.serving().then_some(&log.replica.state.cursors);
    all.into_iter().flatten().filter(move |(id, cursor)| {
        view.subscriptions.get(*id).is_some_and(|found| {
            found.created == cursor.created() && found.matched.contains(&log.view.topic)
        })
    })
}
