//! The bookkeeping of a consumer: its buffer, leases and settlements. It does no I/O.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::builder::Settings;
use super::session::{DeliverySettings, Joined, Session};
use super::window::Window;
use crate::error::Error;
use crate::message::ReceivedMessage;

/// The node's limit for the tokens of one ack, nack or extend.
pub(super) const TOKENS_MAX: usize = 10_000;
/// The number of consecutive handler failures from which each one pauses the handlers.
const PAUSE_FAILURES: u32 = 10;
const RETRY_DELAY_FACTOR: u32 = 4;
/// The time after which a busy consumer gives its prefetched messages back to the subscription.
const BUFFER_WAIT_MAX: Duration = Duration::from_millis(250);

/// The progress of a close.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Open,
    /// No message is handed out, but those that were can still be settled.
    Closing,
    Closed,
}

/// The kind of call that takes a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Taker {
    Receiver,
    /// Skips the keys that are in other handlers.
    Handler,
}

/// The parameters of a pull.
pub(super) struct Pull {
    pub(super) count: usize,
    /// Whether its messages may wait behind others, so that a crash is not their fault.
    pub(super) is_prefetch: bool,
    /// The number of settlements that must be sent first.
    pub(super) after: u64,
}

/// A kind of settlement. Consecutive settlements of one kind share a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Ack,
    /// Without a delay, the subscription's backoff applies.
    Nack(Option<Duration>),
    DeadLetter,
    /// Returns a message for immediate redelivery, without counting an attempt.
    Release,
}

/// The identity of one delivery.
pub(super) struct Ticket {
    number: u64,
    pub(super) token: String,
    pub(super) session: Arc<Session>,
    offset: u64,
    /// The topic and the key.
    key: Option<(String, Bytes)>,
    /// `None` if the message is in no order with others.
    sequence: Option<KeySequence>,
    /// The reason for a nack, which a dead letter carries.
    pub(super) error: OnceLock<String>,
}

/// The messages of one pull that a group keeps in offset order.
#[derive(PartialEq, Eq)]
struct KeySequence {
    pull: u64,
    topic: String,
    partition: u32,
    priority: u8,
    key: Bytes,
}

struct Lease {
    ticket: Arc<Ticket>,
    received: Instant,
    /// The end of the lease, by the local clock.
    deadline: Instant,
    is_extendable: bool,
    is_settled: bool,
}

/// A message that was pulled, and that the application does not have yet.
pub(super) struct Buffered {
    pub(super) message: ReceivedMessage,
    pub(super) ticket: Arc<Ticket>,
}

pub(super) struct State {
    pub(super) session: Arc<Session>,
    /// Whether the group has removed the member of `session`.
    pub(super) is_lost: bool,
    pub(super) delivery: DeliverySettings,
    pub(super) phase: Phase,
    /// The numbers of calls of `receive` and of `run` that wait for a message.
    pub(super) receivers: usize,
    pub(super) dispatchers: usize,
    /// The number of seeks, which hold back pulls.
    pub(super) seeks: usize,
    pub(super) is_pulling: bool,
    /// Whether the last pull had one message, which a crash would cost an attempt. Its settlement
    /// then precedes the next pull, whose message may cause one. Also set after messages are given
    /// back, so that the next pull does not overtake them.
    pub(super) is_urgent: bool,
    /// The end of the pause of the handlers after repeated failures.
    pub(super) paused_until: Option<Instant>,
    /// The time of the last prefetch of a subscription's messages.
    prefetched_at: Option<Instant>,
    failures: u32,
    window: Window,
    /// The tickets in handlers, by number; `None` once the handler has settled its message.
    running: BTreeMap<u64, Option<Arc<Ticket>>>,
    busy_keys: HashSet<(String, Bytes)>,
    /// The numbers of the tickets whose handlers outlasted a close.
    abandoned: HashSet<u64>,
    pub(super) pull_error: Option<Error>,
    pub(super) settle_error: Option<Error>,
    /// The numbers of settlements that were queued, and that were sent or given up.
    pub(super) queued: u64,
    pub(super) sent: u64,
    received: u64,
    /// The messages that are not handed out; at most `pull_messages`.
    buffer: VecDeque<Buffered>,
    /// The messages that are not settled on the node, by ticket number; at most `max_unsettled`.
    leases: BTreeMap<u64, Lease>,
    /// Bounded by the leases, and by the expired deliveries that the application still holds.
    settlements: VecDeque<(Arc<Ticket>, Action)>,
}

