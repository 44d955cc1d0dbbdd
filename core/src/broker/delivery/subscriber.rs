//! One subscription in one partition, as its leader serves it.

mod order;
mod resume;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(super) use order::LogIndex;
use order::Scans;

use super::ready::Ready;
use crate::broker::log::{Attempt, Cursor, Record, Runs};
use crate::cluster::subscription::Subscription;
use crate::ids::{Offset, Priority};
use crate::time::{Time, WallTime};
use crate::zoo::{Bug, planted};

/// How many messages of a partition a subscription holds unacknowledged at most. Retries that wait
/// for their delay do not count.
pub const WINDOW_MESSAGES_MAX: usize = 1_000;
/// How many bytes of them; one message more may pass it.
pub const WINDOW_BYTES_MAX: usize = 16 << 20;
/// The most retries of a subscription that wait in one partition. At this limit it receives no new
/// messages until one of them is due.
pub const RETRIES_MAX: usize = 1_000_000;
/// The most messages that are queued ahead of the backlog. Beyond it, a delayed message that comes
/// due is delivered when its turn in the log comes.
pub const READY_MAX: usize = 10_000;
/// How many urgent messages in a row pass the others at most.
pub const URGENT_RUN_MAX: u32 = 8;
/// How many messages in a row pass those that are less urgent than normal at most.
pub const NORMAL_RUN_MAX: u32 = 64;

/// Consecutive messages reserved for one delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) from: Offset,
    pub(crate) count: usize,
}

impl Run {
    pub(crate) fn offsets(self) -> impl Iterator<Item = Offset> {
        (self.from.0..self.from.0 + self.count as u64).map(Offset)
    }

    pub(crate) fn holds(self, offset: Offset) -> bool {
        (self.from.0..self.from.0 + self.count as u64).contains(&offset.0)
    }
}

/// A message that a member holds.
#[derive(Clone, Copy, Debug)]
struct Lease {
    deadline: Time,
    attempt: u32,
    priority: Priority,
    bytes: usize,
    /// False while the message is only reserved and still being read.
    is_sent: bool,
}

/// A message that is to be delivered again, later.
#[derive(Clone, Copy, Debug)]
struct Parked {
    attempt: u32,
    priority: Priority,
    due: WallTime,
    /// Whether the attempt is committed; before that it waits for it, not for its time.
    committed: bool,
    /// Whether its member wants it to be a dead letter.
    rejected: bool,
}

/// What is to become of a message that was parked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// It is ready.
    Ready,
    /// It waits until then.
    Wait(WallTime),
    /// It becomes a dead letter.
    Bury,
}

/// What is leased, ready, parked or buried, and what comes next in the log.
///
/// Invariants, checked by [`Subscriber::check`]: (1) no message is any of these that is
/// acknowledged; (2) no message is two of them at once; (3) the window's bound holds.
#[derive(Debug)]
pub(crate) struct Subscriber {
    subscription: Arc<Subscription>,
    /// The committed cursor and the acknowledgements since.
    cursor: Cursor,
    /// Whether undeliverable messages have a topic to go to.
    buries: bool,
    scans: Scans,
    /// The end of the log when this leader took the subscription over from an earlier one.
    inherited_end: Offset,
    /// The first message of a read-ahead. Nothing else is leased while it is being read, or that
    /// would overtake the surplus which the read-ahead returns.
    read_ahead: Option<Offset>,
    leases: BTreeMap<Offset, Lease>,
    leased_bytes: usize,
    ready: Ready,
    parked: BTreeMap<Offset, Parked>,
    /// The parked messages without a delay. They count towards the window.
    retrying: BTreeSet<Offset>,
    /// On their way to the dead letters, with whether their member rejected them.
    burying: BTreeMap<Offset, bool>,
}

