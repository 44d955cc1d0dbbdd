//! Reads and writes the offsets that Kafka clients commit (rule Q6).

use super::cursor::write_acks;
use super::partition_log::PartitionLog;
use crate::broker::command::{CommandResponse, CursorCommand};
use crate::broker::context::Context;
use crate::broker::delivery::Deliveries;
use crate::broker::log::{CommitStamp, CommittedOffset, ControlRecord, Cursor, OffsetRecord};
use crate::broker::request::{ReplyTo, Response};
use crate::cluster::metadata::View;
use crate::error::Refused;
use crate::ids::{Offset, SubscriptionId};
use crate::zoo::is_planted;

/// Appends a commit, unless the cursor has it or a later one. Returns whether it did.
///
/// A mirror's commit has no stamp. It keeps the cursor's, so that the coordinator's earlier
/// commits are still ignored, and its later ones still apply.
pub(super) fn record_offset(
    command: &CursorCommand,
    stamp: Option<CommitStamp>,
    commit: Option<CommittedOffset>,
    log: &mut PartitionLog,
    deliveries: &mut Deliveries,
    ctx: &mut Context<'_>,
) -> Result<bool, Refused> {
    let id = &command.subscription;
    let latest = log.replica.state.cursors.get(id).and_then(Cursor::latest_commit);
    let latest = latest.map(|latest| latest.stamp);
    let is_overtaken = latest.zip(stamp).is_some_and(|(latest, stamp)| latest >= stamp);
    if is_overtaken && !is_planted("commit-stamp-ignored") {
        return Ok(false);
    }
    if !ctx.may_record() {
        return Err(Refused::DiskFull);
    }
    if let Some(commit) = &commit {
        count_commit(id, commit.offset, log, ctx);
    }
    write_acks(log, deliveries, ctx);
    let stamp = stamp.or(latest).unwrap_or_default();
    let record = OffsetRecord { subscription: id.clone(), created: command.created, stamp, commit };
    log.write_control_records(vec![ControlRecord::OffsetCommitted(Box::new(record))], ctx);
    deliveries.suspend(id);
    Ok(true)
}

/// Responds with the offset that a Kafka client sees.
pub(super) fn respond_with_offset(
    reply: ReplyTo,
    command: &CursorCommand,
    log: &PartitionLog,
    ctx: &mut Context<'_>,
) {
    let id = &command.subscription;
    let cursor = log.replica.state.cursors.get(id);
    let Some(cursor) = cursor.filter(|it| it.created() == command.created) else {
        return ctx.respond(reply, Response::Unknown);
    };
    let offset = match cursor.latest_commit().filter(|latest| !latest.is_superseded) {
        Some(latest) => latest.commit.clone(),
        None if lacks_offset(id, &ctx.resources.view, log) => None,
        None => Some(CommittedOffset::new(cursor.floor())),
    };
    ctx.respond(reply, Response::Command(Box::new(CommandResponse::Offset(offset))));
}

/// Whether a Kafka client would see another offset than the cursor's floor.
pub(super) fn differs_for_kafka(
    id: &SubscriptionId,
    log: &PartitionLog,
    ctx: &Context<'_>,
) -> bool {
    let Some(cursor) = log.replica.state.cursors.get(id) else { return false };
    match cursor.latest_commit().filter(|latest| !latest.is_superseded) {
        Some(latest) => latest.commit.as_ref().is_none_or(|it| it.offset != cursor.floor()),
        None => lacks_offset(id, &ctx.resources.view, log),
    }
}

/// Whether a Kafka group has no offset here, and therefore no lag: its consumers may start at
/// the end, or may have left the topic. A native member would start at the cursor.
pub(super) fn has_no_position(id: &SubscriptionId, view: &View, log: &PartitionLog) -> bool {
    let Some(cursor) = log.replica.state.cursors.get(id) else { return false };
    if !view.settings.is_group(id) || cursor.ownership().assignment.owner.is_some() {
        return false;
    }
    match cursor.latest_commit().filter(|latest| !latest.is_superseded) {
        Some(latest) => latest.commit.is_none() && view.settings.is_kafka_group(id),
        None => lacks_offset(id, view, log),
    }
}

/// Counts the messages that a commit passes as acknowledged.
fn count_commit(id: &SubscriptionId, offset: Offset, log: &PartitionLog, ctx: &mut Context<'_>) {
    let state = &log.replica.state;
    let Some(cursor) = state.cursors.get(id) else { return };
    let passed = offset.min(state.end).0.saturating_sub(cursor.floor().0);
    // A first commit does not tell where the consumer started.
    if passed > 0 && !has_no_position(id, &ctx.resources.view, log) {
        ctx.counters().acknowledged += passed;
        ctx.meter(|meter| meter.on_committed(log.view.id, id, passed));
    }
}

/// Whether nothing has moved the cursor of a group that a Kafka client created. Its consumers
/// then choose their own start.
fn lacks_offset(id: &SubscriptionId, view: &View, log: &PartitionLog) -> bool {
    let state = &log.replica.state;
    let is_unmoved = |it: &Cursor| it.floor() <= state.start && it.ownership().restarts == 0;
    state.cursors.get(id).is_some_and(is_unmoved) && view.settings.is_kafka_group(id)
}
