//! The leader's delivery state for one subscription in one partition.

mod member;
mod order;
mod prefetch;
mod resume;
mod retries;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(super) use order::LogIndex;
use order::Scans;
pub(super) use prefetch::{Lapse, Lapses};

use super::PullOrigin;
use super::key_order::{KeyHash, KeyOrder};
use super::ready::ReadyQueue;
use crate::broker::log::{Attempt, Cursor, RangeSet, Record};
use crate::broker::request::{AckToken, StreamId, TokenStamp};
use crate::cluster::subscription::Subscription;
use crate::ids::{Epoch, Offset, Priority, SubscriptionId};
use crate::small_limits::Limit;
use crate::time::{Time, WallTime};
use crate::zoo::is_planted;

/// The maximum unacknowledged messages of a subscription in one partition. Retries that wait out a
/// delay do not count.
pub const WINDOW_MESSAGES_MAX: Limit<usize> = Limit::new(1_000, "window-messages", &[8, 32]);
/// The maximum unacknowledged bytes of a subscription in one partition. The last message may exceed
/// the limit.
const WINDOW_BYTES_MAX: usize = 16 << 20;
/// The maximum waiting retries of a subscription in one partition. At this limit the subscription
/// receives no new messages until a retry is due.
pub const RETRIES_MAX: Limit<usize> = Limit::new(1_000_000, "waiting-retries", &[2, 8]);
/// The maximum messages queued ahead of the backlog. Beyond it, a delayed message that becomes due
/// is delivered in log order.
pub const READY_MAX: Limit<usize> = Limit::new(10_000, "ready-messages", &[1, 3]);
/// The maximum consecutive high-priority messages that overtake other messages.
pub const URGENT_RUN_MAX: u32 = 8;
/// The maximum consecutive messages that overtake low-priority messages.
pub const NORMAL_RUN_MAX: Limit<u32> = Limit::new(64, "normal-run", &[1, 4]);
/// The limit of a subscription that may receive every message.
const NO_LIMIT: Offset = Offset(u64::MAX);

/// Consecutive messages reserved for one delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OffsetRange {
    pub(crate) from: Offset,
    pub(crate) count: usize,
}

impl OffsetRange {
    pub(crate) fn offsets(self) -> impl Iterator<Item = Offset> {
        (self.from.0..self.from.0 + self.count as u64).map(Offset)
    }

    pub(crate) fn contains(self, offset: Offset) -> bool {
        (self.from.0..self.from.0 + self.count as u64).contains(&offset.0)
    }
}

/// The lease of a message that is reserved for a consumer or was sent to one.
#[derive(Clone, Copy, Debug)]
struct Lease {
    deadline: Time,
    attempt: u32,
    priority: Priority,
    bytes: usize,
    /// False while the message is only reserved and still being read.
    is_sent: bool,
    /// Whether the message may wait in the consumer's buffer.
    is_prefetched: bool,
    is_suspect: bool,
    stream: Option<StreamId>,
    /// The key of a retry or suspect, outside a group.
    key: Option<KeyHash>,
}

impl Lease {
    /// Creates the lease of a message that an ordinary pull has delivered.
    fn sent(deadline: Time, attempt: u32, priority: Priority) -> Self {
        Self {
            deadline,
            attempt,
            priority,
            bytes: 0,
            is_sent: true,
            is_prefetched: false,
            is_suspect: false,
            stream: None,
            key: None,
        }
    }
}

/// A message that waits for redelivery.
#[derive(Clone, Copy, Debug)]
struct ParkedRetry {
    attempt: u32,
    priority: Priority,
    due: WallTime,
    /// Whether the attempt is committed. Until then the message stays parked, even if it is due.
    committed: bool,
    /// Whether the consumer asked to dead-letter the message.
    rejected: bool,
}

/// The next step for a parked message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryStep {
    /// The message can be redelivered now.
    Ready,
    /// The message waits until this time.
    Wait(WallTime),
    /// The message is dead-lettered.
    DeadLetter,
}

