//! A partition within its shard: its replica, its pending requests and its delivery state.
//!
//! `Partition` holds a `PartitionLog` and one type per job, such as `ArchiveState`, `Retention`,
//! `LocalCompaction`, `Transfers` and `CursorRequests`. A job's methods take the log and the other
//! parts that they need. `Partition` itself takes the shard's inputs, and runs the steps that can
//! reach any job: a commit, a change of role, and the end of a read. The shard calls it with a
//! `Context`, through which it emits effects and responses.
//!
//! To follow a message, read `append`, which adds it to the log, and then `replicate`, which
//! commits and applies it. `read` and `pull` deliver it.
//!
//! A leader is *leading* once it has appended its epoch's `Start` entry, and may then append. It is
//! *serving* once that entry is committed. Only then does its state include everything that earlier
//! leaders committed, so only then does it deliver messages and accept settlements (rule P3).

mod access;
mod append;
mod append_checks;
mod archive;
mod archive_compaction;
mod backup;
mod barrier;
mod carry;
mod committed_offset;
mod compaction;
mod compaction_hold;
mod cursor;
mod cut;
mod dead_letter;
mod dedup;
mod duplicates;
mod fencing;
mod follower_read;
mod handover;
mod health;
mod idle_state;
mod integrity;
mod isolation;
mod late_sequences;
mod load;
mod local_retention;
mod mirror;
mod origin_sequences;
mod partition_log;
mod pending_appends;
mod position;
mod produce;
mod publish_counts;
mod pull;
mod purged_entries;
mod read;
mod redrive;
mod replicate;
mod reservation;
mod restore_copy;
mod retention;
mod survivor_read;
mod transfer;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::context::{Context, Fetch, ReadPurpose};
pub(super) use dead_letter::DEAD_LETTERS_MAX;
use partition_log::PartitionLog;
pub(super) use pending_appends::PUBLISH_WAIT;
pub(super) use read::FETCHES_MAX;

use super::delivery::{ConsumerId, Deliveries, attempt_records};
use super::event::ShardEffect;
use super::log::{ControlRecord, DeltaKind, LeaseChange, LeaseState, Replica, StateDelta};
use super::replication::{NodeBoot, Replication};
use super::request::{AckToken, ReplyTo, Settlement};
use super::status::{PartitionStatus, TierUsage};
use crate::cluster::event::Report;
use crate::cluster::metadata;
use crate::cluster::subscription::{StartFrom, Subscription};
use crate::error::Refused;
use crate::ids::{EntryIndex, Offset, SubscriptionId};
use crate::state_machine::DiskSpace;
use crate::time::Time;
use crate::zoo::is_planted;

/// A partition that has a replica on this shard.
#[derive(Debug)]
pub(crate) struct Partition {
    pub(super) log: PartitionLog,
    deliveries: Deliveries,
    cursor_requests: cursor::CursorRequests,
    handover: handover::HandoverState,
    producer_records: produce::ProducerRecords,
    /// Waiting fetches, keyed by the deadline at which they get an empty response.
    fetches: BTreeMap<(Time, ReplyTo), Fetch>,
    retention: retention::Retention,
    idle_state: idle_state::IdleState,
    carrying: carry::CarryState,
    compaction: compaction::LocalCompaction,
    fenced: fencing::FencedResponses,
    transfers: transfer::Transfers,
    barriers: barrier::Barriers,
    archiving: archive::ArchiveState,
    cut: Option<Box<cut::HeldCut>>,
    /// The pieces so far of the checkpoint that a restore is loading.
    loaded_state: Vec<u8>,
    access: access::AccessHistory,
    marks: redrive::CachedMarks,
    /// The entry of this leader's last record about the dedup window.
    dedup_record: EntryIndex,
    /// The time at which to retry a failed seek for the start of a subscription.
    seek_retry_at: Option<Time>,
    /// The time at which to repeat a request for offsets.
    reserve_again_at: Option<Time>,
    /// The time for which the shard has set this partition's timer; never later than `wakeup`.
    pub(super) timer: Option<Time>,
    /// Whether the shard lists this partition among those with spare capacity in their queues.
    pub(super) keeps_spare_queues: bool,
}

