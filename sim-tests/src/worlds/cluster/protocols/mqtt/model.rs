//! The sessions, retained messages and shares that an MQTT broker must have, and the deliveries
//! that it owes.

use std::collections::BTreeMap;
use std::num::{NonZeroU16, NonZeroU32};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::{PublishProperties, SubscriptionOptions};
use tokio::time::Instant;

/// The longest time from a message's `sent` until the broker stores it, plus that of a delivery.
pub(super) const LAG: Duration = Duration::from_millis(800);

/// An application message.
#[derive(Clone, Debug)]
pub(super) struct Message {
    /// Its place in the order of all messages.
    pub(super) number: usize,
    pub(super) publisher: &'static str,
    pub(super) sent: Instant,
    pub(super) topic: &'static str,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    pub(super) payload: Bytes,
    pub(super) properties: PublishProperties,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Subscription {
    pub(super) options: SubscriptionOptions,
    pub(super) identifier: Option<NonZeroU32>,
}

/// A copy of a message that a session is to get.
#[derive(Clone, Debug)]
pub(super) struct Delivery {
    pub(super) message: Arc<Message>,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    pub(super) identifier: Option<NonZeroU32>,
    pub(super) source: Source,
    pub(super) attempt: Attempt,
    /// Whether the specification lets the broker drop it.
    pub(super) is_optional: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Published,
    Retained,
    /// The shared subscription with this filter.
    Share(&'static str),
}

/// Whether the broker has sent a delivery before, which decides its DUP flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    First,
    /// The broker may have been about to send it when a connection ended.
    Unknown,
    /// It must come again with this packet id.
    Repeat(NonZeroU16),
}

/// A delivery that the client has not completed.
#[derive(Debug)]
pub(super) struct InFlight {
    pub(super) id: NonZeroU16,
    pub(super) delivery: Delivery,
    pub(super) progress: Progress,
    /// Whether its PUBLISH came on the present connection, and so counts for the Receive Maximum.
    pub(super) is_recent: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Unanswered,
    /// The client has sent PUBREC, and the broker owes PUBREL.
    Received,
    Released,
}

#[derive(Default)]
pub(super) struct Session {
    pub(super) is_v5: bool,
    pub(super) is_connected: bool,
    pub(super) expiry_secs: u32,
    /// Whether its connection has resumed it, or has asked for an expiry.
    pub(super) is_persistent: bool,
    pub(super) subscriptions: BTreeMap<&'static str, Subscription>,
    /// The will, and its delay in seconds.
    pub(super) will: Option<(Message, u32)>,
    /// The deliveries that have not come yet, in the order of their messages.
    pub(super) owed: Vec<Delivery>,
    pub(super) in_flight: Vec<InFlight>,
    /// The client's QoS 2 messages for which it has not sent PUBREL.
    pub(super) unreleased: BTreeMap<NonZeroU16, Message>,
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) sessions: BTreeMap<&'static str, Session>,
    pub(super) retained: BTreeMap<&'static str, Arc<Message>>,
    /// The messages that wait for any member of each shared subscription.
    pub(super) shares: BTreeMap<&'static str, Vec<Arc<Message>>>,
    /// All messages so far, each with whether an MQTT client has sent it.
    pub(super) log: Vec<(Arc<Message>, bool)>,
}

impl Message {
    /// Returns the time for which the message lives, if it expires.
    fn lifetime(&self) -> Option<Duration> {
        self.properties.message_expiry_interval.map(|secs| Duration::from_secs(secs.get().into()))
    }

    pub(super) fn may_have_expired(&self, at: Instant) -> bool {
        self.lifetime().is_some_and(|lifetime| at >= self.sent + lifetime)
    }

    pub(super) fn has_expired(&self, at: Instant) -> bool {
        self.lifetime().is_some_and(|lifetime| at >= self.sent + lifetime + LAG)
    }

    /// Whether a delivery at this time may have this Message Expiry Interval: the publisher's, less
    /// the time that the message has waited.
    fn may_have_interval(&self, interval: Option<NonZeroU32>, at: Instant) -> bool {
        let (Some(lifetime), Some(interval)) = (self.lifetime(), interval) else {
            return self.lifetime().is_none() && interval.is_none();
        };
        let least = lifetime.saturating_sub(at - self.sent);
        let most = lifetime.min(least + LAG).as_secs_f64().ceil() as u64;
        (least.as_secs()..=most).contains(&u64::from(interval.get()))
    }

