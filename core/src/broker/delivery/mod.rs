//! The delivery state of a partition: leases, redelivery, delays, priorities and dead letters.
//!
//! The durable state is the cursor in the partition's log. The state here exists only on the
//! leader. After a crash, leased messages are redelivered and none is skipped. A planned handover
//! writes the state to the log first.

mod consumer;
mod cursor;
mod dead_letter;
mod delays;
mod handover;
mod key_order;
mod priorities;
mod pull;
mod ready;
mod settle;
mod subscriber;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::log::{Attempt, ControlRecord, Cursor, RangeSet};
pub use super::request::AckToken;
use super::status::Backlog;
use crate::cluster::subscription::Subscription;
use crate::ids::{Epoch, Offset, Priority, SubscriptionId};
use crate::small_limits::Limit;
use crate::time::{Time, WallTime};
use crate::zoo::is_planted;
pub(crate) use consumer::ConsumerId;
pub(crate) use dead_letter::DeadLetter;
use delays::DelayQueue;
pub use key_order::KEY_HELD_MAX;
use priorities::PriorityIndex;
pub(crate) use pull::{CompletedRead, PullOrigin, Reservation};
use subscriber::{Lapse, Lapses, LogIndex};
pub use subscriber::{NORMAL_RUN_MAX, READY_MAX, RETRIES_MAX, URGENT_RUN_MAX, WINDOW_MESSAGES_MAX};
pub(crate) use subscriber::{OffsetRange, RetryStep, Subscriber};

/// The time for which acknowledgements are batched before they are written as one entry.
pub(crate) const PROGRESS_DELAY: Duration = Duration::from_millis(50);
/// The maximum bytes in one delivery. The last message may exceed the limit.
pub const DELIVERY_BYTES_MAX: Limit<usize> = Limit::new(4 << 20, "delivery-bytes", &[1_000, 4_000]);
/// The maximum attempts, lease changes or acknowledged ranges in one control record.
const RECORD_ITEMS_MAX: Limit<usize> = Limit::new(1_000, "progress-items", &[1, 2]);

/// The time of an input, on the node's monotonic clock and in cluster time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InputTime {
    pub(crate) time: Time,
    pub(crate) cluster: WallTime,
}

/// All subscriptions of one partition, while this node leads it.
#[derive(Debug, Default)]
pub(crate) struct Deliveries {
    subscribers: BTreeMap<SubscriptionId, Subscriber>,
    leader_epoch: Epoch,
    /// The number of subscribers started so far, also in earlier leader epochs.
    started: u64,
    /// Subscriptions with an uncommitted cursor change.
    changing: BTreeSet<SubscriptionId>,
    /// Groups that wait for the leases of the partition's previous owner to end.
    draining: BTreeSet<SubscriptionId>,
    /// The first offset that is withheld from a subscription. It outlasts the subscriber.
    limits: BTreeMap<SubscriptionId, Offset>,
    /// The lapses of suspended subscribers, which the partition's next owner inherits.
    lapses: BTreeMap<SubscriptionId, Lapses>,
    /// The deadline of each lease.
    deadlines: BTreeSet<(Time, SubscriptionId, Offset)>,
    /// The time at which each waiting retry becomes ready.
    parked: BTreeSet<(WallTime, SubscriptionId, Offset)>,
    delays: DelayQueue,
    priorities: PriorityIndex,
    /// Acknowledgements that are not yet written.
    dirty: BTreeMap<SubscriptionId, RangeSet>,
    /// The time at which to write `dirty`.
    flush_at: Option<Time>,
    dead_letters: VecDeque<(SubscriptionId, Offset)>,
    /// The retry time of each dead letter that could not be stored.
    dead_letter_retries: BTreeSet<(Time, SubscriptionId, Offset)>,
    /// The times of the first and the last of the recent failures to store a dead letter.
    dead_letter_failures: Option<(Time, Time)>,
    /// Subscriptions whose availability may have changed since the last `refresh`.
    touched: BTreeSet<SubscriptionId>,
    /// Subscriptions that had a deliverable message at the last `refresh`, each with the id under
    /// which it is pulled.
    available: BTreeMap<SubscriptionId, SubscriptionId>,
    /// Subscriptions that are below their limit of unacknowledged messages and have nothing to
    /// deliver. A new message changes the availability of no other subscription.
    caught_up: BTreeSet<SubscriptionId>,
    /// Leases that changed and are not written yet; tracked only during a handover.
    changed_leases: Option<BTreeMap<SubscriptionId, BTreeSet<Offset>>>,
    /// Set when the node shuts down: nothing more is leased.
    is_paused: bool,
}

