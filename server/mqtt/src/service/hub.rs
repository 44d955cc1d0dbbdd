//! The MQTT connections of a node, and the matching of messages against their subscriptions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use sprawl_core::ids::{Offset, PartitionId, TopicName};
use sprawl_core::small_limits::Limit;
use sprawl_core::tasks::mqtt::{
    Copies, FilterTrie, Interest, LogPosition, MqttSubscription, Notices, Qos, SessionRequest,
    TopicFilter,
};
use sprawl_core::zoo::is_planted;
use sprawl_server_service::memory::{Pressure, Saving, note, pressure, reduced};
use sprawl_server_service::statistics::mqtt::MqttStatistics;

use super::message::StoredMessage;

/// The maximum number of messages that wait for one connection.
const WAITING_MESSAGES_MAX: Limit<usize> = Limit::new(10_000, "mqtt-mailbox", &[1, 4]);
/// The maximum size of the messages that wait for one connection, in bytes.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// The same while the node is short of memory.
const REDUCED_BYTES_MAX: usize = 64 << 10;
/// The maximum number of delayed messages that may fall due while a mailbox is full.
const MISSED_DELAYED_MAX: usize = 100_000;
/// The maximum number of lost connections that one call reports to the session task.
const GONE_MAX: Limit<usize> = Limit::new(10_000, "mqtt-gone-connections", &[2, 4]);

/// A message, the copies that a connection sends, and the partition that holds it.
pub(super) type MatchedMessage = (Arc<StoredMessage>, Copies, (PartitionId, u32));

/// The source from which a connection gets its messages of QoS 1 and 2.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Feed {
    /// The hub, and the log when the connection falls behind (rule H16).
    #[default]
    Hub,
    /// The queue in the session task.
    Queue,
    /// The hub, and the log when the connection falls behind. The queue has the delayed messages.
    Cursors,
}

/// The registry of a node's connections, by their numbers.
#[derive(Debug, Default)]
pub(super) struct Hub(Mutex<Registry>);

/// The contents of the [`Hub`].
#[derive(Debug, Default)]
pub(super) struct Registry {
    last_number: u64,
    connections: BTreeMap<u64, Mailbox>,
    subscriptions: FilterTrie<u64, Arc<MqttSubscription>>,
    /// The summary of the subscriptions, by which the node fetches.
    pub(super) interest: Interest,
    /// The client ids and numbers of the connections that are ending their sessions.
    closing: BTreeSet<(String, u64)>,
    /// The partitions and numbers of connections that ended without telling the session task. It
    /// grows only while that task is unreachable, when no new connection is accepted either.
    gone: BTreeSet<(u32, u64)>,
    /// The partitions that the node reads, each with the position of the next message to dispatch.
    pub(super) tailed: BTreeMap<PartitionId, LogPosition>,
    pub(super) is_watching: bool,
}

/// The input of one connection.
#[derive(Debug, Default)]
pub(super) struct Mailbox {
    client: String,
    /// The partition that holds the session.
    partition: u32,
    pub(super) feed: Feed,
    messages: VecDeque<MatchedMessage>,
    bytes: usize,
    /// Whether the connection should send an update.
    pub(super) is_notified: bool,
    /// Whether a message did not fit, and must be read from the log.
    pub(super) has_overflowed: bool,
    /// The messages since the overflow, for [`Feed::Hub`].
    pub(super) missed: Option<Box<MissedMessages>>,
    pub(super) waker: Option<Waker>,
}

/// The places of the messages that did not fit in a mailbox.
#[derive(Debug, Default)]
pub(super) struct MissedMessages {
    /// The positions of the node's readers at the overflow.
    pub(super) from: BTreeMap<PartitionId, Offset>,
    /// The delayed messages that have fallen due since then. They can precede those positions.
    pub(super) delayed: Vec<LogPosition>,
    /// Whether there were too many of those.
    pub(super) is_incomplete: bool,
    /// The number of all these messages.
    pub(super) count: u64,
    /// Whether any has QoS 1 or 2. The others may be dropped, so they never close the connection.
    pub(super) is_reliable: bool,
}