impl State {
    pub(super) fn new(joined: Joined, settings: &Settings) -> Self {
        Self {
            session: joined.session,
            is_lost: false,
            delivery: joined.delivery,
            phase: Phase::Open,
            receivers: 0,
            dispatchers: 0,
            seeks: 0,
            is_pulling: false,
            is_urgent: false,
            paused_until: None,
            prefetched_at: None,
            failures: 0,
            window: Window::new(settings.pull_messages),
            running: BTreeMap::new(),
            busy_keys: HashSet::new(),
            abandoned: HashSet::new(),
            pull_error: None,
            settle_error: None,
            queued: 0,
            sent: 0,
            received: 0,
            buffer: VecDeque::new(),
            leases: BTreeMap::new(),
            settlements: VecDeque::new(),
        }
    }

    /// Returns the number of messages that may be pulled, if a waiting call needs a pull.
    pub(super) fn demand(&self, settings: &Settings) -> Option<usize> {
        let free = settings.max_unsettled.saturating_sub(self.leases.len());
        let free = free.min(settings.pull_messages.saturating_sub(self.buffer.len()));
        let is_handler_free = self.dispatchers > 0 && self.paused_until.is_none();
        let is_needed = (self.receivers > 0 && !self.has_result(Taker::Receiver))
            || (is_handler_free && !self.has_result(Taker::Handler));
        (is_needed && self.seeks == 0 && free > 0).then_some(free)
    }

    /// Starts a pull, if one is needed.
    pub(super) fn begin_pull(&mut self, settings: &Settings, now: Instant) -> Option<Pull> {
        let free = self.demand(settings)?;
        // A group withholds a key while an earlier pull has it. A receiver that collects several
        // messages of a key before it acks needs them in one pull.
        let is_unpaced = self.session.timeout.is_some() && self.receivers > 0;
        let count = if is_unpaced { free } else { free.min(self.window.resize(now)) };
        let is_prefetch = count > 1 || self.leases.values().any(|lease| !lease.is_settled);
        self.is_pulling = true;
        Some(Pull { count, is_prefetch, after: if self.is_urgent { self.queued } else { 0 } })
    }

    /// Buffers the messages of a pull, unless the membership has ended in the meantime.
    pub(super) fn on_pull(
        &mut self,
        messages: Vec<(ReceivedMessage, String)>,
        is_prefetch: bool,
        now: Instant,
    ) {
        if self.is_lost {
            return;
        }
        self.window.on_response(messages.len(), now);
        self.is_urgent = messages.len() == 1;
        let pull = self.received;
        let is_member = self.session.timeout.is_some();
        // No other member could take the messages of this member's partitions.
        self.prefetched_at = (is_prefetch && !is_member).then_some(now);
        for (message, token) in messages {
            let is_ordered = is_member && message.deliver_at.is_none();
            let sequence = match &message.key {
                Some(key) if is_ordered => Some(KeySequence {
                    pull,
                    topic: message.topic.clone(),
                    partition: message.partition,
                    priority: message.priority,
                    key: key.clone(),
                }),
                _ => None,
            };
            self.received += 1;
            let number = self.received;
            let session = self.session.clone();
            let offset = message.offset;
            let key = message.key.clone().map(|key| (message.topic.clone(), key));
            let ticket = Arc::new(Ticket {
                number,
                token,
                session,
                offset,
                key,
                sequence,
                error: OnceLock::new(),
            });
            let lease = Lease {
                ticket: ticket.clone(),
                received: now,
                deadline: now + self.delivery.ack_wait,
                is_extendable: true,
                is_settled: false,
            };
            self.leases.insert(number, lease);
            self.buffer.push_back(Buffered { message, ticket });
        }
    }

    /// Returns the time at which to give the buffer back, if the application stays busy.
    pub(super) fn give_back_at(&self) -> Option<Instant> {
        let is_handler_free = self.dispatchers > 0 && self.paused_until.is_none();
        // The messages of an open pull would overtake those that are given back.
        let is_busy = self.receivers == 0 && !is_handler_free && !self.is_pulling;
        if !is_busy || self.buffer.is_empty() {
            return None;
        }
        Some(self.prefetched_at? + BUFFER_WAIT_MAX)
    }

    /// Releases the buffer to the other consumers, if it has waited too long.
    pub(super) fn give_back(&mut self, now: Instant) {
        if self.give_back_at().is_some_and(|at| at <= now) {
            self.release(|_| true);
            self.window.reset();
            self.is_urgent = true;
        }
    }

    /// Returns whether `take` is worth calling.
    pub(super) fn has_result(&self, taker: Taker) -> bool {
        self.phase != Phase::Open || self.pull_error.is_some() || self.first_for(taker).is_some()
    }