impl Deliveries {
    /// Starts serving a subscription from its committed cursor. An earlier leader may have
    /// delivered the messages below `inherited_end`. `log_time` is the last applied entry's time.
    pub(crate) fn serve(
        &mut self,
        subscription: &Arc<Subscription>,
        cursor: &Cursor,
        inherited_end: Option<Offset>,
        log_time: WallTime,
        now: InputTime,
    ) {
        let id = &subscription.id;
        if !self.subscribers.contains_key(id) && !self.changing.contains(id) {
            let mut subscriber =
                Subscriber::new(subscription.clone(), cursor.clone(), self.leader_epoch);
            if let Some(lapses) = self.lapses.remove(id) {
                if lapses.count() > 0 {
                    subscriber.on_predecessor_lost(now.cluster);
                }
                subscriber.inherit_lapses(lapses);
            }
            // The leases of an earlier leader or member may have ended with it.
            if inherited_end.is_some_and(|end| cursor.floor() < end)
                || cursor.ownership().assignment.owner.is_some()
            {
                subscriber.on_predecessor_lost(now.cluster);
            }
            self.started += 1;
            subscriber.serial = self.started;
            if subscriber.is_draining() {
                self.draining.insert(id.clone());
            }
            subscriber.set_limit(self.limits.get(id).copied());
            for (offset, next) in subscriber.resume(&self.priorities, log_time, now) {
                self.schedule(id, offset, next);
            }
            let deadlines = subscriber.deadlines().map(|(at, offset)| (at, id.clone(), offset));
            self.deadlines.extend(deadlines);
            self.subscribers.insert(id.clone(), subscriber);
        }
        if let (Some(subscriber), Some(end)) = (self.subscribers.get_mut(id), inherited_end) {
            subscriber.inherit(end);
        }
        self.touched.insert(id.clone());
    }

    /// Applies new delivery settings. Current leases and backoffs keep their deadlines.
    pub(crate) fn update(&mut self, subscription: &Arc<Subscription>) {
        if let Some(subscriber) = self.subscribers.get_mut(&subscription.id) {
            subscriber.update(subscription);
        }
    }

    /// Withholds the messages at or above `limit` from a subscription or group, whether or not it
    /// is served yet. The limit survives a rewind. It ends with the subscription or the leadership.
    pub(crate) fn set_limit(&mut self, id: &SubscriptionId, limit: Option<Offset>) {
        match limit {
            Some(limit) => self.limits.insert(id.clone(), limit),
            None => self.limits.remove(id),
        };
        if let Some(subscriber) = self.subscribers.get_mut(id) {
            subscriber.set_limit(limit);
            self.touched.insert(id.clone());
        }
    }

    /// Begins a leader epoch, and indexes the priorities of the messages committed before it.
    pub(crate) fn start(&mut self, leader_epoch: Epoch, ranked: &BTreeMap<Offset, Priority>) {
        self.leader_epoch = leader_epoch;
        ranked.iter().for_each(|(&offset, &priority)| self.priorities.insert(offset, priority));
    }

    /// Trims the priority index to the first offset in `ranked`, the priorities that the
    /// partition's state still holds.
    pub(crate) fn trim_priorities(&mut self, ranked: &BTreeMap<Offset, Priority>) {
        self.priorities.trim(ranked.keys().next().copied().unwrap_or(Offset(u64::MAX)));
    }

    /// Drops the state of a deleted subscription.
    pub(crate) fn remove_subscription(&mut self, id: &SubscriptionId) {
        self.remove_subscriber(id);
        self.limits.remove(id);
        self.lapses.remove(id);
        self.changing.remove(id);
    }

    fn remove_subscriber(&mut self, id: &SubscriptionId) {
        if let Some(subscriber) = self.subscribers.remove(id) {
            for (deadline, offset) in subscriber.deadlines() {
                self.deadlines.remove(&(deadline, id.clone(), offset));
            }
        }
        self.dirty.remove(id);
        self.draining.remove(id);
        self.touched.insert(id.clone());
    }

    pub(crate) fn served(&self, id: &SubscriptionId) -> Option<&Arc<Subscription>> {
        self.subscribers.get(id).map(Subscriber::subscription)
    }

    /// Drops all state on loss of leadership. `refresh` then reports no subscription as available.
    pub(crate) fn stop(&mut self) {
        let available = std::mem::take(&mut self.available);
        let touched = available.keys().cloned().collect();
        let started = self.started;
        *self = Self { touched, available, started, ..Self::default() };
    }

