//! Executes commands on the partitions that this shard leads.

use super::{InputContext, Shard};
use crate::broker::command::Command;
use crate::broker::request::ReplyTo;
use crate::error::Refused;
use crate::ids::PartitionId;

impl Shard {
    pub(super) fn execute(
        &mut self,
        id: PartitionId,
        reply: ReplyTo,
        command: Command,
        ctx: &mut InputContext<'_>,
    ) {
        if !self.partitions.contains(id) {
            return self.reject(reply, Refused::NotReady, ctx);
        }
        match command {
            Command::Compact(command) => {
                self.with_partition(id, ctx, |partition, ctx| {
                    partition.compact(reply, command, ctx)
                });
            }
            Command::Append(batch) => self.admit_batch(id, reply, batch, ctx),

            Command::Cursor(command) => {
                self.with_partition(id, ctx, |partition, ctx| {
                    partition.on_cursor_command(reply, command, None, ctx);
                });
            }

            Command::Range(command) => {
                self.with_partition(id, ctx, |it, ctx| it.on_range_command(reply, command, ctx));
            }

            Command::Marker { marker, peer } => {
                self.with_partition(id, ctx, |it, ctx| it.on_marker(reply, marker, peer, ctx));
            }
            Command::Mirror(command) => {
                self.with_partition(id, ctx, |it, ctx| it.on_mirror_command(reply, command, ctx));
            }
            Command::Backup(command) => {
                self.with_partition(id, ctx, |it, ctx| it.on_backup_command(reply, command, ctx));
            }
            Command::Cut(command) => {
                self.with_partition(id, ctx, |it, ctx| it.on_cut_command(reply, command, ctx));
            }
            Command::Load(origin, step) => {
                self.with_partition(id, ctx, |it, ctx| it.on_load(reply, origin, step, ctx));
            }
            Command::Failure(report) => {
                self.with_partition(id, ctx, |it, ctx| it.on_failure_report(reply, &report, ctx));
            }
            Command::Task(call) => {
                let ctx = &mut self.resources.context(ctx.now, ctx.effects);
                self.tasks.call(id, reply, call, &mut self.request_ids, ctx);
            }
        }
    }
}