    /// Returns the next result for a taker, which is never a message whose lease has ended.
    pub(super) fn take(&mut self, taker: Taker, now: Instant) -> Option<Result<Buffered, Error>> {
        if self.phase != Phase::Open {
            return Some(Err(Error::Closed));
        }
        self.paused_until.take_if(|end| *end <= now);
        let first =
            self.first_for(taker).and_then(|it| self.leases.get(&self.buffer[it].ticket.number));
        if first.is_some_and(|lease| lease.deadline < now) {
            self.forget_ended(now);
        }
        let Some(index) = self.first_for(taker) else { return self.pull_error.take().map(Err) };
        let buffered = self.buffer.remove(index)?;
        if taker == Taker::Handler {
            let ticket = &buffered.ticket;
            self.running.insert(ticket.number, Some(ticket.clone()));
            self.busy_keys.extend(ticket.key.clone());
        }
        Some(Ok(buffered))
    }

    /// Records the success of a handler, and returns its settlement.
    pub(super) fn on_success(&mut self) -> Action {
        self.failures = 0;
        self.paused_until = None;
        Action::Ack
    }

    /// Records the failure of a handler, and returns its settlement.
    pub(super) fn on_failure(&mut self, attempt: u32, settings: &Settings, now: Instant) -> Action {
        if self.delivery.has_backoff || settings.retry_delay.is_zero() {
            return Action::Nack(None);
        }
        // If everything fails, the cause is not the messages, and the backlog keeps its attempts.
        self.failures = self.failures.saturating_add(1);
        if self.failures >= PAUSE_FAILURES {
            self.paused_until = Some(now + settings.retry_delay);
        }
        let factor = RETRY_DELAY_FACTOR.saturating_pow(attempt.saturating_sub(1));
        Action::Nack(Some(
            settings.retry_delay.saturating_mul(factor).min(settings.max_retry_delay),
        ))
    }

    /// Settles a handler's message unless the handler did, and frees its key in the same step.
    pub(super) fn on_handled(&mut self, ticket: &Ticket, action: Action) {
        if let Some(ticket) = self.running.remove(&ticket.number).flatten() {
            // This cannot fail, because close empties `running`.
            let _ = self.settle(ticket, action);
        }
        if let Some(key) = &ticket.key {
            self.busy_keys.remove(key);
        }
    }

    pub(super) fn has_handlers(&self) -> bool {
        !self.running.is_empty()
    }

    /// Queues the application's settlement of a message.
    pub(super) fn settle(&mut self, ticket: Arc<Ticket>, action: Action) -> Result<(), Error> {
        if self.phase == Phase::Closed {
            return Err(Error::Closed);
        }
        self.running.entry(ticket.number).and_modify(|unsettled| *unsettled = None);
        if action != Action::Ack {
            self.drop_successors(&ticket);
        }
        self.enqueue(ticket, action);
        Ok(())
    }

    /// Returns the first settlements that can share a request.
    pub(super) fn next_settlements(&self) -> Option<(Action, Vec<Arc<Ticket>>)> {
        let (first, action) = self.settlements.front()?;
        let alike = self.settlements.iter().take(TOKENS_MAX).take_while(|(ticket, other)| {
            other == action
                && ticket.error == first.error
                && Arc::ptr_eq(&ticket.session, &first.session)
        });
        Some((*action, alike.map(|(ticket, _)| ticket.clone()).collect()))
    }

    /// Records the end of the request with the first `count` settlements.
    pub(super) fn on_settled(&mut self, count: usize, error: Option<Error>) {
        // Close waits for one retry period, and leaves the rest to redelivery.
        let gives_up =
            self.phase == Phase::Closed && error.as_ref().is_some_and(Error::is_retryable);
        let count = if gives_up { self.settlements.len() } else { count };
        for (ticket, _) in self.settlements.drain(..count) {
            self.leases.remove(&ticket.number);
        }
        self.sent += count as u64;
        self.settle_error = self.settle_error.take().or(error);
    }

    /// Forgets the leases that have ended, and releases the buffered messages beyond `max_lease`.
    /// Returns the leases with less than two thirds left.
    pub(super) fn due_leases(&mut self, now: Instant, max_lease: Duration) -> Vec<Arc<Ticket>> {
        self.forget_ended(now);
        let overdue = self.leases.iter().filter(|(_, lease)| now - lease.received >= max_lease);
        let overdue: HashSet<u64> = overdue.map(|(number, _)| *number).collect();
        self.release(|ticket| overdue.contains(&ticket.number));
        let horizon = now + self.delivery.ack_wait * 2 / 3;
        let due = self.leases.values().filter(|lease| {
            lease.is_extendable && now - lease.received < max_lease && lease.deadline < horizon
        });
        due.map(|lease| lease.ticket.clone()).collect()
    }