/// The leased, ready, parked, held and dead-lettering messages of a subscription, and its log
/// position.
///
/// Invariants, checked by [`Subscriber::check`]: (1) no acknowledged message is in any of these
/// states; (2) no message is in two of them; (3) the window limits hold.
#[derive(Debug)]
pub(crate) struct Subscriber {
    subscription: Arc<Subscription>,
    /// The id of the member that owns the partition, or else of the subscription.
    consumer: SubscriptionId,
    /// The number of this subscriber among all that the partition has had on this node.
    pub(super) serial: u64,
    /// The stamp of the tokens that this subscriber issues.
    pub(super) stamp: TokenStamp,
    /// The key order; only while a group member owns the partition.
    keys: Option<Box<KeyOrder>>,
    /// The committed cursor, plus the acknowledgements that are not yet committed.
    cursor: Cursor,
    lapses: Lapses,
    /// Pairs of a leased message and a parked suspect of its key, which waits for the lease to end.
    deferred: BTreeSet<(Offset, Offset)>,
    scans: Scans,
    /// No message at or above this offset is delivered.
    limit: Offset,
    /// The end of the log when this leader took the subscription over from an earlier one.
    inherited_end: Offset,
    /// The first message of a read-ahead. Nothing else is leased during that read, because it would
    /// overtake the surplus messages that the read-ahead releases.
    read_ahead: Option<Offset>,
    leases: BTreeMap<Offset, Lease>,
    leased_bytes: usize,
    ready: ReadyQueue,
    parked: BTreeMap<Offset, ParkedRetry>,
    /// The parked messages without a delay. They count towards the window.
    retrying: BTreeSet<Offset>,
    /// The latest time at which an attempt may have failed. It stands in for the due time of the
    /// retries without a delay, which record none.
    retried_at: WallTime,
    /// The latest time at which a lease may have ended without counting an attempt.
    returned_at: WallTime,
    /// The time at which this subscriber replaced one whose leases it does not know.
    replaced_at: WallTime,
    /// The messages below this offset have passed the retention time.
    expired_below: Offset,
    /// Those of them whose delivery had begun by then, until they are acknowledged.
    spared: BTreeSet<Offset>,
    /// Messages that are being dead-lettered, with whether a consumer rejected each.
    dead_lettering: BTreeMap<Offset, bool>,
}

impl Subscriber {
    pub(crate) fn new(
        subscription: Arc<Subscription>,
        cursor: Cursor,
        leader_epoch: Epoch,
    ) -> Self {
        let id = &subscription.id;
        let owner = cursor.ownership().assignment.owner;
        Self {
            consumer: owner.map_or_else(|| id.clone(), |owner| id.member(owner)),
            serial: 0,
            stamp: TokenStamp::new(cursor.ownership().epoch, owner.map(|_| leader_epoch)),
            keys: owner.map(|_| Box::default()),
            subscription,
            lapses: Lapses::new(&cursor),
            deferred: BTreeSet::new(),
            cursor,
            scans: Scans::default(),
            limit: NO_LIMIT,
            inherited_end: Offset(0),
            read_ahead: None,
            leases: BTreeMap::new(),
            leased_bytes: 0,
            ready: ReadyQueue::default(),
            parked: BTreeMap::new(),
            dead_lettering: BTreeMap::new(),
            retrying: BTreeSet::new(),
            retried_at: WallTime(0),
            returned_at: WallTime(0),
            replaced_at: WallTime(0),
            expired_below: Offset(0),
            spared: BTreeSet::new(),
        }
    }

    pub(crate) fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    pub(crate) fn subscription(&self) -> &Arc<Subscription> {
        &self.subscription
    }

    pub(crate) fn update(&mut self, subscription: &Arc<Subscription>) {
        if self.subscription.created == subscription.created {
            self.subscription = subscription.clone();
        }
    }

    pub(super) fn set_limit(&mut self, limit: Option<Offset>) {
        self.limit = limit.unwrap_or(NO_LIMIT);
    }

    /// The first offset that may not be delivered. A lease of an earlier leader withholds all
    /// later messages of a group, because its key is unknown.
    pub(super) fn limit(&self) -> Offset {
        let inherited = self.keys.as_ref().and_then(|keys| keys.inherited.first());
        inherited.map_or(self.limit, |first| self.limit.min(*first))
    }

    pub(crate) fn ack_wait(&self) -> Duration {
        self.subscription.delivery.ack_wait
    }

    pub(crate) fn leases(&self) -> usize {
        self.leases.len()
    }

    /// Whether a message can be delivered now.
    pub(super) fn has_deliverable(&mut self, log: LogIndex<'_>) -> bool {
        self.free_slots() > 0 && self.has_candidate(log)
    }

    /// Whether a limit keeps the subscription from receiving more messages.
    pub(super) fn is_throttled(&mut self, log: LogIndex<'_>) -> bool {
        self.has_too_many_waiting() || self.free_slots() == 0 && self.has_candidate(log)
    }

