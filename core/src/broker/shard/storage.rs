//! Inputs from storage: completed reads and seeks, and changes in free disk space.

use super::{InputContext, Shard};
use crate::broker::context::{Context, PendingRead, ReadPurpose};
use crate::broker::log::Record;
use crate::broker::partition::Partition;
use crate::broker::request::Response;
use crate::error::{ReadFailure, Refused};
use crate::ids::{Offset, ReadId, SubscriptionId};
use crate::state_machine::DiskSpace;

impl Shard {
    /// Sets whether a full disk still has room for the records of consumers. Call this before the
    /// input `DiskSpace`.
    pub fn set_reserve(&mut self, has_reserve: bool) {
        self.resources.has_reserve = has_reserve;
    }

    /// Sets whether the disk will soon count as full.
    pub fn set_nearly_full(&mut self, is_nearly_full: bool) {
        self.resources.is_nearly_full = is_nearly_full;
    }

    /// Records the state of the disk, and resumes the work that was deferred while it was full.
    pub(super) fn on_disk_space(&mut self, space: DiskSpace, ctx: &mut InputContext<'_>) {
        self.resources.disk = space;
        let subscriptions: Vec<SubscriptionId> = self.view.subscriptions.keys().cloned().collect();
        subscriptions.iter().for_each(|id| self.init_cursors(id, ctx));
        for id in self.partitions.ids() {
            self.with_partition(id, ctx, |partition, ctx| {
                partition.log.release_space(ctx);
                partition.plan_archiving(ctx);
                partition.start_dead_letters(ctx);
            });
        }
    }

    pub(super) fn on_read_done(
        &mut self,
        read: ReadId,
        result: Result<Vec<Record>, ReadFailure>,
        ctx: &mut InputContext<'_>,
    ) {
        let pending = self.resources.reads.get(&read);
        let block = pending.and_then(|pending| pending.block);
        let page = pending.and_then(|pending| pending.page);
        self.finish_read(read, ctx, |partition, purpose, is_remote, ctx| match block {
            Some(block) => partition.on_block_read(block, purpose, result, ctx),
            None => {
                let result = match page {
                    Some(page) => {
                        result.and_then(|entries| partition.log.page_of(entries, page, ctx))
                    }
                    None => result,
                };
                partition.on_read_done(purpose, is_remote, result, ctx);
            }
        });
    }

    pub(super) fn on_seek_done(
        &mut self,
        read: ReadId,
        result: Result<Option<Offset>, ReadFailure>,
        ctx: &mut InputContext<'_>,
    ) {
        self.finish_read(read, ctx, |partition, purpose, is_remote, ctx| {
            partition.on_seek_done(purpose, is_remote, result, ctx);
        });
    }

    /// Delivers the result of a read or seek, then starts the reads that waited for a free slot.
    fn finish_read(
        &mut self,
        read: ReadId,
        ctx: &mut InputContext<'_>,
        deliver: impl FnOnce(&mut Partition, ReadPurpose, bool, &mut Context<'_>),
    ) {
        let pending = self.resources.reads.remove(&read).expect("a read or seek completes once");
        let PendingRead { partition: id, purpose, is_remote, .. } = pending;
        if self.partitions.contains(id) {
            self.with_partition(id, ctx, |partition, ctx| {
                deliver(partition, purpose, is_remote, ctx);
            });
        } else {
            let ctx = &mut self.resources.context(ctx.now, ctx.effects);
            abort_read(&purpose, ctx);
        }
        self.init_deferred_cursors(ctx);
        self.resources.context(ctx.now, ctx.effects).start_deferred_scans();
    }

    /// Creates the cursors that were deferred because too many reads were in flight.
    fn init_deferred_cursors(&mut self, ctx: &mut InputContext<'_>) {
        while let Some((partition, id)) = self.resources.next_deferred_seek() {
            self.with_partition(partition, ctx, |partition, ctx| {
                if let Some(subscription) = ctx.resources.view.subscriptions.get(&id).cloned() {
                    partition.ensure_cursor(&subscription, ctx);
                }
            });
        }
    }
}

/// Responds to a read whose partition was removed while the read was in flight.
fn abort_read(purpose: &ReadPurpose, ctx: &mut Context<'_>) {
    match purpose {
        ReadPurpose::Fetch(fetch) | ReadPurpose::FetchSeek(fetch, _) => {
            ctx.refuse(fetch.reply, Refused::NotReady);
        }
        ReadPurpose::Backup(reply, _) => ctx.refuse(*reply, Refused::NotReady),
        ReadPurpose::Pull(pull) => ctx.respond(pull.reply, Response::Pulled(Vec::new())),
        ReadPurpose::Position(pending) => ctx.respond(pending.reply, pending.response()),
        ReadPurpose::CursorSeek(..)
        | ReadPurpose::DeadLetter(_)
        | ReadPurpose::Carry(_)
        | ReadPurpose::Compaction(_)
        | ReadPurpose::FirstMessage(_)
        | ReadPurpose::Ahead(_)
        | ReadPurpose::Entries { .. } => {}
    }
}
