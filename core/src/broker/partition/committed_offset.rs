//! Reads and writes the offsets that Kafka clients commit (rule Q6).

use super::Partition;
use crate::broker::command::{CommandResponse, CursorCommand};
use crate::broker::context::Context;
use crate::broker::log::{CommitStamp, CommittedOffset, ControlRecord, Cursor, OffsetRecord};
use crate::broker::request::{ReplyTo, Response};
use crate::error::Refused;
use crate::ids::SubscriptionId;
use crate::zoo::is_planted;

impl Partition {
    /// Appends a commit, unless the cursor has it or a later one. Returns whether it did.
    pub(super) fn record_offset(
        &mut self,
        command: &CursorCommand,
        (stamp, commit): (CommitStamp, Option<CommittedOffset>),
        ctx: &mut Context<'_>,
    ) -> Result<bool, Refused> {
        let id = &command.subscription;
        let latest = self.replica.state.cursors.get(id).and_then(Cursor::latest_commit);
        if latest.is_some_and(|latest| latest.stamp >= stamp) && !is_planted("commit-stamp-ignored")
        {
            return Ok(false);
        }
        if !ctx.may_record() {
            return Err(Refused::DiskFull);
        }
        self.write_acks(ctx);
        let record =
            OffsetRecord { subscription: id.clone(), created: command.created, stamp, commit };
        self.write_control_records(vec![ControlRecord::OffsetCommitted(Box::new(record))], ctx);
        self.deliveries.suspend(id);
        Ok(true)
    }

    /// Responds with the offset that a Kafka client sees.
    pub(super) fn respond_with_offset(
        &self,
        reply: ReplyTo,
        command: &CursorCommand,
        ctx: &mut Context<'_>,
    ) {
        let id = &command.subscription;
        let cursor = self.replica.state.cursors.get(id);
        let Some(cursor) = cursor.filter(|it| it.created() == command.created) else {
            return ctx.respond(reply, Response::Unknown);
        };
        let offset = match cursor.latest_commit().filter(|latest| !latest.is_superseded) {
            Some(latest) => latest.commit.clone(),
            None if self.lacks_offset(id, ctx) => None,
            None => Some(CommittedOffset::new(cursor.floor())),
        };
        ctx.respond(reply, Response::Command(Box::new(CommandResponse::Offset(offset))));
    }

    /// Whether a Kafka client would see another offset than the cursor's floor.
    pub(super) fn differs_for_kafka(&self, id: &SubscriptionId, ctx: &Context<'_>) -> bool {
        let Some(cursor) = self.replica.state.cursors.get(id) else { return false };
        match cursor.latest_commit().filter(|latest| !latest.is_superseded) {
            Some(latest) => latest.commit.as_ref().is_none_or(|it| it.offset != cursor.floor()),
            None => self.lacks_offset(id, ctx),
        }
    }

    /// Whether nothing has moved the cursor of a group that a Kafka client created. Its consumers
    /// then choose their own start.
    fn lacks_offset(&self, id: &SubscriptionId, ctx: &Context<'_>) -> bool {
        let state = &self.replica.state;
        let is_unmoved = |it: &Cursor| it.floor() <= state.start && it.ownership().restarts == 0;
        state.cursors.get(id).is_some_and(is_unmoved) && ctx.resources.view.is_kafka_group(id)
    }
}