    /// Whether the subscription's unacknowledged bytes have reached `WINDOW_BYTES_MAX`.
    pub(crate) fn is_full(&self) -> bool {
        self.leased_bytes >= WINDOW_BYTES_MAX && !is_planted("window-without-bound")
    }

    /// The number of further messages that may be leased now.
    pub(super) fn free_slots(&self) -> usize {
        let is_reading = self.read_ahead.is_some_and(|first| self.is_reserved(first))
            || self.keys.as_ref().is_some_and(|keys| keys.is_reading());
        if self.is_full() || is_reading || self.is_draining() {
            return 0;
        }
        let tracked = self.leases.len() + self.retrying.len() + self.dead_lettering.len();
        WINDOW_MESSAGES_MAX.applied_to(tracked).saturating_sub(tracked)
    }

    /// Whether the message is leased but has not been sent yet.
    pub(super) fn is_reserved(&self, offset: Offset) -> bool {
        self.leases.get(&offset).is_some_and(|lease| !lease.is_sent)
    }

    /// Marks the reservation that starts with this message as a read-ahead.
    pub(super) fn read_ahead(&mut self, first: Option<Offset>) {
        self.read_ahead = first;
    }

    /// Whether a message is leased, ready, parked, held or being dead-lettered.
    fn is_tracked(&self, offset: Offset) -> bool {
        self.leases.contains_key(&offset)
            || self.ready.contains(offset)
            || self.parked.contains_key(&offset)
            || self.dead_lettering.contains_key(&offset)
            || self.keys.as_ref().is_some_and(|keys| keys.is_held(offset))
    }

    /// Leases the next messages, and returns them as ranges in delivery order.
    pub(super) fn reserve(
        &mut self,
        log: LogIndex<'_>,
        count_max: usize,
        origin: PullOrigin,
        now: Time,
    ) -> Vec<OffsetRange> {
        let deadline = now + self.ack_wait();
        let mut ranges: Vec<OffsetRange> = Vec::new();
        let mut left = count_max.min(self.free_slots());
        if left == 0 {
            return ranges;
        }
        self.begin_pull(origin.received);
        while left > 0 {
            let Some((offset, priority)) = self.choose(log) else { break };
            let is_suspect = self.lapses.is_suspect(offset);
            // Alone in its response, a suspect goes straight to a handler (rule S10).
            let alone = if is_suspect { origin.prefetch } else { None };
            if alone.is_some_and(|pull| pull.is_filling || !ranges.is_empty()) {
                break;
            }
            let ready = self.ready.remove(offset);
            if !self.may_reserve(offset, priority) {
                continue;
            }
            left = if alone.is_some() { 0 } else { left - 1 };
            let attempt = ready.map_or_else(|| self.cursor.attempts(offset), |(_, number)| number);
            let lease = Lease {
                is_sent: false,
                is_prefetched: origin.prefetch.is_some(),
                is_suspect,
                stream: origin.prefetch.and_then(|pull| pull.stream),
                ..Lease::sent(deadline, attempt, priority)
            };
            self.leases.insert(offset, lease);
            match ranges.last_mut() {
                Some(range) if range.from.0 + range.count as u64 == offset.0 => range.count += 1,
                Some(_) | None => ranges.push(OffsetRange { from: offset, count: 1 }),
            }
        }
        if ranges.is_empty() {
            self.end_pull(None);
        }
        ranges
    }

    /// Whether a message passes the subscription's filter.
    pub(crate) fn passes_filter(&self, record: &Record) -> bool {
        let filter = &self.subscription.delivery.filter;
        if filter.is_open() {
            return true;
        }
        match record.message() {
            Ok(Some(message)) => {
                let headers = if is_planted("headers-unread") { &[][..] } else { &message.headers };
                filter.passes(message.key.as_deref(), headers)
            }
            // Let an undecodable record through, so that the reader reports the error.
            Ok(None) | Err(_) => true,
        }
    }

    /// Marks a leased message as sent. Returns its attempt number and whether it is a suspect, or
    /// `None` if the lease has ended.
    pub(crate) fn mark_sent(&mut self, offset: Offset, bytes: usize) -> Option<(u32, bool)> {
        let lease = self.leases.get_mut(&offset)?;
        lease.is_sent = true;
        self.leased_bytes += bytes;
        self.leased_bytes -= std::mem::replace(&mut lease.bytes, bytes);
        Some((lease.attempt, lease.is_suspect))
    }

