//! A partition within its shard: its replica, its pending requests and its delivery state.
//!
//! Each submodule adds one area of behaviour to `Partition`. The shard calls it with a `Context`,
//! through which it emits effects and responses.

mod archiving;
mod burying;
mod carrying;
mod fencing;
mod handover;
mod publishing;
mod pulling;
mod reading;
mod replicating;
mod retention;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

pub(super) use self::burying::BURIALS_MAX;
pub(super) use self::publishing::PUBLISH_WAIT;
use self::publishing::Publishes;
pub(super) use self::reading::FETCHES_MAX;
use super::context::{Desk, Fetch, Reading};

use super::delivery::{Deliveries, attempt_notes};
use super::event::ShardEffect;
use super::log::{Evicted, LeaseChange, LeaseState, Note, Replica, Step, What};
use super::replication::Replication;
use super::request::{AckToken, ReplyTo, Verdict};
use super::status::{Held, PartitionStatus};
use crate::cluster::event::Report;
use crate::cluster::metadata;
use crate::cluster::subscription::{StartFrom, Subscription};
use crate::cluster::topic::Tier;
use crate::digest::Digest;
use crate::error::Refused;
use crate::ids::{Boot, DiskId, EntryIndex, Offset, SubscriptionId};
use crate::level::SETTINGS_LEVEL;
use crate::state_machine::DiskSpace;
use crate::time::{Time, WallTime};
use crate::zoo::{Bug, planted};

/// A partition that has a replica on this shard.
#[derive(Debug)]
pub(crate) struct Partition {
    view: Arc<metadata::Partition>,
    pub(super) replica: Replica,
    deliveries: Deliveries,
    handover: Option<handover::Handover>,
    publishes: Publishes,
    /// Waiting fetches, keyed by the deadline at which they get an empty response.
    fetches: BTreeMap<(Time, ReplyTo), Fetch>,
    replication: Replication,
    /// Entries that are not yet durable, with their sizes.
    unsynced: VecDeque<(EntryIndex, usize)>,
    /// Entries that are not known to be committed, with their sizes.
    uncommitted: VecDeque<(EntryIndex, usize)>,
    uncommitted_bytes: usize,
    retention: retention::Retention,
    carrying: carrying::Carrying,
    fenced: fencing::Fenced,
    archiving: archiving::Archiving,
    /// The time at which to retry a failed seek for the start of a subscription.
    seeks_again: Option<Time>,
    /// The time for which the shard has set this partition's timer; never later than `wakeup`.
    pub(super) timer: Option<Time>,
}

impl Partition {
    pub(crate) fn new(
        view: Arc<metadata::Partition>,
        replica: Replica,
        replication: Replication,
    ) -> Self {
        Self {
            replication,
            view,
            replica,
            deliveries: Deliveries::default(),
            handover: None,
            publishes: Publishes::default(),
            fetches: BTreeMap::new(),
            unsynced: VecDeque::new(),
            uncommitted: VecDeque::new(),
            uncommitted_bytes: 0,
            retention: retention::Retention::default(),
            carrying: carrying::Carrying::default(),
            fenced: fencing::Fenced::default(),
            archiving: archiving::Archiving::default(),
            seeks_again: None,
            timer: None,
        }
    }

    /// Applies new metadata for this partition.
    pub(crate) fn adopt(
        &mut self,
        view: Arc<metadata::Partition>,
        me: (DiskId, Boot),
        desk: &mut Desk<'_>,
    ) {
        self.view = view;
        self.follow_view(me, desk);
        self.fix_cursors(desk);
    }

    /// Creates the missing cursors of the topic's subscriptions.
    fn fix_cursors(&mut self, desk: &mut Desk<'_>) {
        let view = desk.bench.view.clone();
        let ids = view.subscribers.get(&self.view.topic).into_iter().flat_map(|ids| ids.iter());
        for subscription in ids.filter_map(|id| view.subscriptions.get(id)) {
            self.fix_cursor(subscription, desk);
        }
    }

