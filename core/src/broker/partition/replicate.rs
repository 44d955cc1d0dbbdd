//! Connects a partition to its replication state machine: passes inputs to it, turns its actions
//! into effects, and applies the entries that it commits.
//!
//! Every call that can change this replica's role goes through `replicate`, which notices a loss of
//! leadership. After a completed write, a message, a view or a timer, `advance` acts on the new
//! commit index. A leader applies entries here, one at a time, because each may complete requests
//! or start deliveries. A follower has already applied them within replication.
//!
//! A publish leaves through `write`, as `ShardEffect::Store` for the disk and `ShardEffect::Tell`
//! for the followers. The local sync comes back through `on_stored`, and each follower's through
//! `on_replica_message`. Whichever the commit needs last triggers it.
//!
//! An entry counts against the shard's budget as in flight until it is durable here, and as
//! uncommitted until it is applied. So a slow disk or follower holds back new publishes, and does
//! not exhaust the memory.
//!
//! # L5. A partition with a small backlog may use a reserve
//!
//! A shard limits the entries that wait for followers. Partitions with few such entries may exceed
//! that limit.
//!
//! *Without it:* one slow partition fills the limit, or busy ones take all room as it frees up. The
//! coordinators on that shard, which back off between attempts, then commit almost nothing.

use super::Partition;
use super::partition_log::PartitionLog;
use crate::broker::context::{Context, ScanKey, ShardResources};
use crate::broker::event::ShardEffect;
use crate::broker::log::{ControlRecord, Record, WriteBatch};
use crate::broker::replication::message::ReplicaMessage;
use crate::broker::replication::{Action, NodeBoot, Replication, ReplicationContext};
use crate::cluster::event::Report;
use crate::cluster::message::ReplicaReport;
use crate::error::{ReadFailure, Refused};
use crate::ids::{DiskId, EntryIndex};
use crate::small_limits::Limit;
use crate::time::{Time, WallTime};
use crate::zoo::is_planted;

/// The maximum uncommitted bytes per partition. Further publishes wait in the admission queue.
const UNCOMMITTED_BYTES_MAX: Limit<usize> =
    Limit::new(8 << 20, "uncommitted-bytes", &[1_000, 8_000]);
/// The uncommitted bytes below which a partition may use the reserve (rule L5).
const SMALL_BACKLOG_BYTES: Limit<usize> =
    Limit::new(64 << 10, "small-backlog-bytes", &[1_000, 4_000]);
/// Such partitions may together exceed the shard's limit by so many small backlogs.
const BACKLOG_RESERVE_FACTOR: usize = 128;