impl Hub {
    pub(super) fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Registry {
    /// Adds a connection, and returns its number.
    pub(super) fn register(&mut self, client: &str) -> u64 {
        self.last_number += 1;
        let partition = SessionRequest::partition_of(client);
        let client = client.to_owned();
        let mailbox = Mailbox { client, partition, ..Mailbox::default() };
        self.connections.insert(self.last_number, mailbox);
        self.last_number
    }

    /// Removes a connection. If the session task may consider it open, it is reported as broken.
    pub(super) fn unregister(&mut self, number: u64, may_be_open: bool) {
        let Some(mailbox) = self.connections.remove(&number) else { return };
        self.gone.extend(may_be_open.then_some((mailbox.partition, number)));
        self.closing.remove(&(mailbox.client, number));
    }

    /// Returns the mailbox of a registered connection.
    pub(super) fn mailbox(&mut self, number: u64) -> &mut Mailbox {
        self.connections.get_mut(&number).expect("a connection is registered until it is dropped")
    }

    pub(super) fn mark_closing(&mut self, number: u64) {
        let client = self.mailbox(number).client.clone();
        self.closing.insert((client, number));
    }

    pub(super) fn unmark_closing(&mut self, number: u64) {
        let client = self.mailbox(number).client.clone();
        self.closing.remove(&(client, number));
    }

    pub(super) fn is_closing(&self, client: &str) -> bool {
        let mut from = self.closing.range((client.to_owned(), 0)..);
        from.next().is_some_and(|(found, _)| found == client)
    }

    /// Adds or replaces a subscription. A shared one has its own pulls, and is left out.
    pub(super) fn subscribe(&mut self, number: u64, subscription: &Arc<MqttSubscription>) {
        let filter = &subscription.filter;
        if filter.share_name().is_none()
            && self.subscriptions.insert(filter, number, subscription.clone()).is_none()
        {
            self.interest.add(filter);
        }
    }

    pub(super) fn unsubscribe(&mut self, number: u64, filter: &TopicFilter) {
        if filter.share_name().is_none() && self.subscriptions.remove(filter, &number).is_some() {
            self.interest.remove(|| self.subscriptions.values().into_iter().map(|it| &it.filter));
        }
    }

    /// Empties a connection's mailbox. Returns the positions from which it gets every message.
    pub(super) fn reopen(&mut self, number: u64) -> Vec<LogPosition> {
        let mailbox = self.mailbox(number);
        (mailbox.messages, mailbox.bytes, mailbox.has_overflowed) = Default::default();
        self.tailed.values().cloned().collect()
    }

    /// Returns the positions before which a connection has taken all of its messages, unless some
    /// still wait.
    pub(super) fn taken_below(&mut self, number: u64) -> Option<Vec<LogPosition>> {
        let mailbox = self.mailbox(number);
        let is_empty = mailbox.messages.is_empty() && !mailbox.has_overflowed;
        is_empty.then(|| self.tailed.values().cloned().collect())
    }

    pub(super) fn on_passed(&mut self, partition: PartitionId, next: Offset) {
        self.tailed.entry(partition).and_modify(|position| position.offset = next);
    }

    pub(super) fn is_tailing(&self, topic: &TopicName) -> bool {
        self.tailed.values().any(|next| next.topic == *topic)
    }

    /// Passes a message to the connections that subscribe to it.
    pub(super) fn dispatch(
        &mut self,
        stored: &Arc<StoredMessage>,
        position: &LogPosition,
        statistics: &MqttStatistics,
    ) {
        let mut matches = self.subscriptions.matches(&stored.message.topic);
        matches.retain(|(_, subscription)| subscription.covers(position));
        matches.sort_by_key(|(number, _)| **number);
        for own in matches.chunk_by(|one, next| one.0 == next.0) {
            let Some(mailbox) = self.connections.get_mut(own[0].0) else { continue };
            let options = own.iter().map(|(_, subscription)| &subscription.options);
            let copies = Copies::of(&stored.message, &mailbox.client, options);
            let is_queued = match mailbox.feed {
                Feed::Hub => false,
                Feed::Queue => true,
                Feed::Cursors => stored.due().is_some(),
            };
            let copies = if is_queued { copies.and_then(Copies::unqueued) } else { copies };
            let Some(copies) = copies else { continue };
            let qos = copies.qos();
            let is_kept = mailbox.feed == Feed::Cursors && qos > Qos::AtMostOnce;
            let place = (position.partition, position.number);
            if mailbox.push((stored.clone(), copies, place)) || is_kept {
                continue;
            }
            if mailbox.feed == Feed::Hub {
                mailbox.on_missed(qos, stored.due().map(|_| position), &self.tailed);
            } else {
                statistics.dropped_messages.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Applies a reply of the session task (rule H3). `reported` is the `gone` of its request.
    pub(super) fn on_notices(&mut self, partition: u32, notices: &Notices, reported: &[u64]) {
        for number in reported {
            self.gone.remove(&(partition, *number));
        }
        let unknown = notices.open.iter().filter(|number| !self.connections.contains_key(number));
        self.gone.extend(unknown.map(|number| (partition, *number)));
        for number in &notices.wake {
            self.connections.get_mut(number).into_iter().for_each(Mailbox::notify);
        }
        if notices.is_complete {
            for (number, mailbox) in &mut self.connections {
                if mailbox.partition == partition && notices.open.binary_search(number).is_err() {
                    mailbox.notify();
                }
            }
        }
    }

    /// Returns the lost connections to report to one partition of the session task.
    pub(super) fn gone(&self, partition: u32) -> Vec<u64> {
        let own = self.gone.range((partition, 0)..=(partition, u64::MAX));
        let count_max = GONE_MAX.get();
        own.take(count_max).map(|(_, number)| *number).collect()
    }
}

impl Mailbox {
    pub(super) fn pop(&mut self) -> Option<MatchedMessage> {
        let matched = self.messages.pop_front()?;
        self.bytes -= matched.0.bytes();
        if self.messages.is_empty() {
            self.messages = VecDeque::new();
        }
        Some(matched)
    }

    /// Returns `false` if the message does not fit. After an overflow none does, so that the client
    /// sees no gap, and the log has the rest in order.
    fn push(&mut self, matched: MatchedMessage) -> bool {
        let count_max = match matched.1.qos() > Qos::AtMostOnce {
            true => WAITING_MESSAGES_MAX.applied_to(self.messages.len()),
            false => WAITING_MESSAGES_MAX.normal(),
        };
        let bytes_max = match pressure() {
            Pressure::Normal => WAITING_BYTES_MAX,
            Pressure::High | Pressure::Exhausted => reduced(REDUCED_BYTES_MAX),
        };
        if (bytes_max..WAITING_BYTES_MAX).contains(&self.bytes) {
            note(Saving::MqttQueueShrunk);
            if is_planted("reduced-mqtt-queue-drops-silently") {
                return true;
            }
        }
        let is_full = self.messages.len() >= count_max || self.bytes >= bytes_max;
        let fits = !is_full && !self.has_overflowed;
        if fits {
            self.bytes += matched.0.bytes();
            self.messages.push_back(matched);
        } else {
            // The backlog of a persistent session lists no messages of QoS 0.
            self.has_overflowed |= self.feed == Feed::Hub || matched.1.qos() > Qos::AtMostOnce;
        }
        self.wake();
        fits
    }

    /// Records a message that the connection must read from the log. Only a delayed one needs its
    /// own position.
    fn on_missed(
        &mut self,
        qos: Qos,
        delayed: Option<&LogPosition>,
        tailed: &BTreeMap<PartitionId, LogPosition>,
    ) {
        let missed = self.missed.get_or_insert_with(|| {
            let from = tailed.iter().map(|(partition, next)| (*partition, next.offset)).collect();
            Box::new(MissedMessages { from, ..MissedMessages::default() })
        });
        missed.count += 1;
        missed.is_reliable |= qos > Qos::AtMostOnce;
        if missed.delayed.len() < MISSED_DELAYED_MAX {
            missed.delayed.extend(delayed.cloned());
        } else {
            missed.is_incomplete |= delayed.is_some();
        }
    }

    fn notify(&mut self) {
        self.is_notified = true;
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}