    /// Creates the subscription's cursor at its start position, unless the cursor exists.
    pub(crate) fn fix_cursor(&mut self, subscription: &Subscription, desk: &mut Desk<'_>) {
        if !self.replica.leading() || self.has_cursor(subscription) || !desk.may_write() {
            return;
        }
        // A restored partition never counts as later: its messages predate subscriptions that it
        // has no cursor for.
        let is_later = self.view.created > subscription.created && self.view.origin.is_none();
        let at = match subscription.from {
            // A partition created after the subscription is read from its first message, regardless
            // of the requested start.
            _ if is_later => Offset(0),
            StartFrom::Latest if planted(Bug::LatestAtFirstPull) => {
                return self.report_fixed(subscription, desk);
            }
            StartFrom::Latest => self.replica.log_end(),
            StartFrom::Earliest => Offset(0),
            StartFrom::Offset(offset) => offset,
            // No message in the log is older than `at`, so no seek is needed.
            StartFrom::Time(at) if self.replica.begins_at_or_after(at) => {
                let state = &self.replica.state;
                state.carried.first_since(at).unwrap_or(state.start)
            }
            StartFrom::Time(at) => {
                let (id, end) = (subscription.id.clone(), self.replica.state.end);
                let what = Reading::Begin(id.clone(), subscription.created, end, at);
                if self.seek(at, what, desk).is_err() {
                    desk.bench.put_off.insert((self.view.id, id));
                }
                return;
            }
        };
        self.begin_at(subscription, at, desk);
    }

    fn has_cursor(&self, subscription: &Subscription) -> bool {
        let cursor = self.replica.state.cursors.get(&subscription.id);
        cursor.is_some_and(|cursor| cursor.created() == subscription.created)
    }

    /// Creates a missing cursor at the first pull. Only `Bug::LatestAtFirstPull` needs this.
    pub(crate) fn begin_late(&mut self, subscription: &Subscription, desk: &mut Desk<'_>) {
        if self.replica.serving() && !self.has_cursor(subscription) && desk.may_write() {
            self.begin_at(subscription, self.replica.log_end(), desk);
        }
    }

    fn begin_at(&mut self, subscription: &Subscription, at: Offset, desk: &mut Desk<'_>) {
        let at = at.clamp(self.replica.state.first_deliverable(), self.replica.log_end());
        let (subscription, created) = (subscription.id.clone(), subscription.created);
        self.write_notes(vec![Note::CursorFixed { subscription, created, at }], desk);
    }

    /// Applies changed delivery settings to a subscription that is served here.
    pub(crate) fn update_subscription(&mut self, subscription: &Arc<Subscription>) {
        self.deliveries.update(subscription);
    }

    /// Removes the cursor of a deleted subscription.
    pub(crate) fn drop_cursor(&mut self, id: &SubscriptionId, desk: &mut Desk<'_>) {
        self.deliveries.forget(id);
        if self.replica.leading() {
            self.write_notes(vec![Note::CursorDropped { subscription: id.clone() }], desk);
        }
    }

    fn committed(&mut self, step: &Step, desk: &mut Desk<'_>) {
        let serving = self.replica.serving();
        self.archiving.committed(step);
        self.deliveries.trim_priorities(&self.replica.state.ranked);
        match &step.what {
            What::Message(_, timing, _) => {
                self.answer_firsts(step.index, desk);
                if serving {
                    let now = desk.cluster_time;
                    self.deliveries.committed(step.offset, timing.due, timing.priority, now);
                }
            }
            What::Note(Note::CursorFixed { subscription, .. }) if serving => {
                self.serve(subscription, None, desk);
            }
            What::Note(Note::Attempts { subscription, attempts }) => {
                let now = desk.cluster_time;
                self.deliveries.attempts_committed(subscription, attempts, now);
            }
            What::Note(Note::Trim { .. }) => self.trimmed(&[], desk),
            What::Note(Note::TrimCarrying { dropped, .. }) => self.trimmed(dropped, desk),
            What::Note(Note::Archived { .. }) => self.count_unarchived(),
            What::Note(Note::Compacted { .. }) => self.drop_superseded(desk),
            What::Note(
                Note::Start { .. }
                | Note::CursorFixed { .. }
                | Note::CursorDropped { .. }
                | Note::Progress { .. }
                | Note::Leases { .. }
                | Note::Released { .. }
                | Note::Forgotten { .. },
            ) => {}
        }
    }