    pub(super) fn packet(&self, packet_id: NonZeroU16) -> Publish {
        Publish {
            dup: false,
            retain: self.retain,
            qos: self.qos,
            topic: self.topic.into(),
            packet_id: (self.qos > QoS::AtMostOnce).then_some(packet_id),
            payload: self.payload.clone(),
            properties: Some(self.properties.clone()),
        }
    }
}

impl Delivery {
    /// Returns the copy of a message for one subscription.
    pub(super) fn new(message: &Arc<Message>, of: Subscription, source: Source) -> Self {
        Self {
            message: message.clone(),
            qos: message.qos.min(of.options.qos),
            retain: source == Source::Retained || message.retain && of.options.retain_as_published,
            identifier: of.identifier,
            source,
            attempt: if let Source::Share(_) = source { Attempt::Unknown } else { Attempt::First },
            is_optional: false,
        }
    }

    /// Returns its packet in MQTT 5, with the publisher's expiry interval.
    pub(super) fn packet(&self) -> Publish {
        let message = Message { qos: self.qos, retain: self.retain, ..(*self.message).clone() };
        let mut packet = message.packet(NonZeroU16::MIN);
        packet.properties.iter_mut().for_each(|all| all.subscription_ids.extend(self.identifier));
        packet
    }

    /// Whether a packet that arrives now is this delivery.
    pub(super) fn is(&self, packet: &Publish, is_v5: bool) -> bool {
        let message = &self.message;
        if (&*packet.topic, &packet.payload) != (message.topic, &message.payload) {
            return false;
        }
        let now = Instant::now();
        let mut properties = packet.properties.clone().unwrap_or_default();
        let interval = message.properties.message_expiry_interval;
        let interval = std::mem::replace(&mut properties.message_expiry_interval, interval);
        let has_properties = Some(properties) == self.packet().properties
            && message.may_have_interval(interval, now);
        let is_attempt = match self.attempt {
            Attempt::First => !packet.dup,
            Attempt::Unknown => !packet.dup || self.qos > QoS::AtMostOnce,
            Attempt::Repeat(id) => packet.dup && packet.packet_id == Some(id),
        };
        (packet.qos, packet.retain) == (self.qos, self.retain)
            && (has_properties || !is_v5)
            && is_attempt
            && (packet.dup || !message.has_expired(now))
    }

    /// Whether this must come before another delivery. Published messages keep the order of their
    /// Sprawl topic, but those of QoS 0 may overtake the others.
    pub(super) fn precedes(&self, other: &Self) -> bool {
        let lane = |one: &Self| (is_ruled(one.message.topic), one.qos == QoS::AtMostOnce);
        (self.source, other.source) == (Source::Published, Source::Published)
            && lane(self) == lane(other)
            && self.message.number < other.message.number
    }
}

impl Session {
    /// Returns the copies of a message: one for each Subscription Identifier, with the highest QoS
    /// of its subscriptions.
    fn copies(&self, client: &str, message: &Arc<Message>) -> Vec<Delivery> {
        let mut copies: BTreeMap<_, Delivery> = BTreeMap::new();
        for (filter, subscription) in &self.subscriptions {
            let is_local = subscription.options.no_local && message.publisher == client;
            if share_pattern(filter).is_none() && matches(filter, message.topic) && !is_local {
                let new = Delivery::new(message, *subscription, Source::Published);
                let copy = copies.entry(new.identifier).or_insert_with(|| new.clone());
                copy.qos = copy.qos.max(new.qos);
                copy.retain |= new.retain;
            }
        }
        let mut copies = Vec::from_iter(copies.into_values());
        if !self.is_connected {
            // A message waits for an absent client only if some copy has a QoS above 0.
            copies.iter_mut().for_each(|copy| copy.is_optional = copy.qos == QoS::AtMostOnce);
            if copies.iter().all(|copy| copy.is_optional) {
                copies.clear();
            }
        }
        copies
    }