impl Partition {
    pub(crate) fn new(
        view: Arc<metadata::Partition>,
        replica: Replica,
        replication: Replication,
    ) -> Self {
        Self {
            log: PartitionLog::new(view, replica, replication),
            deliveries: Deliveries::default(),
            cursor_requests: cursor::CursorRequests::default(),
            handover: handover::HandoverState::default(),
            producer_records: produce::ProducerRecords::default(),
            fetches: BTreeMap::new(),
            dedup_record: EntryIndex(0),
            retention: retention::Retention::default(),
            idle_state: idle_state::IdleState::default(),
            carrying: carry::CarryState::default(),
            compaction: compaction::LocalCompaction::default(),
            fenced: fencing::FencedResponses::default(),
            transfers: transfer::Transfers::default(),
            barriers: barrier::Barriers::default(),
            archiving: archive::ArchiveState::default(),
            cut: None,
            loaded_state: Vec::new(),
            access: access::AccessHistory::default(),
            marks: redrive::CachedMarks::default(),
            seek_retry_at: None,
            reserve_again_at: None,
            timer: None,
            keeps_spare_queues: false,
        }
    }

    /// Applies new metadata for this partition.
    pub(crate) fn on_metadata(
        &mut self,
        view: Arc<metadata::Partition>,
        me: NodeBoot,
        ctx: &mut Context<'_>,
    ) {
        self.log.view = view;
        self.log.track_replicas(&ctx.resources.view, ctx.now.since_start);
        self.update_role(me.0, ctx);
        self.ensure_cursors(ctx);
    }

    /// Schedules the clean-up that a new feature level allows. An idle partition gets no other
    /// input that would do so.
    pub(crate) fn on_level_raised(&mut self, ctx: &Context<'_>) {
        self.retention.plan(&self.log, &mut self.idle_state, &self.handover, ctx);
        self.archiving.plan(&self.log, &self.access, ctx);
    }

    /// Creates the missing cursors of the topic's subscriptions.
    fn ensure_cursors(&mut self, ctx: &mut Context<'_>) {
        let view = ctx.resources.view.clone();
        let ids = view
            .subscriptions
            .by_topic()
            .get(&self.log.view.topic)
            .into_iter()
            .flat_map(|ids| ids.iter());
        for subscription in ids.filter_map(|id| view.subscriptions.get(id)) {
            self.ensure_cursor(subscription, ctx);
        }
    }

    /// Creates the subscription's cursor at its start position, unless the cursor exists.
    pub(crate) fn ensure_cursor(&mut self, subscription: &Subscription, ctx: &mut Context<'_>) {
        if !self.log.replica.leading() || self.log.has_cursor(subscription) || !ctx.may_record() {
            return;
        }
        // A restored partition never counts as later: its messages predate subscriptions that it
        // has no cursor for.
        let is_later =
            self.log.view.created > subscription.created && self.log.view.origin.is_none();
        let at = match subscription.from {
            // A partition created after the subscription is read from its first message, regardless
            // of the requested start.
            _ if is_later => Offset(0),
            StartFrom::Latest if is_planted("latest-at-first-pull") => {
                return self.report_cursor_created(subscription, ctx);
            }
            StartFrom::Latest => self.log.replica.log_end(),
            StartFrom::Earliest => Offset(0),
            StartFrom::Offset(offset) => offset,
            // The state may lack messages of earlier leaders, so `begin_serving` tries again.
            StartFrom::Time(_) if !self.log.replica.serving() => return,
            // No message in the log is older than `at`, so no seek is needed.
            StartFrom::Time(at) if self.log.replica.begins_at_or_after(at) => {
                let state = &self.log.replica.state;
                state.carried.first_since(at).unwrap_or(state.start)
            }
            StartFrom::Time(at) => {
                let id = subscription.id.clone();
                let end = self.log.replica.state.end;
                let purpose = ReadPurpose::CursorSeek(id.clone(), subscription.created, end, at);
                match self.log.seek(at, purpose, ctx) {
                    Ok(()) => {}
                    // The object store is busy, so the seek is repeated after a backoff.
                    Err(purpose) if ctx.resources.has_disk_slot() => self.reject_read(purpose, ctx),
                    Err(_) => {
                        ctx.resources.deferred_seeks.insert((self.log.view.id, id));
                    }
                }
                return;
            }
        };
        self.create_cursor(subscription, at, ctx);
    }