    /// Evicts cached entries that compaction of the archive may have superseded, including
    /// compactions under another leader.
    fn drop_superseded(&mut self, desk: &mut Desk<'_>) {
        let last = self.replica.state.archive.compacted();
        while let Evicted::Entry(bytes) = self.replica.memory.evict(last) {
            desk.bench.ledger.cached -= bytes;
        }
    }

    /// Resumes all subscriptions from their cursors, once this epoch's `Start` record is committed.
    fn begin_serving(&mut self, desk: &mut Desk<'_>) {
        self.drop_superseded(desk);
        self.begin_retention();
        self.count_unarchived();
        self.deliveries.index_priorities(&self.replica.state.ranked);
        for &(due, offset) in &self.replica.state.delayed {
            let priority = self.replica.state.ranked.get(&offset).copied().unwrap_or_default();
            self.deliveries.committed(offset, due, priority, desk.cluster_time);
        }
        let ids: Vec<SubscriptionId> = self.replica.state.cursors.keys().cloned().collect();
        for id in &ids {
            if desk.bench.view.subscriptions.contains_key(id) {
                self.serve(id, Some(self.replica.state.end), desk);
            } else {
                self.drop_cursor(id, desk);
            }
        }
    }

    fn serve(&mut self, id: &SubscriptionId, inherited_end: Option<Offset>, desk: &mut Desk<'_>) {
        let (Some(cursor), Some(subscription)) =
            (self.replica.state.cursors.get(id), desk.bench.view.subscriptions.get(id).cloned())
        else {
            return;
        };
        if cursor.created() != subscription.created {
            return;
        }
        let served = self.deliveries.served(id);
        if served.is_some_and(|served| served.created != subscription.created) {
            self.deliveries.forget(id);
        }
        let (buries, now) = (self.dead_letter_topic().is_some(), desk.moment());
        self.deliveries.serve(&subscription, cursor, buries, inherited_end, now);
        self.report_fixed(&subscription, desk);
    }

    fn report_fixed(&self, subscription: &Subscription, desk: &mut Desk<'_>) {
        let (created, partition) = (subscription.created, self.view.id);
        let subscription = subscription.id.clone();
        let fixed = Report::CursorFixed { subscription, created, partition };
        desk.effects.push(ShardEffect::Report(fixed));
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
        id: &SubscriptionId,
        token: AckToken,
        verdict: Verdict,
        desk: &mut Desk<'_>,
    ) -> Result<bool, Refused> {
        if !self.replica.serving() {
            return Err(Refused::NotReady);
        }
        if !matches!(verdict, Verdict::Ack | Verdict::Release) && !desk.may_write() {
            return Ok(false);
        }
        let (end, now) = (self.replica.state.end, desk.moment());
        let (taken, attempt) = self.deliveries.settle(id, token, verdict, end, now);
        if let Some(attempt) = attempt {
            let mut notes = attempt_notes(id, &[attempt]);
            // The next leader must not mistake a rejection for an ordinary retry.
            if matches!(verdict, Verdict::Nack { dead_letter: true, .. })
                && self.dead_letter_topic().is_some()
                && desk.bench.view.level >= SETTINGS_LEVEL
            {
                let (offset, state) = (attempt.offset, LeaseState::Rejected);
                let changes = vec![LeaseChange { offset, attempt: attempt.number, state }];
                notes.push(Note::Leases { subscription: id.clone(), changes });
            }
            self.write_notes(notes, desk);
        }
        let counters = desk.counters();
        match verdict {
            Verdict::Ack => counters.acknowledged += u64::from(taken),
            Verdict::Nack { .. } => counters.given_back += u64::from(taken),
            Verdict::Extend { .. } => counters.extended += u64::from(taken),
            Verdict::Release => {}
        }
        Ok(taken)
    }