    fn schedule(&mut self, id: &SubscriptionId, offset: Offset, next: RetryStep) {
        match next {
            RetryStep::Ready => {}
            RetryStep::Wait(_) if is_planted("pauses-forgotten") => {}
            RetryStep::Wait(due) => {
                self.parked.insert((due, id.clone(), offset));
            }
            RetryStep::DeadLetter => self.dead_letters.push_back((id.clone(), offset)),
        }
    }

    pub(crate) fn on_message_committed(
        &mut self,
        offset: Offset,
        due: WallTime,
        priority: Priority,
        now: WallTime,
    ) {
        self.priorities.insert(offset, priority);
        if due > now {
            self.delays.insert(due, offset);
        } else {
            self.on_end_moved();
        }
    }

    /// Handles an advance of the offset up to which subscriptions may read.
    pub(crate) fn on_end_moved(&mut self) {
        if !self.caught_up.is_empty() {
            self.touched.extend(std::mem::take(&mut self.caught_up));
        }
    }

    /// Whether a limit keeps a subscription from receiving more messages.
    pub(crate) fn is_throttled(&mut self, id: &SubscriptionId, end: Offset) -> bool {
        let log = LogIndex { end, delayed: self.delays.offsets(), priorities: &self.priorities };
        self.subscribers.get_mut(id).is_some_and(|subscriber| subscriber.is_throttled(log))
    }

    pub(crate) fn has_leases(&self) -> bool {
        !self.deadlines.is_empty()
    }

    /// The subscriptions that have leases.
    pub(crate) fn lease_holders(&self) -> impl Iterator<Item = &SubscriptionId> {
        self.subscribers.iter().filter(|(_, one)| one.leases() > 0).map(|(id, _)| id)
    }

    /// Ends a lease without counting an attempt, and makes the message ready again.
    fn release(&mut self, id: &SubscriptionId, offset: Offset) {
        self.touched.insert(id.clone());
        if let Some(subscriber) = self.subscribers.get_mut(id)
            && let Some(deadline) = subscriber.release(offset)
        {
            self.deadlines.remove(&(deadline, id.clone(), offset));
        }
    }

    fn acknowledge(&mut self, id: &SubscriptionId, offset: Offset, now: Time) {
        let Some(subscriber) = self.subscribers.get_mut(id) else {
            return;
        };
        if let Some(deadline) = subscriber.acknowledge(offset) {
            self.deadlines.remove(&(deadline, id.clone(), offset));
        }
        self.dirty.entry(id.clone()).or_default().insert(offset, offset.next());
        self.flush_at.get_or_insert(now + PROGRESS_DELAY);
        self.touched.insert(id.clone());
    }

    fn retry(
        &mut self,
        id: &SubscriptionId,
        offset: Offset,
        backoff: Option<Duration>,
        rejected: bool,
        now: WallTime,
    ) -> Option<Attempt> {
        let subscriber = self.subscribers.get_mut(id)?;
        let (deadline, attempt) = subscriber.retry(offset, backoff, rejected, now)?;
        self.deadlines.remove(&(deadline, id.clone(), offset));
        self.revoke_after(id, offset);
        self.touched.insert(id.clone());
        Some(attempt)
    }

    /// Revokes a group's later leases of the key of a message that will be sent again.
    fn revoke_after(&mut self, id: &SubscriptionId, offset: Offset) {
        let Some(subscriber) = self.subscribers.get_mut(id) else { return };
        for (deadline, offset) in subscriber.revoke_after(offset) {
            self.deadlines.remove(&(deadline, id.clone(), offset));
            self.lease_changed(id, offset);
        }
    }

    /// Ends expired leases. Returns the attempts to commit before the messages are redelivered.
    pub(crate) fn expire(&mut self, now: InputTime) -> Vec<ControlRecord> {
        let mut attempts: BTreeMap<SubscriptionId, Vec<Attempt>> = BTreeMap::new();
        while let Some((deadline, id, offset)) = self.deadlines.first().cloned() {
            if deadline > now.time {
                break;
            }
            // A slow read must not cost a message one of its attempts.
            if let Some(subscriber) = self.subscribers.get_mut(&id)
                && let to = now.time + subscriber.ack_wait().max(PROGRESS_DELAY)
                && subscriber.extend_reserved(offset, to)
            {
                self.deadlines.pop_first();
                self.deadlines.insert((to, id, offset));
                continue;
            }
            let retried = self.expire_lease(&id, offset, Lapse::Expired, now.cluster);
            attempts.entry(id).or_default().extend(retried);
        }
        let records =
            attempts.into_iter().flat_map(|(id, attempts)| attempt_records(&id, &attempts));
        records.collect()
    }