impl Partition {
    /// Calls into the replication state machine, and drops the leader's state if the call ends this
    /// replica's leadership.
    pub(super) fn replicate(
        &mut self,
        ctx: &mut Context<'_>,
        work: impl FnOnce(&mut Replication, &mut ReplicationContext<'_>),
    ) {
        let was_leader = self.log.replication.leads();
        self.log.run_replication(ctx, work);
        if was_leader && !self.log.replication.leads() {
            self.stop_leading(ctx);
        }
    }

    /// Whether the partition or the shard has reached its limit of uncommitted bytes.
    pub(super) fn is_replication_backlog_full(&self, resources: &ShardResources) -> bool {
        let bytes = self.backlog_bytes();
        let small_bytes = SMALL_BACKLOG_BYTES.get();
        let is_small = bytes < small_bytes;
        let reserve = if is_small { BACKLOG_RESERVE_FACTOR * small_bytes } else { 0 };
        UNCOMMITTED_BYTES_MAX.is_reached(bytes) || resources.is_replication_backlog_full(reserve)
    }

    /// Whether publishes wait until the backlog has room (rule L7). A small backlog is full only
    /// when the shard's reserve is used up, and then thousands of partitions could wait at once.
    pub(in crate::broker) fn awaits_followers(&self, resources: &ShardResources) -> bool {
        self.backlog_bytes() >= SMALL_BACKLOG_BYTES.get()
            && self.is_replication_backlog_full(resources)
            && self.log.replica.leading()
            && !self.log.view.frozen
    }

    fn backlog_bytes(&self) -> usize {
        // A compaction round has its own limit, and appends a block whenever one commits. If its
        // blocks counted here, large ones would keep publishes out for the whole round.
        self.log.uncommitted_bytes.saturating_sub(self.compaction.uncommitted_bytes())
    }

    /// Applies new metadata, which may change this replica's role or the ISR.
    pub(super) fn update_role(&mut self, me: DiskId, ctx: &mut Context<'_>) {
        let time = self.log.control_time(ctx);
        self.replicate(ctx, |replication, repl_ctx| replication.adopt(time, repl_ctx));

        // A replica with an incomplete log does not take the lead. It tells the controller, so that
        // another one is elected.
        let is_led_here = self.log.view.led_by() == Some(me) && self.log.view.replicas.len() > 1;
        let is_backfilling =
            self.log.replica.is_filling() && !self.log.is_loading() && !is_planted("tail-may-lead");
        let is_corrupt = self.log.replica.damaged.is_some() && !self.log.replica.is_suspended();
        // An election on trust waits for damaged members, unless they say that no repair can help.
        let delays_election = is_corrupt
            && self.log.view.is_forsaken()
            && self.log.view.member(me).is_some_and(|member| member.holds_committed());
        if delays_election || is_led_here && (is_corrupt || is_backfilling) {
            let report = ReplicaReport::Damaged {
                partition: self.log.view.id,
                epoch: self.log.view.epoch,
                member: me,
            };
            ctx.effects.push(ShardEffect::Report(Report::Replica(report)));
        }
        if is_planted("sweeps-before-start") {
            self.archiving.sweep_early(&self.log, ctx);
        }
        self.advance(ctx);
    }

    /// Frees the capacity that a burst has left in the queues of uncommitted entries. A partition
    /// in the middle of another burst keeps it, and the shard lists it again afterwards.
    pub(crate) fn release_spare_queues(&mut self) {
        self.keeps_spare_queues = false;
        if self.log.replica.has_spare_queues() {
            self.log.replica.release_spare_queues();
            self.log.unsynced.shrink_to_fit();
            self.log.uncommitted.shrink_to_fit();
            self.log.publishes.shrink_to_fit();
            self.log.uncounted.shrink_to_fit();
        }
    }

    /// Handles the completion of all writes up to `number`.
    pub(crate) fn on_stored(&mut self, number: u64, ctx: &mut Context<'_>) {
        self.replicate(ctx, |replication, repl_ctx| replication.stored(number, repl_ctx));
        let persisted = self.log.replica.persisted();
        while let Some((_, bytes)) = self.log.unsynced.pop_front_if(|(at, _)| *at <= persisted) {
            ctx.resources.budget.in_flight -= bytes;
        }
        if self.log.is_loading() {
            // The write may have completed the log.
            return self.on_metadata(self.log.view.clone(), self.log.replication.me(), ctx);
        }
        self.advance(ctx);
    }

    /// Handles a message from another replica.
    pub(crate) fn on_replica_message(
        &mut self,
        from: NodeBoot,
        message: ReplicaMessage,
        ctx: &mut Context<'_>,
    ) {
        if let ReplicaMessage::Append { records, .. } | ReplicaMessage::Older { records, .. } =
            &message
            && !records.is_empty()
            && ctx.is_write_backlog_full()
        {
            // Drop the entries. They will be sent again.
            return;
        }
        self.replicate(ctx, |replication, repl_ctx| replication.received(from, message, repl_ctx));
        self.advance(ctx);
    }

    /// Handles the result of a read for a follower.
    pub(super) fn on_entries_read(
        &mut self,
        to: DiskId,
        from: EntryIndex,
        result: Result<Vec<Record>, ReadFailure>,
        ctx: &mut Context<'_>,
    ) {
        ctx.counters().unreadable +=
            u64::from(result.is_err() && to != self.log.replication.me().0);
        self.replicate(ctx, |replication, repl_ctx| {
            replication.read_done((to, from), result, repl_ctx)
        });
        self.advance(ctx);
    }

    pub(super) fn on_replication_timer(&mut self, ctx: &mut Context<'_>) {
        self.replicate(ctx, |replication, repl_ctx| replication.woke(repl_ctx));
        self.advance(ctx);
    }

    /// Applies committed entries, responds to their requests, and schedules follow-up work.
    fn advance(&mut self, ctx: &mut Context<'_>) {
        // Repair has just finished this replica's recovery, and has left it without a role.
        if self.log.replication.take_resumed() {
            return self.on_metadata(self.log.view.clone(), self.log.replication.me(), ctx);
        }

        if self.log.replication.leads() {
            self.apply(ctx);
            self.log.respond_before_commit(ctx);
        } else {
            // The new leader may have committed entries that this node appended in an earlier
            // epoch.
            self.log.complete_publishes(self.log.replica.commit(), ctx);
            self.advance_follower_fetches(ctx);
        }
        self.log.count_published(ctx);
        self.log.reject_stale_publishes(ctx);
        self.handover.advance(&self.log, &mut self.deliveries, ctx);
        self.log.track_commit(ctx.now.since_start);

        let commit = self.log.replica.commit();
        while let Some((_, bytes)) = self.log.uncommitted.pop_front_if(|(at, _)| *at <= commit) {
            self.log.uncommitted_bytes -= bytes;
            ctx.resources.budget.uncommitted -= bytes;
        }

        self.list_ids(false, ctx);
        self.log.release_space(ctx);
        self.compaction.advance(&mut self.log, &self.handover, ctx);
        self.retention.plan(&self.log, &mut self.idle_state, &self.handover, ctx);
        self.archiving.plan(&self.log, &self.access, ctx);
        self.renew_reservation(ctx);
    }

    fn apply(&mut self, ctx: &mut Context<'_>) {
        let commit = self.log.replication.commit();
        while self.log.replica.commit() < commit {
            self.keep_state_at_cut();
            let Some(delta) = self.log.replica.apply_next(commit) else { break };
            self.on_entry_committed(&delta, ctx);
            // Start serving before the next entry is applied, because it builds on the current
            // state.
            if delta.is_start() && self.log.replica.serving() {
                self.begin_serving(ctx);
            }
        }

        if self.log.replica.serving() {
            self.log.complete_duplicates(ctx);
            self.producer_records.on_commit(self.log.replica.commit(), ctx);
            self.resume_fetches(ctx);
            self.retention.complete_trims(&self.log, ctx);
            self.fenced.release(&self.log, ctx);
            self.cursor_requests.advance(&mut self.log, &mut self.deliveries, ctx);
        }
        self.start_dead_letters(ctx);
    }

    /// Drops the leader's state. Publishes that appended an entry keep waiting until the next
    /// leader commits or replaces it. Waiting fetches are rejected, so that they retry at the new
    /// leader.
    fn stop_leading(&mut self, ctx: &mut Context<'_>) {
        self.log.publishes.abandon_duplicates(ctx);
        self.producer_records.abandon(ctx);
        self.retention.expire_trims(Time(u64::MAX), ctx);
        for fetch in std::mem::take(&mut self.fetches).into_values() {
            ctx.refuse(fetch.reply, Refused::NotReady);
        }
        self.handover.abandon(ctx);
        self.cursor_requests.abandon(ctx);
        self.deliveries.stop();
        self.retention = super::retention::Retention::default();
        self.log.restored_at = WallTime(0);
        self.idle_state = super::idle_state::IdleState::default();
        self.carrying = super::carry::CarryState::default();
        self.fenced.abandon(ctx);
        self.transfers.abandon(ctx);
        self.barriers = super::barrier::Barriers::default();
        self.dedup_record = EntryIndex(0);
        self.drop_cut();
        self.archiving = super::archive::ArchiveState::default();
        self.compaction = super::compaction::LocalCompaction::default();
    }
}

impl PartitionLog {
    /// Calls into the replication state machine, and performs the actions that it returns. Work
    /// that may end this replica's leadership must go through `Partition::replicate`.
    fn run_replication(
        &mut self,
        ctx: &mut Context<'_>,
        work: impl FnOnce(&mut Replication, &mut ReplicationContext<'_>),
    ) {
        let resources = &mut *ctx.resources;
        let now = ctx.now.since_start;
        let view = &*resources.view;
        let replica = &mut self.replica;
        let actions = &mut resources.actions;
        let transfer_slots = &mut resources.transfer_slots;
        let mut repl_ctx =
            ReplicationContext { now, view, replica, duties: actions, images: transfer_slots };
        work(&mut self.replication, &mut repl_ctx);
        resources.budget.cached -= self.replication.take_freed();

        // The vector goes back to the shard afterwards, so that its capacity is reused.
        let mut actions = std::mem::take(&mut resources.actions);
        actions.drain(..).for_each(|action| self.perform(action, ctx));
        ctx.resources.actions = actions;
    }

    fn perform(&mut self, action: Action, ctx: &mut Context<'_>) {
        match action {
            Action::Send { partition, to, message } => {
                // A node that is not in the metadata is not in the ISR either, so drop the message.
                let node = ctx.resources.view.nodes.get(&to);
                if let Some(address) = node.map(|node| node.address) {
                    ctx.effects.push(ShardEffect::Tell { to, address, partition, message });
                }
            }
            Action::Store(store) => {
                self.account(&store, ctx);
                ctx.effects.push(ShardEffect::Store(store));
            }
            Action::Read { partition, to, from, bytes_max, is_older } => {
                ctx.scan(ScanKey { partition, to, is_backfill: is_older }, from, bytes_max);
            }
            Action::Propose(change) => {
                ctx.effects.push(ShardEffect::Report(Report::ChangeIsr(change)));
            }
            Action::Complain(report) => {
                ctx.effects.push(ShardEffect::Report(Report::Replica(report)));
            }
        }
    }

    /// Updates the memory budget for the truncation and the new entries of a write.
    fn account(&mut self, store: &WriteBatch, ctx: &mut Context<'_>) {
        if self.replication.is_patch(store.number) {
            return;
        }

        // Truncated entries will be neither synced nor committed, so their bytes are released here.
        if let Some(last) = store.cut_after {
            while let Some((_, bytes)) = self.unsynced.pop_back_if(|(at, _)| *at > last) {
                ctx.resources.budget.in_flight -= bytes;
            }
            while let Some((_, bytes)) = self.uncommitted.pop_back_if(|(at, _)| *at > last) {
                self.uncommitted_bytes -= bytes;
                ctx.resources.budget.uncommitted -= bytes;
            }
        }
        if !self.replica.leading() {
            ctx.meter(|meter| meter.on_replicated(store.records.iter().map(Record::len).sum()));
        }

        // Backfilled entries precede the snapshot. They go only to the disk, so they are not
        // charged.
        let commit = self.replica.commit();
        let records = store.records.iter();
        for record in records.filter(|record| record.header().index > commit) {
            let entry = (record.header().index, record.len());
            ctx.account(self.view.id, record);
            self.unsynced.push_back(entry);
            self.uncommitted.push_back(entry);
            self.uncommitted_bytes += entry.1;
        }
    }

    /// Passes newly appended entries to the disk and the followers.
    pub(super) fn write(&mut self, records: Vec<Record>, ctx: &mut Context<'_>) {
        self.run_replication(ctx, |replication, repl_ctx| replication.appended(records, repl_ctx));
        self.track_commit(ctx.now.since_start);
        self.respond_before_commit(ctx);
    }

    pub(super) fn write_control_records(
        &mut self,
        control_records: Vec<ControlRecord>,
        ctx: &mut Context<'_>,
    ) {
        if control_records.is_empty() || !self.replica.leading() {
            return;
        }
        let time = self.control_time(ctx);
        let append = |record| self.replica.append_note(record, time);
        let records: Vec<Record> = control_records.into_iter().map(append).collect();
        self.write(records, ctx);
    }

    /// Writes a checkpoint on its own, when there is no other write to add it to.
    pub(super) fn write_checkpoint(&mut self, ctx: &mut Context<'_>) {
        self.run_replication(ctx, |replication, repl_ctx| replication.store_state(repl_ctx));
    }
}