    /// Ends a lease and makes the message ready with the same attempt number. Returns the deadline
    /// of the lease.
    pub(crate) fn release(&mut self, offset: Offset) -> Option<Time> {
        let lease = self.end_lease(offset)?;
        if !self.disinherit(offset) {
            self.ready.insert(offset, lease.priority, lease.attempt);
        }
        Some(lease.deadline)
    }

    /// Acknowledges a message. Returns the deadline of its lease, if it had one.
    pub(crate) fn acknowledge(&mut self, offset: Offset) -> Option<Time> {
        self.cursor.acknowledge(offset);
        self.lapses.forget(offset..offset.next());
        self.forget_key(offset);
        self.ready.remove(offset);
        self.unpark(offset);
        self.dead_lettering.remove(&offset);
        self.end_lease(offset).map(|lease| lease.deadline)
    }

    /// Moves the deadline of a lease. Returns the old deadline, or `None` if there is no such
    /// lease or the partition drains.
    pub(crate) fn extend(&mut self, token: AckToken, to: Time) -> Option<Time> {
        if !self.is_leased(token) || self.is_draining() {
            return None;
        }
        let lease = self.leases.get_mut(&token.offset)?;
        Some(std::mem::replace(&mut lease.deadline, to))
    }

    /// Moves the lease deadline of a message that is reserved and still being read. Returns `false`
    /// if the message has been sent or has no lease.
    pub(super) fn extend_reserved(&mut self, offset: Offset, to: Time) -> bool {
        let lease = self.leases.get_mut(&offset).filter(|lease| !lease.is_sent);
        let Some(lease) = lease else { return false };
        lease.deadline = to;
        true
    }

    /// Whether the message is currently leased under this token.
    pub(crate) fn is_leased(&self, token: AckToken) -> bool {
        let lease = self.leases.get(&token.offset);
        lease.is_some_and(|lease| {
            lease.is_sent
                && token.is_attempt(lease.attempt)
                && token.is_suspect() == lease.is_suspect
        })
    }

    /// Ends a lease and parks the message. Returns the lease's deadline and the next attempt, which
    /// must be committed. If `backoff` is `None`, the subscription's backoff applies.
    pub(crate) fn retry(
        &mut self,
        offset: Offset,
        backoff: Option<Duration>,
        rejected: bool,
        now: WallTime,
    ) -> Option<(Time, Attempt)> {
        let lease = self.end_lease(offset)?;
        let delivery = &self.subscription.delivery;
        let number = lease.attempt.saturating_add(u32::from(!is_planted("attempts-not-counted")));
        let backoff = backoff.unwrap_or_else(|| delivery.pause(number));
        let after = WallTime(now.0.saturating_add(backoff.as_millis() as u64));
        let due = if backoff.is_zero() { WallTime(0) } else { after };
        let parked = ParkedRetry {
            attempt: number,
            priority: lease.priority,
            due,
            committed: false,
            rejected,
        };
        self.parked.insert(offset, parked);
        self.retried_at = now;
        if backoff.is_zero() {
            self.retrying.insert(offset);
        }
        Some((lease.deadline, Attempt { offset, number, due }))
    }

    /// Whether attempt `number` exceeds `max_deliver`, so that the message is dead-lettered
    /// instead.
    fn exceeds_max_deliver(&self, number: u32) -> bool {
        number > self.subscription.delivery.max_deliver
    }

    /// Returns the next step for a message whose attempt has been committed, or `None` if the
    /// message is no longer parked for that attempt.
    pub(crate) fn on_attempt_committed(
        &mut self,
        attempt: &Attempt,
        now: WallTime,
    ) -> Option<RetryStep> {
        let &Attempt { offset, number, due } = attempt;
        let parked = self.parked.get_mut(&offset).filter(|parked| parked.attempt == number)?;
        parked.committed = true;
        self.cursor.record_attempt(attempt);
        let rejected = parked.rejected;
        if self.disinherit(offset) {
            self.unpark(offset);
            self.defer_rejection(offset, rejected);
            return None;
        }
        if rejected || self.exceeds_max_deliver(number) {
            self.unpark(offset);
            self.dead_lettering.insert(offset, rejected);
            return Some(RetryStep::DeadLetter);
        }
        if due > now {
            return Some(RetryStep::Wait(due));
        }
        self.on_retry_due(offset, now);
        Some(RetryStep::Ready)
    }