    /// Creates a missing cursor at the first pull. Only the bug `latest-at-first-pull` needs this.
    pub(crate) fn create_cursor_on_pull(
        &mut self,
        subscription: &Subscription,
        ctx: &mut Context<'_>,
    ) {
        if self.log.replica.serving() && !self.log.has_cursor(subscription) && ctx.may_record() {
            self.create_cursor(subscription, self.log.replica.log_end(), ctx);
        }
    }

    fn create_cursor(&mut self, subscription: &Subscription, at: Offset, ctx: &mut Context<'_>) {
        let at = at.clamp(self.log.replica.state.first_deliverable(), self.log.replica.log_end());
        let created = subscription.created;
        let subscription = subscription.id.clone();
        self.log.write_control_records(
            vec![ControlRecord::CursorFixed { subscription, created, at }],
            ctx,
        );
    }

    /// Applies changed delivery settings to a subscription that is served here.
    pub(crate) fn update_subscription(&mut self, subscription: &Arc<Subscription>) {
        self.deliveries.update(subscription);
    }

    /// Removes the cursor of a deleted subscription.
    pub(crate) fn drop_cursor(&mut self, id: &SubscriptionId, ctx: &mut Context<'_>) {
        self.barriers.remove(id);
        self.deliveries.remove_subscription(id);
        if self.log.replica.leading() {
            self.log.write_control_records(
                vec![ControlRecord::CursorDropped { subscription: id.clone() }],
                ctx,
            );
        }
    }

    fn on_entry_committed(&mut self, delta: &StateDelta, ctx: &mut Context<'_>) {
        let serving = self.log.replica.serving();
        self.archiving.on_entry_committed(delta);
        self.deliveries.trim_priorities(&self.log.replica.state.priorities);
        match &delta.kind {
            DeltaKind::Message(..) => {
                self.log.complete_publishes(delta.index, ctx);
                let now = ctx.cluster_time;
                for (offset, timing) in delta.timings().filter(|_| serving) {
                    self.deliveries.on_message_committed(offset, timing.due, timing.priority, now);
                }
            }
            DeltaKind::Control(ControlRecord::CursorFixed { subscription, .. }) if serving => {
                self.serve(subscription, None, ctx);
            }
            DeltaKind::Control(ControlRecord::Attempts { subscription, attempts }) => {
                let now = ctx.cluster_time;
                self.deliveries.on_attempts_committed(subscription, attempts, now);
            }
            DeltaKind::Control(ControlRecord::CursorChanged(change)) => {
                self.on_cursor_changed(change, ctx);
            }
            DeltaKind::Control(ControlRecord::OffsetCommitted(record)) => {
                if self.deliveries.on_change_committed(&record.subscription) {
                    self.serve(&record.subscription, None, ctx);
                }
            }
            DeltaKind::Control(ControlRecord::Transaction(_)) => {
                if !is_planted("marker-wakes-no-pull") {
                    self.deliveries.on_end_moved();
                }
            }
            DeltaKind::Control(ControlRecord::CursorDropped { subscription }) => {
                self.on_cursor_dropped(subscription, ctx);
            }
            DeltaKind::Control(ControlRecord::Trim { .. } | ControlRecord::Skip) => {
                self.retention.on_trim_committed(&[], &self.log, &mut self.deliveries, ctx)
            }
            DeltaKind::Control(
                ControlRecord::TrimCarrying { dropped, .. }
                | ControlRecord::TrimCarryingAppended { dropped, .. },
            ) => self.retention.on_trim_committed(dropped, &self.log, &mut self.deliveries, ctx),
            DeltaKind::Control(ControlRecord::Range(record)) => {
                self.transfers.on_range_committed(
                    delta.index,
                    record,
                    &self.log,
                    &mut self.deliveries,
                    &mut self.barriers,
                    ctx,
                );
            }
            DeltaKind::Control(ControlRecord::Archived { .. }) => {
                self.archiving.update_unarchived(&self.log)
            }
            DeltaKind::Control(ControlRecord::Compacted { .. }) => self.log.drop_superseded(ctx),
            DeltaKind::Control(ControlRecord::Compaction(_)) => self.on_compaction_committed(ctx),
            DeltaKind::Control(
                ControlRecord::Start { .. }
                | ControlRecord::StartAfter { .. }
                | ControlRecord::CursorFixed { .. }
                | ControlRecord::Progress { .. }
                | ControlRecord::Leases { .. }
                | ControlRecord::Released { .. }
                | ControlRecord::TransactionPeer { .. }
                | ControlRecord::IndexCreateTimes
                | ControlRecord::ThinTimeIndex { .. }
                | ControlRecord::ExpireProducers { .. }
                | ControlRecord::TrimEmpty
                | ControlRecord::TrimEntries { .. }
                | ControlRecord::Dedup(_)
                | ControlRecord::Forgotten { .. },
            ) => {}
        }
    }

