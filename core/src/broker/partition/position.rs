//! The position and lag of a cursor, as cursor commands report them.

use std::collections::BTreeMap;

use super::Partition;
use crate::broker::command::{
    ACK_RANGES_MAX, Acknowledgements, CommandResponse, CursorAction, CursorCommand, CursorPosition,
};
use crate::broker::context::{Context, PendingPosition, ReadPurpose};
use crate::broker::log::{CacheRead, Record};
use crate::broker::request::{ReplyTo, Response};
use crate::ids::Offset;
use crate::small_limits::Limit;
use crate::time::WallTime;

/// The maximum message times that a leader remembers.
const OLDEST_TIMES_MAX: usize = 256;

/// The times of messages that were read to report a lag. A stalled consumer thus costs one read.
#[derive(Debug, Default)]
pub(super) struct OldestTimes(BTreeMap<Offset, WallTime>);

impl Partition {
    /// Responds with the cursor's position. Reads the oldest unacknowledged message for its time,
    /// if the command is one that clients use to learn the lag.
    pub(super) fn respond_with_position(
        &mut self,
        reply: ReplyTo,
        command: &CursorCommand,
        ctx: &mut Context<'_>,
    ) {
        let Some(position) = self.position(command, ctx) else {
            // The subscription was deleted after the command took effect.
            return ctx.respond(reply, Response::Unknown);
        };
        let (floor, mut pending) = (position.committed, PendingPosition { reply, position });
        let known = match self.replica.read(floor, 1, 0) {
            CacheRead::Hit(records) => records.first().map(|record| record.header().time),
            CacheRead::Miss => self.cursor_requests.oldest.0.get(&floor).copied(),
        };
        let needs_time = matches!(
            command.action,
            CursorAction::Report | CursorAction::Read | CursorAction::Reset(_)
        );
        if position.lag > 0 && known.is_some() {
            pending.position.oldest = known;
        } else if position.lag > 0 && needs_time {
            let purpose = ReadPurpose::Position(Box::new(pending));
            if self.start_read(floor, (1, 1), purpose, ctx).is_ok() {
                return;
            }
        }
        ctx.respond(reply, pending.response());
    }

    /// Responds with the acknowledged offsets, including those that a full disk cannot store.
    pub(super) fn respond_with_acks(
        &self,
        reply: ReplyTo,
        command: &CursorCommand,
        ctx: &mut Context<'_>,
    ) {
        let (state, id) = (&self.replica.state, &command.subscription);
        let Some(committed) = state.cursors.get(id).filter(|it| it.created() == command.created)
        else {
            return ctx.respond(reply, Response::Unknown);
        };
        let unwritten = self.deliveries.settled_cursor(id).filter(|_| !ctx.may_record());
        let cursor = unwritten.unwrap_or(committed);
        let acks = Acknowledgements {
            floor: cursor.floor(),
            ranges: cursor.ranges().take(ACK_RANGES_MAX).collect(),
            is_complete: cursor.range_count() <= ACK_RANGES_MAX,
            lag: cursor.unacked_below(state.end),
        };
        ctx.respond(reply, Response::Command(Box::new(CommandResponse::Acks(acks))));
    }

    /// Responds with the time of the message that was read. If there is none, the estimate stands.
    pub(super) fn on_position_read(
        &mut self,
        mut pending: PendingPosition,
        records: &[Record],
        ctx: &mut Context<'_>,
    ) {
        if let Some(record) = records.first() {
            let times = &mut self.cursor_requests.oldest.0;
            if Limit::OldestTimes.is_reached(times.len(), OLDEST_TIMES_MAX) {
                times.clear();
            }
            times.insert(pending.position.committed, record.header().time);
            pending.position.oldest = Some(record.header().time);
        }
        ctx.respond(pending.reply, pending.response());
    }

    /// The committed position, with an estimate of the oldest message's time. On a full disk, it
    /// includes the acknowledgements that cannot be written.
    fn position(&self, command: &CursorCommand, ctx: &Context<'_>) -> Option<CursorPosition> {
        let (state, id) = (&self.replica.state, &command.subscription);
        let committed = state.cursors.get(id).filter(|it| it.created() == command.created)?;
        let unwritten = self.deliveries.settled_cursor(id).filter(|_| !ctx.may_record());
        let cursor = unwritten.unwrap_or(committed);
        let lag = cursor.unacked_below(state.end);
        let assignment = committed.ownership().assignment;
        Some(CursorPosition {
            committed: cursor.floor(),
            start: state.start,
            end: state.end,
            lag,
            oldest: state.time_index.time_of(cursor.floor()).filter(|_| lag > 0),
            now: ctx.cluster_time,
            in_flight: self.deliveries.leases_of(id) as u64,
            generation: assignment.generation,
            owner: assignment.owner,
        })
    }
}