    /// Runs all timed work that is due: request timeouts, lease expiry, acknowledgement flushes,
    /// retention, archiving and replication.
    pub(crate) fn wake(&mut self, desk: &mut Desk<'_>) {
        let now = desk.now.since_start;
        self.publishes.give_up(desk);
        self.give_up_trims(now, desk);
        if self.seeks_again.take_if(|at| *at <= now).is_some() {
            self.fix_cursors(desk);
        }
        while let Some((&(deadline, _), _)) = self.fetches.first_key_value() {
            if deadline > now {
                break;
            }
            let (_, fetch) = self.fetches.pop_first().expect("the map is not empty");
            self.fetch_now(fetch, desk);
        }
        self.deliveries.mature(desk.moment());
        if desk.may_write() {
            let mut notes = self.deliveries.expire(desk.moment());
            notes.extend(self.deliveries.flush(now));
            self.write_notes(notes, desk);
            self.start_burials(desk);
        }
        self.retain(desk);
        self.wake_fenced(desk);
        self.archive(desk);
        self.replication_woke(desk);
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
        let replication = self.replication.wakeup(now, &self.replica);
        let archiving = self.archiving.wakeup();
        let others = [self.publishes.wakeup(), self.retention.wakeup(), archiving, replication];
        let fenced = self.fenced.wakeup(self.replica.last());
        let handover = self.handover.as_ref().and_then(handover::Handover::wakeup);
        [fetch, fenced, delivery, due, handover, self.seeks_again]
            .into_iter()
            .chain(others)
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
        self.deliveries.refresh(self.replica.state.end)
    }

    /// Removes the partition from this shard: responds to all pending requests, returns its memory
    /// to the budget, and erases its log.
    pub(crate) fn dissolve(mut self, desk: &mut Desk<'_>) {
        self.publishes.abandon(desk);
        self.fenced.abandon(desk);
        self.abandon_handover(desk);
        self.give_up_trims(Time(u64::MAX), desk);
        for fetch in std::mem::take(&mut self.fetches).into_values() {
            let is_elsewhere = desk.bench.view.partitions.contains_key(&self.view.id);
            let gone = || Refused::NoTopic(self.view.topic.clone());
            desk.refuse(fetch.reply, if is_elsewhere { Refused::NotReady } else { gone() });
        }
        if !desk.bench.view.partitions.contains_key(&self.view.id) {
            self.abandon_archive(desk);
        }
        let ledger = &mut desk.bench.ledger;
        ledger.in_flight -= self.unsynced.iter().map(|(_, bytes)| bytes).sum::<usize>();
        ledger.cached -= self.replica.memory.bytes();
        ledger.uncommitted -= self.uncommitted_bytes;
        desk.effects.push(ShardEffect::Erase { partition: self.view.id });
    }

    /// The time of the oldest cached entry.
    pub(crate) fn has_cached_since(&self) -> Option<WallTime> {
        self.replica.memory.since()
    }

    pub(crate) fn cached_entries(&self) -> usize {
        self.replica.memory.len()
    }

    /// Evicts the oldest cached entry if it is committed. With `keep_pinned`, evicts nothing from a
    /// topic that is pinned to memory.
    pub(crate) fn evict(&mut self, spares: bool) -> Evicted {
        if spares && self.view.config.pinned == Some(Tier::Memory) {
            return Evicted::Stays;
        }
        self.replica.memory.evict(self.replica.commit())
    }

    pub(crate) fn status(&self) -> PartitionStatus {
        let state = &self.replica.state;
        PartitionStatus {
            partition: self.view.id,
            topic: self.view.topic.clone(),
            number: self.view.number,
            epoch: self.replica.epoch(),
            serving: self.replica.serving(),
            persisted: self.replica.persisted(),
            commit: self.replica.commit(),
            start: state.start,
            end: state.end,
            disk: Held {
                messages: state.end.0 - state.start_kept().0,
                bytes: self.replica.kept_bytes(),
                oldest: state.blocks.time_at(self.replica.first()),
                newest: state.blocks.newest(),
            },
            memory: self.replica.memory.held(state.blocks.newest()),
            archive: self.archive_status(),
            delayed: state.delayed.len() as u64,
            backlogs: self.deliveries.backlogs(state.end),
            window_ids: state.window.len() as u64,
            chain: state.chain,
            damaged: self.replica.damage().cloned(),
            followers: self.replication.followers(),
        }
    }

    pub(crate) fn digest(&self, hash: &mut Digest) {
        self.replica.digest(hash);
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        if self.fetches.len() > FETCHES_MAX {
            return Err(format!("{} waiting fetches, the limit is {FETCHES_MAX}", self.fetches.len()));
        }
        self.publishes.check()?;
        self.replication.check(&self.replica)?;
        self.deliveries.check()
    }
}