    /// Ends a lease that was not settled. Returns the attempt to commit, if it counts (rule S10).
    fn expire_lease(
        &mut self,
        id: &SubscriptionId,
        offset: Offset,
        lapse: Lapse,
        now: WallTime,
    ) -> Option<Attempt> {
        let subscriber = self.subscribers.get_mut(id)?;
        if subscriber.excuse(offset, lapse) {
            subscriber.on_returned(now);
            self.take_back(id, offset);
            return None;
        }
        self.retry(id, offset, None, false, now)
    }

    /// Makes delayed messages, retries and failed dead letters ready once they are due.
    pub(crate) fn release_due(&mut self, now: InputTime) {
        while let Some(offset) = self.delays.pop(now.cluster) {
            let priority = self.priorities.priority_of(offset);
            for subscriber in self.subscribers.values_mut() {
                subscriber.on_due(offset, priority, &self.priorities);
            }
            self.touched.extend(std::mem::take(&mut self.caught_up));
        }
        while self.parked.first().is_some_and(|(due, ..)| *due <= now.cluster) {
            let (_, id, offset) = self.parked.pop_first().expect("the set is not empty");
            if let Some(subscriber) = self.subscribers.get_mut(&id) {
                subscriber.on_retry_due(offset, now.cluster);
            }
            self.touched.insert(id);
        }
        while self.dead_letter_retries.first().is_some_and(|(at, ..)| *at <= now.time) {
            let (_, id, offset) =
                self.dead_letter_retries.pop_first().expect("the set is not empty");
            self.dead_letters.push_back((id, offset));
        }
    }

    /// Returns the records for unwritten acknowledgements once `PROGRESS_DELAY` has passed.
    pub(crate) fn flush(&mut self, now: Time) -> Vec<ControlRecord> {
        if self.flush_at.is_none_or(|at| at > now) {
            return Vec::new();
        }
        self.flush_now()
    }

    /// Returns the records for all unwritten acknowledgements.
    pub(crate) fn flush_now(&mut self) -> Vec<ControlRecord> {
        self.flush_at = None;
        let mut records = Vec::new();
        for (subscription, ranges) in std::mem::take(&mut self.dirty) {
            let ranges: Vec<(Offset, Offset)> = ranges.iter().collect();
            for acked in ranges.chunks(RECORD_ITEMS_MAX.applied_to(ranges.len())) {
                let subscription = subscription.clone();
                let acked = acked.to_vec();
                records.push(ControlRecord::Progress { subscription, acked });
            }
        }
        records
    }

    /// Handles the commit of redelivery attempts: each message becomes ready, waits for its
    /// backoff, or is dead-lettered.
    pub(crate) fn on_attempts_committed(
        &mut self,
        id: &SubscriptionId,
        attempts: &[Attempt],
        now: WallTime,
    ) {
        let Some(subscriber) = self.subscribers.get_mut(id) else {
            return;
        };
        let next = |attempt: &Attempt| {
            Some((attempt.offset, subscriber.on_attempt_committed(attempt, now)?))
        };
        let next: Vec<(Offset, RetryStep)> = attempts.iter().filter_map(next).collect();
        next.into_iter().for_each(|(offset, next)| self.schedule(id, offset, next));
        self.touched.insert(id.clone());
    }

    /// Drops the state of the messages below `below`.
    pub(crate) fn trim(&mut self, below: Offset) {
        self.delays.trim(below);
        for (id, subscriber) in &mut self.subscribers {
            for (deadline, offset) in subscriber.trim(below) {
                self.deadlines.remove(&(deadline, id.clone(), offset));
            }
            self.touched.insert(id.clone());
        }
    }

    /// Drops the delivery state of messages that a trim removed from between the delayed messages
    /// that it preserved.
    pub(crate) fn discard(&mut self, removed: &RangeSet) {
        for (id, subscriber) in &mut self.subscribers {
            for (deadline, offset) in subscriber.discard(removed) {
                self.deadlines.remove(&(deadline, id.clone(), offset));
            }
            self.touched.insert(id.clone());
        }
    }

    /// The messages from `from` on that are not due yet, ascending.
    pub(crate) fn delayed_from(&self, from: Offset) -> impl Iterator<Item = Offset> {
        self.delays.offsets().range(from..).copied()
    }

    /// Notes that the messages below `end` have passed the retention time.
    pub(crate) fn on_expired(&mut self, end: Offset, since: WallTime) {
        for subscriber in self.subscribers.values_mut() {
            subscriber.on_expired(end, since);
        }
    }

