//! The leader's side of a mirrored partition: it stores its source's messages at their offsets.
//!
//! # F12. Only messages advance the time of a topic that clients cannot write
//!
//! A copied message keeps its time, within T2 and T6, and control records repeat the previous time.
//! An idle mirror may therefore delete an object without the delay of O3, and a read of it must
//! retry.
//!
//! *Without it:* an acknowledgement on the target moves the time to now, and the whole backlog gets
//! it.

use super::Partition;
use super::partition_log::PartitionLog;
use crate::broker::append::Append;
use crate::broker::command::{CommandResponse, MirrorCommand, MirrorCopy, MirrorEnd};
use crate::broker::context::Context;
use crate::broker::log::{Copied, Packing, Record};
use crate::broker::request::{ReplyTo, Response};
use crate::broker::tombstone_copies::may_need_copies;
use crate::cluster::metadata::WriteMode;
use crate::error::{AppendError, Refused};
use crate::ids::{NUMBER_MAX, Offset};
use crate::time::WallTime;
use crate::zoo::is_planted;

impl Partition {
    pub(in crate::broker) fn on_mirror_command(
        &mut self,
        reply: ReplyTo,
        command: MirrorCommand,
        ctx: &mut Context<'_>,
    ) {
        let outcome = self.log.check_leading().and_then(|()| match command {
            MirrorCommand::Copy(copy) => {
                self.append(vec![Append::of_mirror(reply, copy)], ctx);
                Ok(())
            }
            MirrorCommand::Skip { token, from, to } => self.skip(reply, token, from, to, ctx),
            MirrorCommand::End => self.report_end(reply, ctx),
            MirrorCommand::Cursor { token, command } => {
                self.on_cursor_command(reply, command, Some(token), ctx);
                Ok(())
            }
        });
        if let Err(refused) = outcome {
            ctx.refuse(reply, refused);
        }
    }

    /// Appends a source's entries in memory. Returns the new entries, and the number and the size
    /// of the copied messages.
    pub(super) fn append_copies(
        &mut self,
        copy: &MirrorCopy,
        ctx: &mut Context<'_>,
    ) -> Result<(Vec<Record>, u64, usize), Refused> {
        let packing = Packing::of_copies(&ctx.resources.view, &self.log.view);
        let invalid = |_| Refused::Append(AppendError::InvalidCopy);
        let entries = copy.open().map_err(invalid)?;
        let messages = Copied::decode(copy.source, &entries, packing).map_err(invalid)?;
        if self.log.replica.serving() && may_need_copies(&ctx.resources.view, &self.log.view.topic)
        {
            // The copies do not show whether Kafka producers wrote them.
            self.producer_records.start_create_time_index(&mut self.log, ctx);
        }
        let offsets = copy.from..copy.until;
        let records = self.log.replica.append_copies(messages, offsets, packing, ctx.cluster_time);
        let copied = entries.iter().map(Record::count).sum();
        Ok((records, copied, entries.iter().map(Record::len).sum()))
    }

    fn skip(
        &mut self,
        reply: ReplyTo,
        token: u64,
        from: Offset,
        to: Offset,
        ctx: &mut Context<'_>,
    ) -> Result<(), Refused> {
        self.check_mirror(token, from, &self.capacity(ctx), ctx)?;
        if to <= from || to.0 > NUMBER_MAX / 2 {
            return Err(Refused::Append(AppendError::InvalidCopy));
        }
        let record = self.log.replica.append_skip(to);
        self.log.write(vec![record], ctx);
        // The sender needs no commit: if the record is lost, its next copy is refused.
        let end = MirrorEnd { partition: self.log.view.id, start: to, end: to, is_sealed: false };
        ctx.respond(reply, Response::Command(Box::new(CommandResponse::MirrorEnd(end))));
        Ok(())
    }

    /// Reports the log's bounds, once all its messages are committed. The response is fenced,
    /// because a deposed leader would report an old end (rule R9).
    fn report_end(&mut self, reply: ReplyTo, ctx: &mut Context<'_>) -> Result<(), Refused> {
        let state = &self.log.replica.state;
        if !self.log.replica.serving() || state.end < self.log.replica.log_end() {
            return Err(Refused::NotReady);
        }
        let is_read_only =
            self.log.write_mode(ctx) == WriteMode::ReadOnly || is_planted("end-sealed-early");
        let is_sealed = is_read_only && state.stable_end() == state.end;
        let end = MirrorEnd {
            partition: self.log.view.id,
            start: state.first_deliverable(),
            end: state.end,
            is_sealed,
        };
        self.fenced.respond(
            reply,
            Response::Command(Box::new(CommandResponse::MirrorEnd(end))),
            &self.log,
            ctx,
        );
        Ok(())
    }
}

impl PartitionLog {
    /// The time for a new control record. A topic that clients cannot write keeps the time of its
    /// last message, so that the next copied one can keep its own (rule F12).
    pub(super) fn control_time(&self, ctx: &Context<'_>) -> WallTime {
        if self.write_mode(ctx) == WriteMode::Writable { ctx.cluster_time } else { WallTime(0) }
    }

    pub(super) fn write_mode(&self, ctx: &Context<'_>) -> WriteMode {
        ctx.resources.view.settings.write_mode(&self.view.topic)
    }
}