    /// Records an extension of `tickets` until `deadline`.
    ///
    /// A rejected lease has ended, or its partition is moving to another member, which waits until
    /// the message is settled. Such a message is released if it is still buffered.
    pub(super) fn on_extended(
        &mut self,
        tickets: &[Arc<Ticket>],
        rejected: &HashSet<String>,
        deadline: Instant,
    ) {
        let mut ended = HashSet::new();
        for ticket in tickets {
            let Some(lease) = self.leases.get_mut(&ticket.number) else { continue };
            if rejected.contains(&ticket.token) {
                lease.is_extendable = false;
                ended.insert(ticket.number);
            } else {
                lease.deadline = deadline;
            }
        }
        self.release(|ticket| ended.contains(&ticket.number));
    }

    /// Discards the messages of a membership that has ended. The group delivers them again.
    pub(super) fn on_membership_lost(&mut self, session: &Arc<Session>) {
        if Arc::ptr_eq(session, &self.session) {
            self.is_lost = true;
            self.buffer.clear();
            self.leases.clear();
        }
    }

    /// Releases the selected messages of the buffer.
    pub(super) fn release(&mut self, is_selected: impl Fn(&Ticket) -> bool) {
        for ticket in self.unbuffer(is_selected) {
            self.enqueue(ticket, Action::Release);
        }
    }

    pub(super) fn begin_close(&mut self) {
        self.phase = self.phase.max(Phase::Closing);
    }

    /// Rejects further settlements, and gives up the running handlers.
    pub(super) fn close(&mut self) {
        self.phase = Phase::Closed;
        self.buffer.clear();
        for (number, ticket) in std::mem::take(&mut self.running) {
            self.abandoned.insert(number);
            // Leaving a group releases its messages.
            if let Some(ticket) = ticket.filter(|it| it.session.timeout.is_none()) {
                self.enqueue(ticket, Action::Release);
            }
        }
    }

    /// Returns the number of messages with an abandoned handler or an unconfirmed settlement.
    pub(super) fn unsettled(&self) -> usize {
        let others = self.settlements.iter().filter(|(it, _)| !self.abandoned.contains(&it.number));
        self.abandoned.len() + others.count()
    }

    /// Returns the index of the first buffered message that a taker may have.
    fn first_for(&self, taker: Taker) -> Option<usize> {
        let is_free = |it: &Ticket| it.key.as_ref().is_none_or(|key| !self.busy_keys.contains(key));
        match taker {
            Taker::Receiver => (!self.buffer.is_empty()).then_some(0),
            Taker::Handler if self.paused_until.is_some() => None,
            Taker::Handler => self.buffer.iter().position(|it| is_free(&it.ticket)),
        }
    }

    fn enqueue(&mut self, ticket: Arc<Ticket>, action: Action) {
        if let Some(lease) = self.leases.get_mut(&ticket.number) {
            lease.is_settled = true;
        }
        self.settlements.push_back((ticket, action));
        self.queued += 1;
    }

    /// Stops tracking the messages whose lease has ended, because the node delivers them again.
    fn forget_ended(&mut self, now: Instant) {
        let ended: BTreeMap<u64, Lease> =
            self.leases.extract_if(.., |_, lease| lease.deadline < now).collect();
        self.unbuffer(|ticket| ended.contains_key(&ticket.number));
        for lease in ended.values().filter(|lease| !lease.is_settled) {
            self.drop_successors(&lease.ticket);
        }
    }

    /// Discards the buffered messages that a group revokes when `earlier` is nacked or times out.
    /// Handing them out would put them ahead of its redelivery.
    fn drop_successors(&mut self, earlier: &Ticket) {
        if earlier.sequence.is_none() {
            return;
        }
        let follows = |it: &Ticket| it.sequence == earlier.sequence && it.offset > earlier.offset;
        for ticket in self.unbuffer(follows) {
            self.leases.remove(&ticket.number);
        }
    }

    /// Removes the selected messages from the buffer, and returns their tickets.
    fn unbuffer(&mut self, is_selected: impl Fn(&Ticket) -> bool) -> Vec<Arc<Ticket>> {
        let mut removed = Vec::new();
        self.buffer.retain(|buffered| {
            let is_removed = is_selected(&buffered.ticket);
            if is_removed {
                removed.push(buffered.ticket.clone());
            }
            !is_removed
        });
        removed
    }
}