    /// The first message in `range` that any subscription has leased or is retrying. A retry that
    /// was due by `since`, and that no consumer has taken, does not count.
    pub(crate) fn first_unfinished(
        &self,
        range: &Range<Offset>,
        since: WallTime,
        committed: &BTreeMap<SubscriptionId, Cursor>,
    ) -> Option<Offset> {
        let served = self.subscribers.values().filter_map(|one| one.first_unfinished(range, since));
        // A group has no subscriber while the partition passes to another member.
        let suspended = self.changing.iter().filter(|id| !self.subscribers.contains_key(*id));
        let floors = suspended.filter_map(|id| Some(committed.get(id)?.floor().max(range.start)));
        served.chain(floors).filter(|offset| range.contains(offset)).min()
    }

    /// Any spared message in `range` whose lease has a running timer.
    pub(crate) fn leased_in(&self, range: &Range<Offset>) -> Option<Offset> {
        let found = self.deadlines.iter().find(|(_, id, offset)| {
            range.contains(offset)
                && self.subscribers.get(id).is_some_and(|it| it.is_spared(*offset))
        });
        found.map(|(.., offset)| *offset)
    }

    /// The unacknowledged messages below `end`, and [`Subscriber::unfinished`], each summed over
    /// all subscriptions.
    pub(crate) fn unacked_and_unfinished(&self, end: Offset) -> (u64, usize) {
        let unacked = self.subscribers.values().map(|one| one.cursor().unacked_below(end)).sum();
        let unfinished = self.subscribers.values().map(Subscriber::unfinished).sum();
        (unacked, unfinished)
    }

    pub(crate) fn backlogs(&self, end: Offset) -> Vec<Backlog> {
        let backlog = |(id, subscriber): (&SubscriptionId, &Subscriber)| Backlog {
            subscription: id.clone(),
            pending: subscriber.cursor().unacked_below(end),
            in_flight: subscriber.leases() as u64,
        };
        self.subscribers.iter().map(backlog).collect()
    }

    /// Returns the subscriptions and group members whose availability changed since the last call,
    /// with the new value.
    pub(crate) fn refresh(&mut self, end: Offset) -> Vec<(SubscriptionId, bool)> {
        let log = LogIndex { end, delayed: self.delays.offsets(), priorities: &self.priorities };
        let mut changed = Vec::new();
        for id in std::mem::take(&mut self.touched) {
            let mut entry = if self.is_paused { None } else { self.subscribers.get_mut(&id) };
            let has_room = entry.as_mut().is_some_and(|one| one.free_slots() > 0);
            let has_message = entry.as_mut().is_some_and(|one| one.has_deliverable(log));
            if has_room && !has_message {
                self.caught_up.insert(id.clone());
            } else {
                self.caught_up.remove(&id);
            }
            let consumer =
                if has_message { entry.as_deref().map(Subscriber::consumer) } else { None };
            if consumer != self.available.get(&id) {
                let before = match consumer {
                    Some(consumer) => self.available.insert(id, consumer.clone()),
                    None => self.available.remove(&id),
                };
                changed.extend(before.map(|before| (before, false)));
                changed.extend(consumer.map(|consumer| (consumer.clone(), true)));
            }
        }
        changed
    }

    /// The cluster time at which the next delayed message or retry is due.
    pub(crate) fn next_due(&self) -> Option<WallTime> {
        let mut parked = self.parked.first().map(|(due, ..)| *due);
        if is_planted("retry-timer-fires-late") {
            parked = parked.map(|due| WallTime(due.0 + 2_000));
        }
        [parked, self.delays.next()].into_iter().flatten().min()
    }

    /// The next time to expire a lease, write acknowledgements or retry a dead letter.
    pub(crate) fn wakeup(&self, may_write: bool) -> Option<Time> {
        if !may_write {
            return None;
        }
        let deadline = self.deadlines.first().map(|&(at, ..)| at);
        let dead_letter = self.dead_letter_retries.first().map(|&(at, ..)| at);
        [deadline, self.flush_at, dead_letter].into_iter().flatten().min()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        let leases: usize = self.subscribers.values().map(Subscriber::leases).sum();
        if leases != self.deadlines.len() {
            return Err(format!("{leases} leases, but {} lease deadlines", self.deadlines.len()));
        }
        self.subscribers.values().try_for_each(Subscriber::check)
    }
}

/// Builds the control records for `attempts`.
pub(crate) fn attempt_records(id: &SubscriptionId, attempts: &[Attempt]) -> Vec<ControlRecord> {
    let record = |attempts: &[Attempt]| ControlRecord::Attempts {
        subscription: id.clone(),
        attempts: attempts.to_vec(),
    };
    attempts.chunks(RECORD_ITEMS_MAX.applied_to(attempts.len())).map(record).collect()
}