    pub(super) fn has_shares(&self) -> bool {
        self.subscriptions.keys().any(|filter| share_pattern(filter).is_some())
    }
}

impl Model {
    pub(super) fn session(&mut self, client: &str) -> &mut Session {
        self.sessions.get_mut(client).expect("the client has a session")
    }

    /// Passes on a message that is sent now.
    pub(super) fn publish(&mut self, message: Message) {
        let number = self.log.len();
        let message = Arc::new(Message { number, sent: Instant::now(), ..message });
        self.log.push((message.clone(), true));
        for (client, session) in &mut self.sessions {
            // A retained message that is replaced while it waits need not be sent any more.
            for owed in session.owed.iter_mut().filter(|owed| owed.source == Source::Retained) {
                owed.is_optional |= message.retain && owed.message.topic == message.topic;
            }
            let copies = session.copies(client, &message);
            session.owed.extend(copies);
        }
        for (filter, backlog) in &mut self.shares {
            if share_pattern(filter).is_some_and(|pattern| matches(pattern, message.topic)) {
                backlog.push(message.clone());
            }
        }
        if message.retain && message.payload.is_empty() {
            self.retained.remove(message.topic);
        } else if message.retain {
            self.retained.insert(message.topic, message);
        }
    }

    /// Ends the connection of a session. The copies of retained messages end with it, and those of
    /// shares pass to any member.
    pub(super) fn detach(&mut self, client: &str) {
        let session = self.sessions.get_mut(client).expect("the client has a session");
        session.is_connected = false;
        for owed in &mut session.owed {
            owed.is_optional |= owed.qos == QoS::AtMostOnce;
            if owed.attempt == Attempt::First {
                owed.attempt = Attempt::Unknown;
            }
        }
        let unanswered = session.in_flight.extract_if(.., |it| it.progress == Progress::Unanswered);
        for InFlight { id, delivery, .. } in unanswered {
            if let Source::Share(filter) = delivery.source {
                self.shares.entry(filter).and_modify(|backlog| backlog.push(delivery.message));
            } else {
                session.owed.push(Delivery { attempt: Attempt::Repeat(id), ..delivery });
            }
        }
        session.owed.retain(|owed| owed.source == Source::Published);
        session.owed.sort_by_key(|owed| owed.message.number);
        for sent in &mut session.in_flight {
            sent.progress = Progress::Received;
            sent.is_recent = false;
        }
    }

    /// Ends a session, and publishes its will if that is still waiting.
    pub(super) fn end_session(&mut self, client: &str) {
        let will = self.sessions.remove(client).and_then(|session| session.will);
        self.end_unused_shares();
        will.into_iter().for_each(|(will, _)| self.publish(will));
    }

    /// A share ends with its last session, and loses its messages.
    pub(super) fn end_unused_shares(&mut self) {
        let sessions = self.sessions.values();
        let used = Vec::from_iter(sessions.flat_map(|session| session.subscriptions.keys()));
        self.shares.retain(|filter, _| used.contains(&filter));
    }
}

/// Whether the nodes' rule stores the messages with this name in a second Sprawl topic.
pub(super) fn is_ruled(topic: &str) -> bool {
    matches("kafka/#", topic)
}

/// Returns the filter in `$share/NAME/FILTER`.
pub(super) fn share_pattern(filter: &str) -> Option<&str> {
    filter.strip_prefix("$share/")?.split_once('/').map(|(_, pattern)| pattern)
}

/// Whether a filter matches a topic name (MQTT 5, section 4.7).
pub(super) fn matches(filter: &str, topic: &str) -> bool {
    fn levels_match(filter: &[&str], topic: &[&str]) -> bool {
        match (filter, topic) {
            (["#"], _) | ([], []) => true,
            ([wanted, filter @ ..], [level, topic @ ..]) => {
                (*wanted == "+" || wanted == level) && levels_match(filter, topic)
            }
            _ => false,
        }
    }
    let is_hidden = topic.starts_with('$') && filter.starts_with(['#', '+']);
    !is_hidden
        && levels_match(&Vec::from_iter(filter.split('/')), &Vec::from_iter(topic.split('/')))
}