    /// Resumes all subscriptions from their cursors, once this epoch's `Start` record is committed.
    fn begin_serving(&mut self, ctx: &mut Context<'_>) {
        self.log.drop_superseded(ctx);
        self.retention.begin(&mut self.log, ctx);
        self.transfers.advance(&self.log, ctx);
        self.access = access::AccessHistory::new(ctx.cluster_time);
        self.archiving.update_unarchived(&self.log);
        self.deliveries.start(self.log.replica.epoch(), &self.log.replica.state.priorities);
        for &(due, offset) in &self.log.replica.state.delayed {
            let priority =
                self.log.replica.state.priorities.get(&offset).copied().unwrap_or_default();
            self.deliveries.on_message_committed(offset, due, priority, ctx.cluster_time);
        }
        let ids: Vec<SubscriptionId> = self.log.replica.state.cursors.keys().cloned().collect();
        for id in &ids {
            let view = &ctx.resources.view;
            // A group may have left this topic while the partition had no leader.
            let found = view.subscriptions.get(id);
            if found.is_some_and(|it| {
                !view.settings.is_group(id) || it.matched.contains(&self.log.view.topic)
            }) {
                self.serve(id, Some(self.log.replica.state.end), ctx);
            } else {
                self.drop_cursor(id, ctx);
            }
        }
        self.ensure_cursors(ctx);
    }

    /// Starts delivery from the committed cursor: at the start of a leader epoch, for a new cursor,
    /// and after every reset or rewind of the cursor.
    fn serve(&mut self, id: &SubscriptionId, inherited_end: Option<Offset>, ctx: &mut Context<'_>) {
        let (Some(cursor), Some(subscription)) = (
            self.log.replica.state.cursors.get(id),
            ctx.resources.view.subscriptions.get(id).cloned(),
        ) else {
            return;
        };
        // A group may have left this topic before its cursor was committed.
        let has_left = ctx.resources.view.settings.is_group(id)
            && !subscription.matched.contains(&self.log.view.topic);
        if cursor.created() != subscription.created || has_left {
            return;
        }
        let served = self.deliveries.served(id);
        if served.is_some_and(|served| served.created != subscription.created) {
            self.deliveries.remove_subscription(id);
        }
        let log_time = self.log.replica.state.time;
        self.deliveries.serve(&subscription, cursor, inherited_end, log_time, ctx.input_time());
        self.barriers.reset(id, &self.log, &mut self.deliveries, ctx);
        self.report_cursor_created(&subscription, ctx);
    }

    fn report_cursor_created(&self, subscription: &Subscription, ctx: &mut Context<'_>) {
        let created = subscription.created;
        let partition = self.log.view.id;
        let subscription = subscription.id.clone();
        let report = Report::CursorFixed { subscription, created, partition };
        ctx.effects.push(ShardEffect::Report(report));
    }