impl Subscriber {
    pub(crate) fn new(subscription: Arc<Subscription>, cursor: Cursor, buries: bool) -> Self {
        Self {
            subscription,
            cursor,
            buries,
            scans: Scans::default(),
            inherited_end: Offset(0),
            read_ahead: None,
            leases: BTreeMap::new(),
            leased_bytes: 0,
            ready: Ready::default(),
            parked: BTreeMap::new(),
            burying: BTreeMap::new(),
            retrying: BTreeSet::new(),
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

    pub(crate) fn ack_wait(&self) -> Duration {
        self.subscription.delivery.ack_wait
    }

    pub(crate) fn leases(&self) -> usize {
        self.leases.len()
    }

    /// Whether something could be delivered.
    pub(super) fn has_some(&mut self, log: LogIndex<'_>) -> bool {
        self.room() > 0 && self.has_candidate(log)
    }

    /// Whether a limit keeps the subscription from receiving more messages.
    pub(super) fn is_throttled(&mut self, log: LogIndex<'_>) -> bool {
        self.has_too_many_retries() || self.room() == 0 && self.has_candidate(log)
    }

    /// Whether the window holds as many bytes as it may.
    pub(crate) fn is_full(&self) -> bool {
        self.leased_bytes >= WINDOW_BYTES_MAX && !planted(Bug::WindowWithoutBound)
    }

    /// How many more messages the window takes.
    pub(super) fn room(&self) -> usize {
        if self.is_full() || self.read_ahead.is_some_and(|first| self.is_reserved(first)) {
            return 0;
        }
        let held = self.leases.len() + self.retrying.len() + self.burying.len();
        WINDOW_MESSAGES_MAX.saturating_sub(held)
    }

    /// Whether the message is leased but has not been sent yet.
    pub(super) fn is_reserved(&self, offset: Offset) -> bool {
        self.leases.get(&offset).is_some_and(|lease| !lease.is_sent)
    }

    /// Marks the reservation that starts with this message as a read-ahead.
    pub(super) fn read_ahead(&mut self, first: Option<Offset>) {
        self.read_ahead = first;
    }

    /// Whether a message is leased, ready, parked or buried.
    fn holds(&self, offset: Offset) -> bool {
        self.leases.contains_key(&offset)
            || self.ready.contains(offset)
            || self.parked.contains_key(&offset)
            || self.burying.contains_key(&offset)
    }

    /// Leases the next messages, as runs in the order of delivery.
    pub(super) fn take(&mut self, log: LogIndex<'_>, count_max: usize, now: Time) -> Vec<Run> {
        let deadline = now + self.ack_wait();
        let mut runs: Vec<Run> = Vec::new();
        for _ in 0..count_max.min(self.room()) {
            let Some((offset, priority)) = self.choose(log) else { break };
            let ready = self.ready.remove(offset);
            let attempt = ready.map_or_else(|| self.cursor.attempts(offset), |(_, number)| number);
            let lease = Lease { deadline, attempt, priority, bytes: 0, is_sent: false };
            self.leases.insert(offset, lease);
            match runs.last_mut() {
                Some(run) if run.from.0 + run.count as u64 == offset.0 => run.count += 1,
                Some(_) | None => runs.push(Run { from: offset, count: 1 }),
            }
        }
        runs
    }

    /// Whether a message that was read is wanted.
    pub(crate) fn wants(&self, record: &Record) -> bool {
        use crate::broker::log::Body;
        let filter = &self.subscription.delivery.filter;
        if filter.is_open() {
            return true;
        }
        match record.body() {
            Ok(Body::Message(draft)) => {
                let headers = match planted(Bug::HeadersUnread) {
                    true => &[][..],
                    false => &draft.envelope.headers,
                };
                filter.passes(draft.envelope.key.as_deref(), headers)
            }
            // What does not read is for the reader to say.
            Ok(Body::Note(_)) | Err(_) => true,
        }
    }

    /// A leased message is handed out; gives its attempt, or nothing if the lease is gone.
    pub(crate) fn delivered(&mut self, offset: Offset, bytes: usize) -> Option<u32> {
        let lease = self.leases.get_mut(&offset)?;
        lease.is_sent = true;
        self.leased_bytes += bytes;
        self.leased_bytes -= std::mem::replace(&mut lease.bytes, bytes);
        Some(lease.attempt)
    }

    /// A leased message could not be handed out: it is ready, at the same attempt.
    pub(crate) fn release(&mut self, offset: Offset) -> Option<Time> {
        let lease = self.end_lease(offset)?;
        self.ready.insert(offset, lease.priority, lease.attempt);
        Some(lease.deadline)
    }

    /// Acknowledges; gives the deadline of the lease that this ends.
    pub(crate) fn acknowledge(&mut self, offset: Offset) -> Option<Time> {
        self.cursor.acknowledge(offset);
        self.ready.remove(offset);
        self.unpark(offset);
        self.burying.remove(&offset);
        self.end_lease(offset).map(|lease| lease.deadline)
    }

    /// Moves a lease's deadline; gives the former one, or nothing when there is no such lease.
    pub(crate) fn extend(&mut self, offset: Offset, attempt: u32, to: Time) -> Option<Time> {
        let lease = self
            .leases
            .get_mut(&offset)
            .filter(|lease| lease.is_sent && lease.attempt == attempt)?;
        Some(std::mem::replace(&mut lease.deadline, to))
    }

    /// Moves the deadline of a message that is still being read; `false` for any other.
    pub(super) fn extend_reserved(&mut self, offset: Offset, to: Time) -> bool {
        let lease = self.leases.get_mut(&offset).filter(|lease| !lease.is_sent);
        lease.map(|lease| lease.deadline = to).is_some()
    }

    /// Whether this delivery of the message is leased.
    pub(crate) fn is_leased(&self, offset: Offset, attempt: u32) -> bool {
        self.leases.get(&offset).is_some_and(|lease| lease.is_sent && lease.attempt == attempt)
    }

    /// The lease is over: gives its deadline, and the attempt that is to be committed next.
    /// Without a pause of its own, the message waits for the subscription's.
    pub(crate) fn retry(
        &mut self,
        offset: Offset,
        pause: Option<Duration>,
        rejected: bool,
        now: WallTime,
    ) -> Option<(Time, Attempt)> {
        let lease = self.end_lease(offset)?;
        let delivery = &self.subscription.delivery;
        let rejected = rejected && self.buries;
        let number = lease.attempt.saturating_add(u32::from(!planted(Bug::AttemptsNotCounted)));
        let pause = pause.unwrap_or_else(|| delivery.pause(number));
        let after = WallTime(now.0.saturating_add(pause.as_millis() as u64));
        let due = if pause.is_zero() { WallTime(0) } else { after };
        let (attempt, priority) = (number, lease.priority);
        let parked = Parked { attempt, priority, due, committed: false, rejected };
        self.parked.insert(offset, parked);
        if pause.is_zero() {
            self.retrying.insert(offset);
        }
        Some((lease.deadline, Attempt { offset, number, due }))
    }

    /// Whether a message that is to be delivered for the `number`th time is a dead letter.
    fn is_dead(&self, number: u32) -> bool {
        self.buries && number > self.subscription.delivery.max_deliver
    }

    /// An attempt was committed: what is to become of the message, unless it is done meanwhile.
    pub(crate) fn committed(&mut self, attempt: &Attempt, now: WallTime) -> Option<Next> {
        let &Attempt { offset, number, due } = attempt;
        let parked = self.parked.get_mut(&offset).filter(|parked| parked.attempt == number)?;
        parked.committed = true;
        self.cursor.attempt(attempt);
        let rejected = parked.rejected;
        if rejected || self.is_dead(number) {
            self.unpark(offset);
            self.burying.insert(offset, rejected);
            return Some(Next::Bury);
        }
        if due > now {
            return Some(Next::Wait(due));
        }
        self.matured(offset, now);
        Some(Next::Ready)
    }

    fn unpark(&mut self, offset: Offset) {
        self.parked.remove(&offset);
        self.retrying.remove(&offset);
    }

    /// A parked message's time has come.
    pub(crate) fn matured(&mut self, offset: Offset, now: WallTime) {
        if let Some(parked) = self.parked.get(&offset).copied()
            && parked.committed
            && parked.due <= now
        {
            self.unpark(offset);
            self.ready.insert(offset, parked.priority, parked.attempt);
        }
    }

    /// Whether a message is on its way to the dead letters; and whether its member rejected it.
    pub(crate) fn is_burying(&self, offset: Offset) -> Option<bool> {
        self.burying.get(&offset).copied()
    }

    /// Messages below `below` are gone; gives the deadlines of the leases that this ends.
    pub(crate) fn trim(&mut self, below: Offset) -> Vec<(Time, Offset)> {
        self.cursor.cover(Offset(0), below);
        self.retrying = self.retrying.split_off(&below);
        self.ready.trim(below);
        self.parked = self.parked.split_off(&below);
        self.burying = self.burying.split_off(&below);
        let gone: Vec<Offset> = self.leases.range(..below).map(|(&offset, _)| offset).collect();
        let end = |offset| self.end_lease(offset).map(|lease| (lease.deadline, offset));
        gone.into_iter().filter_map(end).collect()
    }

    /// Treats removed messages as acknowledged; returns the deadlines of the leases that this ends.
    pub(crate) fn discard(&mut self, removed: &Runs) -> Vec<(Time, Offset)> {
        removed.iter().for_each(|(first, end)| self.cursor.cover(first, end));
        let held = self.leases.keys().chain(self.parked.keys()).chain(self.burying.keys());
        let held = held.copied().chain(self.ready.offsets());
        let gone: Vec<Offset> = held.filter(|offset| removed.at(*offset).is_some()).collect();
        gone.into_iter().filter_map(|offset| Some((self.acknowledge(offset)?, offset))).collect()
    }

    fn end_lease(&mut self, offset: Offset) -> Option<Lease> {
        let lease = self.leases.remove(&offset)?;
        self.leased_bytes -= lease.bytes;
        Some(lease)
    }

    /// The deadlines of all leases.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = (Time, Offset)> {
        self.leases.iter().map(|(&offset, lease)| (lease.deadline, offset))
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        if self.leases.len() > WINDOW_MESSAGES_MAX {
            return Err(format!(
                "{} leases, the bound is {WINDOW_MESSAGES_MAX}",
                self.leases.len()
            ));
        }
        let longest = self.leases.values().map(|lease| lease.bytes).max().unwrap_or(0);
        if self.leased_bytes - longest >= WINDOW_BYTES_MAX && longest > 0 {
            let bytes = self.leased_bytes;
            return Err(format!("{bytes} bytes leased, the bound is {WINDOW_BYTES_MAX}"));
        }
        let aside = self.parked.keys().chain(self.burying.keys()).copied();
        let held = self.leases.keys().copied().chain(self.ready.offsets()).chain(aside);
        let mut held: Vec<Offset> = held.collect();
        if let Some(offset) = held.iter().find(|offset| self.cursor.contains(**offset)) {
            return Err(format!("message {offset} is acknowledged and held"));
        }
        held.sort_unstable();
        if let Some(pair) = held.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(format!("message {} is held twice", pair[0]));
        }
        self.cursor.check()
    }
}