    /// Ends a lease without counting an attempt, and parks the message until `due`. Returns the
    /// deadline of the lease.
    pub(super) fn park_until(&mut self, offset: Offset, due: WallTime) -> Option<Time> {
        let Lease { deadline, attempt, priority, .. } = self.end_lease(offset)?;
        let parked = ParkedRetry { attempt, priority, due, committed: true, rejected: false };
        self.parked.insert(offset, parked);
        Some(deadline)
    }

    fn unpark(&mut self, offset: Offset) {
        self.parked.remove(&offset);
        self.retrying.remove(&offset);
    }

    /// Makes a parked message ready, if its attempt is committed and due.
    pub(crate) fn on_retry_due(&mut self, offset: Offset, now: WallTime) {
        if let Some(parked) = self.parked.get(&offset).copied()
            && parked.committed
            && parked.due <= now
        {
            self.unpark(offset);
            self.ready.insert(offset, parked.priority, parked.attempt);
        }
    }

    /// Whether a consumer rejected the message; `None` if it is not being dead-lettered.
    pub(crate) fn dead_letter_state(&self, offset: Offset) -> Option<bool> {
        self.dead_lettering.get(&offset).copied()
    }

    /// Drops the messages below `below`. Returns the deadlines of the leases that this ends.
    pub(crate) fn trim(&mut self, below: Offset) -> Vec<(Time, Offset)> {
        self.cursor.acknowledge_range(Offset(0), below);
        self.lapses.forget(Offset(0)..below);
        self.forget_keys(Offset(0)..below);
        self.retrying = self.retrying.split_off(&below);
        self.ready.trim(below);
        self.parked = self.parked.split_off(&below);
        self.dead_lettering = self.dead_lettering.split_off(&below);
        let dropped: Vec<Offset> = self.leases.range(..below).map(|(&offset, _)| offset).collect();
        let end = |offset| self.end_lease(offset).map(|lease| (lease.deadline, offset));
        dropped.into_iter().filter_map(end).collect()
    }

    /// Treats removed messages as acknowledged; returns the deadlines of the leases that this ends.
    pub(crate) fn discard(&mut self, removed: &RangeSet) -> Vec<(Time, Offset)> {
        removed.iter().for_each(|(first, end)| self.cursor.acknowledge_range(first, end));
        removed.iter().for_each(|(first, end)| self.forget_keys(first..end));
        removed.iter().for_each(|(first, end)| self.lapses.forget(first..end));
        let tracked =
            self.leases.keys().chain(self.parked.keys()).chain(self.dead_lettering.keys());
        let tracked = tracked.copied().chain(self.ready.offsets());
        let dropped: Vec<Offset> = tracked.filter(|offset| removed.at(*offset).is_some()).collect();
        dropped.into_iter().filter_map(|offset| Some((self.acknowledge(offset)?, offset))).collect()
    }

    fn end_lease(&mut self, offset: Offset) -> Option<Lease> {
        let lease = self.leases.remove(&offset)?;
        self.leased_bytes -= lease.bytes;
        self.resume_deferred(offset);
        Some(lease)
    }

    /// The deadlines of all leases.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = (Time, Offset)> {
        self.leases.iter().map(|(&offset, lease)| (lease.deadline, offset))
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        if self.leases.len() > WINDOW_MESSAGES_MAX.normal() {
            return Err(format!(
                "{} leases, the limit is {WINDOW_MESSAGES_MAX}",
                self.leases.len()
            ));
        }
        let longest = self.leases.values().map(|lease| lease.bytes).max().unwrap_or(0);
        if self.leased_bytes - longest >= WINDOW_BYTES_MAX && longest > 0 {
            let bytes = self.leased_bytes;
            return Err(format!("{bytes} bytes leased, the limit is {WINDOW_BYTES_MAX}"));
        }
        let waiting = self.parked.keys().chain(self.dead_lettering.keys()).copied();
        let tracked = self.leases.keys().copied().chain(self.ready.offsets()).chain(waiting);
        let mut tracked: Vec<Offset> = tracked.collect();
        if let Some(keys) = &self.keys {
            keys.check()?;
            tracked.extend(keys.held());
        }
        if let Some(offset) = tracked.iter().find(|offset| self.cursor.contains(**offset)) {
            return Err(format!("message {offset} is acknowledged but still tracked for delivery"));
        }
        tracked.sort_unstable();
        if let Some(pair) = tracked.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(format!("message {} is in two delivery states at once", pair[0]));
        }
        self.cursor.check()
    }
}