    /// Applies a settlement. Returns `false` if it is not accepted, as when the token matches no
    /// delivery that it could apply to.
    ///
    /// # Errors
    ///
    /// [`Refused::NotReady`] until this node serves the partition, because it does not yet know
    /// which messages are settled.
    pub(crate) fn settle(
        &mut self,
        consumer: &ConsumerId,
        token: AckToken,
        settlement: Settlement,
        ctx: &mut Context<'_>,
    ) -> Result<bool, Refused> {
        if !self.log.replica.serving() {
            return Err(Refused::NotReady);
        }
        if matches!(settlement, Settlement::Nack { .. } | Settlement::Extend { .. })
            && !ctx.may_record()
        {
            return Ok(false);
        }
        let end = self.log.replica.state.end;
        let now = ctx.input_time();
        let (accepted, attempt) = self.deliveries.settle(consumer, token, settlement, end, now);
        let id = &consumer.subscription;
        if let Some(attempt) = attempt {
            self.cursor_requests.settlement_needs_commit |= consumer.member.is_some();
            let mut records = attempt_records(id, &[attempt]);
            // The next leader must not mistake a rejection for an ordinary retry.
            if matches!(settlement, Settlement::Nack { dead_letter: true, .. }) {
                let offset = attempt.offset;
                let state = LeaseState::Rejected;
                let changes = vec![LeaseChange { offset, attempt: attempt.number, state }];
                records.push(ControlRecord::Leases { subscription: id.clone(), changes });
            }
            self.log.write_control_records(records, ctx);
        }
        if accepted && matches!(settlement, Settlement::Ack) {
            ctx.meter(|meter| meter.on_acknowledged(self.log.view.id, id));
        }
        let counters = ctx.counters();
        match settlement {
            Settlement::Ack => counters.acknowledged += u64::from(accepted),
            Settlement::Nack { .. } => counters.given_back += u64::from(accepted),
            Settlement::Extend { .. } => counters.extended += u64::from(accepted),
            Settlement::Release | Settlement::Probe(_) | Settlement::Disconnect(_) => {}
        }
        Ok(accepted)
    }

    /// Runs all timed work that is due: request timeouts, lease expiry, acknowledgement flushes,
    /// retention, archiving and replication.
    pub(crate) fn on_timer(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now.since_start;
        self.log.publishes.expire(ctx);
        self.producer_records.expire(now, ctx);
        self.retention.expire_trims(now, ctx);
        if self.seek_retry_at.take_if(|at| *at <= now).is_some() {
            self.ensure_cursors(ctx);
        }
        while let Some((&(deadline, _), _)) = self.fetches.first_key_value() {
            if deadline > now {
                break;
            }
            let (_, fetch) = self.fetches.pop_first().expect("the map is not empty");
            self.fetch_now(fetch, ctx);
        }
        self.deliveries.release_due(ctx.input_time());
        if ctx.may_record() {
            let mut records = self.deliveries.expire(ctx.input_time());
            records.extend(self.deliveries.flush(now));
            self.log.write_control_records(records, ctx);
            self.start_dead_letters(ctx);
        }
        self.enforce_retention(ctx);
        self.cursor_requests.on_timer(&mut self.log, &mut self.deliveries, ctx);
        self.on_cut_timer(ctx);
        self.fenced.on_timer(&mut self.log, ctx);
        self.transfers.on_timer(&self.log, ctx);
        self.barriers.poll_donors(&self.log, &mut self.deliveries, ctx);
        self.archiving.start_due_operation(&self.log, &self.access, ctx);
        self.on_replication_timer(ctx);
    }

    /// The next time at which `on_timer` has work to do.
    pub(crate) fn wakeup(
        &self,
        now: Time,
        disk: DiskSpace,
        clock: &crate::cluster::ClusterClock,
    ) -> Option<Time> {
        let fetch = self.fetches.first_key_value().map(|(&(deadline, _), _)| deadline);
        let delivery = self.deliveries.wakeup(disk == DiskSpace::Free);
        let due = self.deliveries.next_due().map(|at| clock.when(at));
        let replication = self.log.replication.wakeup(now, &self.log.replica);
        let archiving = self.archiving.wakeup();
        let others = [self.log.publishes.wakeup(), self.retention.wakeup(), archiving, replication];
        let fenced = self.fenced.wakeup(self.log.replica.last());
        let handover = self.handover.wakeup();
        let cursors =
            self.cursor_requests.wakeup(now, disk == DiskSpace::Free, &self.log, &self.deliveries);
        let markers = self.producer_records.wakeup();
        [fetch, fenced, cursors, delivery, due, handover, markers, self.seek_retry_at]
            .into_iter()
            .chain(others)
            .chain([self.reserve_again_at, self.cut.as_ref().map(|held| held.wakeup)])
            .chain([self.transfers.wakeup(), self.barriers.wakeup(), self.compaction.wakeup()])
            .flatten()
            .min()
    }

