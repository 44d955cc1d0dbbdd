//! Inputs from storage: completed reads and seeks, and changes in free disk space.

use super::{InputContext, Shard};
use crate::broker::context::{Asked, Desk, Reading};
use crate::broker::log::Record;
use crate::broker::partition::Partition;
use crate::broker::request::Response;
use crate::error::{Refused, Unreadable};
use crate::ids::{Offset, ReadId, SubscriptionId};
use crate::state_machine::DiskSpace;

impl Shard {
    /// Records the state of the disk, and resumes the work that was deferred while it was full.
    pub(super) fn on_disk_space(&mut self, space: DiskSpace, ctx: &mut InputContext<'_>) {
        self.resources.disk = space;
        let subscriptions: Vec<SubscriptionId> = self.view.subscriptions.keys().cloned().collect();
        subscriptions.iter().for_each(|id| self.init_cursors(id, ctx));
        for id in self.partitions.ids() {
            self.with_partition(id, ctx, |partition, ctx| {
                partition.plan_archiving(ctx);
                partition.start_burials(ctx);
            });
        }
    }

    pub(super) fn on_read_done(
        &mut self,
        read: ReadId,
        result: Result<Vec<Record>, Unreadable>,
        ctx: &mut InputContext<'_>,
    ) {
        self.finish_read(read, ctx, |partition, purpose, is_remote, ctx| {
            partition.read_done(purpose, is_remote, result, ctx);
        });
    }

    pub(super) fn on_seek_done(
        &mut self,
        read: ReadId,
        result: Result<Option<Offset>, Unreadable>,
        ctx: &mut InputContext<'_>,
    ) {
        self.finish_read(read, ctx, |partition, purpose, is_remote, ctx| {
            partition.sought(purpose, is_remote, result, ctx);
        });
    }

    /// Delivers the result of a read or seek, then starts the reads that waited for a free slot.
    fn finish_read(
        &mut self,
        read: ReadId,
        ctx: &mut InputContext<'_>,
        deliver: impl FnOnce(&mut Partition, Reading, bool, &mut Desk<'_>),
    ) {
        let pending = self.resources.reads.remove(&read).expect("a read or seek completes once");
        let Asked { partition: id, what: purpose, is_recalled: is_remote } = pending;
        if self.partitions.contains(id) {
            self.with_partition(id, ctx, |partition, ctx| {
                deliver(partition, purpose, is_remote, ctx);
            });
        } else {
            self.abort_read(&purpose, ctx);
        }
        self.init_deferred_cursors(ctx);
        self.resources.desk(ctx.now, ctx.effects).scan_put_off();
    }

    /// Responds to a read whose partition was removed while the read was in flight.
    fn abort_read(&mut self, purpose: &Reading, ctx: &mut InputContext<'_>) {
        match purpose {
            Reading::Fetch(fetch) | Reading::FetchFrom(fetch, _) => {
                self.reject(fetch.reply, Refused::NotReady, ctx);
            }
            Reading::Pull(pull) => self.respond(pull.reply, Response::Pulled(Vec::new()), ctx),
            Reading::Begin(..) | Reading::Bury(_) | Reading::Carry(_) | Reading::Entries { .. } => {
            }
        }
    }

    /// Creates the cursors that were deferred because too many reads were in flight.
    fn init_deferred_cursors(&mut self, ctx: &mut InputContext<'_>) {
        while let Some((partition, id)) = self.resources.next_put_off() {
            self.with_partition(partition, ctx, |partition, ctx| {
                if let Some(subscription) = ctx.bench.view.subscriptions.get(&id).cloned() {
                    partition.fix_cursor(&subscription, ctx);
                }
            });
        }
    }
}