    pub(crate) fn has_leases(&self) -> bool {
        self.deliveries.has_leases()
    }

    /// The subscriptions that have leases here.
    pub(crate) fn lease_holders(&self) -> impl Iterator<Item = &SubscriptionId> {
        self.deliveries.lease_holders()
    }

    /// Returns the subscriptions whose availability changed since the last call, with the new
    /// value.
    pub(crate) fn refresh(&mut self) -> Vec<(SubscriptionId, bool)> {
        self.deliveries.refresh(self.log.replica.state.stable_end())
    }

    /// Removes the partition from this shard: responds to all pending requests, returns its memory
    /// to the budget, and erases its log.
    pub(crate) fn remove(mut self, ctx: &mut Context<'_>) {
        ctx.meter(|meter| meter.on_changed(self.log.view.id));
        self.log.publishes.abandon(ctx);
        self.producer_records.abandon(ctx);
        self.fenced.abandon(ctx);
        self.transfers.abandon(ctx);
        self.cursor_requests.abandon(ctx);
        self.handover.abandon(ctx);
        self.retention.expire_trims(Time(u64::MAX), ctx);
        for fetch in std::mem::take(&mut self.fetches).into_values() {
            let is_elsewhere = ctx.resources.view.partitions.contains_key(&self.log.view.id);
            let gone = || Refused::NoTopic(self.log.view.topic.clone());
            ctx.refuse(fetch.reply, if is_elsewhere { Refused::NotReady } else { gone() });
        }
        if !ctx.resources.view.partitions.contains_key(&self.log.view.id) {
            self.archiving.delete_objects(&self.log, ctx);
        }
        let budget = &mut ctx.resources.budget;
        budget.in_flight -= self.log.unsynced.iter().map(|(_, bytes)| bytes).sum::<usize>();
        budget.cached -= self.log.replica.cache.bytes();
        budget.uncommitted -= self.log.uncommitted_bytes;
        ctx.effects.push(ShardEffect::Erase { partition: self.log.view.id });
    }

    pub(crate) fn status(&self, view: &metadata::View) -> PartitionStatus {
        let state = &self.log.replica.state;
        PartitionStatus {
            partition: self.log.view.id,
            topic: self.log.view.topic.clone(),
            number: self.log.view.number,
            epoch: self.log.replica.epoch(),
            serving: self.log.replica.serving(),
            persisted: self.log.replica.persisted(),
            commit: self.log.replica.commit(),
            start: state.start,
            end: state.end,
            disk: TierUsage {
                messages: state.end.0 - state.first_local_offset().0 - state.removed_locally(),
                bytes: self.log.replica.local_bytes(),
                oldest: self.log.replica.oldest_local_time(),
                newest: state.time_index.newest(),
            },
            memory: self.log.replica.cache.usage(state.time_index.newest()),
            archive: self.archiving.status(&self.log),
            delayed: state.delayed.len() as u64,
            backlogs: self.backlogs(view),
            window_ids: state.dedup.len() as u64,
            chain: state.chain,
            damaged: self.log.replica.corruption(),
            followers: self.log.replication.followers(),
        }
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        if self.fetches.len() > FETCHES_MAX.normal() {
            return Err(format!(
                "{} waiting fetches, the limit is {FETCHES_MAX}",
                self.fetches.len()
            ));
        }
        self.log.publishes.check()?;
        self.retention.check()?;
        self.log.replication.check(&self.log.replica)?;
        self.deliveries.check()
    }
}
