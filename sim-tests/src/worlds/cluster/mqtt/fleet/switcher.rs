//! Switchers: clients that keep changing their subscriptions to topics of their own, and publish to
//! those topics in between. They finish each step before the next, so each message has a known
//! outcome.

use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::time::Duration;

use rmqtt_codec::types::QoS;
use rmqtt_codec::v5::{RetainHandling, SubscriptionOptions};

use super::super::client::{Client, Link};
use super::super::connection::{Ack, Incoming, Message, Outgoing, SessionOptions};
use crate::invariants::mqtt::{Arrival, Change, Echo, EchoHistory, Subscription};
use crate::time::elapsed;

const LEVELS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];
const RETAIN_HANDLINGS: [RetainHandling; 3] =
    [RetainHandling::AtSubscribe, RetainHandling::AtSubscribeNew, RetainHandling::NoAtSubscribe];
/// The last levels of a switcher's topic names, and of its filters.
const NAMES: [&str; 2] = ["a", "b"];
const FILTERS: [&str; 3] = ["a", "b", "+"];
/// The expiry of a message that expires during an absence, and of one that outlasts any run.
const SHORT_EXPIRY_SECS: u32 = 1;
const LONG_EXPIRY_SECS: u32 = 86_400;
/// The mean duration of an absence or a stall.
const AWAY_MS: u64 = 1_200;
/// The packet id of every request, since only one is in flight.
const ID: NonZeroU16 = NonZeroU16::MIN;

/// A client id and its session. After a method has returned `None`, the id is given up.
struct Switcher {
    client: Client,
    options: SessionOptions,
    link: Option<Link>,
    has_connected: bool,
    /// The ids of the QoS 2 messages whose PUBREL has not arrived.
    unreleased: BTreeSet<NonZeroU16>,
    /// The latest Subscription Identifier.
    identifier: u32,
    /// The messages that were sent with labels.
    labelled: BTreeSet<usize>,
}

impl Client {
    /// Switches until the workload stops, or the session is lost. Another client id then goes on.
    pub(super) async fn run_switcher(mut self) {
        let is_v5 = self.rng.percent(75);
        let is_persistent = self.rng.percent(75);
        let receive_max = NonZeroU16::new(self.rng.pick(&[0, 1, 2]));
        let options = SessionOptions { receive_max, ..SessionOptions::new(is_v5, is_persistent) };
        let shared = self.shared.clone();
        let stream = self.stream;
        shared.state().fleet.echoes.insert(stream, EchoHistory::new(&self.id, is_persistent));
        let mut switcher = Switcher {
            client: self,
            options,
            link: None,
            has_connected: false,
            unreleased: BTreeSet::new(),
            identifier: 0,
            labelled: BTreeSet::new(),
        };
        let is_given_up = switcher.run().await.is_none();
        shared.state().fleet.echoes.remove(&stream);
        if is_given_up && !shared.is_stopped() {
            shared.start_switcher();
        }
    }
}

impl Switcher {
    async fn run(&mut self) -> Option<()> {
        self.subscribe().await?;
        while !self.client.shared.is_stopped() {
            self.client.pause(self.client.shared.plan.pause_ms / 2).await;
            let is_persistent = self.options.is_persistent();
            match self.client.rng.range(0, 19) {
                0..5 => self.subscribe().await?,
                5..8 => self.unsubscribe().await?,
                8 if is_persistent && self.options.is_v5 => self.start_clean().await?,
                9 | 10 if is_persistent => self.be_away().await?,
                11 if is_persistent => self.drop_link(),
                _ => self.publish().await?,
            }
        }
        Some(())
    }

    async fn subscribe(&mut self) -> Option<()> {
        let filter = self.pick_topic(&FILTERS);
        let rng = &mut self.client.rng;
        let mut options = SubscriptionOptions { qos: rng.pick(&LEVELS), ..Default::default() };
        if self.options.is_v5 {
            options.no_local = rng.percent(20);
            options.retain_as_published = rng.percent(50);
            options.retain_handling = rng.pick(&RETAIN_HANDLINGS);
        }
        self.identifier += 1;
        let identifier = self.options.is_v5.then_some(self.identifier);
        let subscription = Subscription { filter, options, identifier };
        self.add_change(Change::Subscribe(subscription.clone()));
        let response = self.request(|_| Outgoing::SubscribeWith(subscription.clone(), ID)).await?;
        // A refusal leaves open whether an earlier attempt took effect.
        matches!(response, Incoming::SubAck { is_granted: true, .. }).then_some(())
    }

    async fn unsubscribe(&mut self) -> Option<()> {
        let filter = self.pick_topic(&FILTERS);
        self.add_change(Change::Unsubscribe(filter.clone()));
        self.request(|_| Outgoing::Unsubscribe(filter.clone(), ID)).await?;
        self.client.shared.count("unsubscribes", 1);
        self.publish().await
    }

    /// Replaces the stored session. A failed attempt could do so at any later time.
    async fn start_clean(&mut self) -> Option<()> {
        self.drop_link();
        let options = SessionOptions { is_clean_start: true, ..self.options };
        let link = self.client.try_connect(options).await?;
        if link.is_resumed {
            let detail = format!("the session of {} outlived a clean start", self.client.id);
            self.client.shared.findings.violated("SessionExpires", detail);
        }
        self.add_change(Change::CleanStart);
        self.unreleased.clear();
        self.link = Some(link);
        self.client.shared.count("clean starts", 1);
        self.publish().await
    }

    /// Publishes a message, sometimes stalls, and waits for each copy that must arrive.
    async fn publish(&mut self) -> Option<()> {
        self.connect().await?;
        let qos = self.client.rng.pick(&LEVELS);
        let (message, number) = self.new_message(qos, true);
        let connection = self.link.as_ref()?.index;
        let is_accepted = match qos {
            QoS::AtMostOnce => self.send(Outgoing::Publish(message, ID)).await.is_some(),
            QoS::AtLeastOnce | QoS::ExactlyOnce => self.publish_reliably(&message).await?,
        };
        if !is_accepted {
            self.history(|history| history.excuse(number));
        }
        if self.client.rng.percent(5) {
            self.client.pause(AWAY_MS).await;
        }
        while self.is_waiting() {
            // A delivery of QoS 0 is due only while the connection lasts.
            let is_connected = self.link.as_ref().is_some_and(|link| link.index == connection);
            if !is_connected {
                self.history(|history| history.excuse_qos_0(number));
            }
            if self.is_waiting() {
                self.await_message().await?;
            }
        }
        Some(())
    }

    /// Returns whether the broker has accepted the message.
    async fn publish_reliably(&mut self, message: &Message) -> Option<bool> {
        let packet =
            |is_duplicate| Outgoing::Publish(Message { is_duplicate, ..message.clone() }, ID);
        let response = self.request(packet).await?;
        let is_accepted = matches!(response, Incoming::Ack { is_success: true, .. });
        if is_accepted && message.qos == QoS::ExactlyOnce {
            self.request(|_| Outgoing::Ack(Ack::Release, ID)).await?;
        }
        Some(is_accepted)
    }

    /// Leaves while another client publishes messages, some of which expire before the return.
    async fn be_away(&mut self) -> Option<()> {
        self.link = None;
        let shared = self.client.shared.clone();
        let mut courier = shared.new_client("courier");
        let mut link = courier.connect(SessionOptions::new(true, false)).await;
        for _ in 0..self.client.rng.range(1, 4) {
            let (mut message, number) = self.new_message(QoS::AtLeastOnce, false);
            let expires = self.client.rng.percent(50);
            message.expiry_secs = Some(if expires { SHORT_EXPIRY_SECS } else { LONG_EXPIRY_SECS });
            let is_accepted = link.publish(message).await.is_some();
            self.history(|history| history.excuse_qos_0(number));
            if expires || !is_accepted {
                self.history(|history| history.excuse(number));
            }
            if !is_accepted {
                break;
            } else if expires {
                let expired_by = shared.clock_error.expired_by(SHORT_EXPIRY_SECS);
                self.history(|history| history.on_expiring(number, expired_by));
                shared.count("expiring messages", 1);
            }
        }
        drop(link);
        self.client.pause(AWAY_MS).await;
        while self.is_waiting() {
            self.await_message().await?;
        }
        Some(())
    }

    /// Registers a message. Also returns its number.
    fn new_message(&mut self, qos: QoS, is_own: bool) -> (Message, usize) {
        let topic = self.pick_topic(&NAMES);
        let retain = self.client.rng.percent(30);
        let echo = Echo { topic: topic.clone(), qos, retain, is_own };
        let number = self.history(|history| history.add_message(echo));
        let is_labelled = self.options.is_v5 && self.client.rng.percent(50);
        self.labelled.extend(is_labelled.then_some(number));
        (Message { retain, is_labelled, ..Message::new(topic, qos, Some(number)) }, number)
    }

    /// Sends a request on one connection after another, until it is answered. `packet` learns
    /// whether the request is a repeat.
    async fn request(&mut self, packet: impl Fn(bool) -> Outgoing) -> Option<Incoming> {
        let mut is_repeat = false;
        loop {
            self.connect().await?;
            self.send(packet(is_repeat)).await;
            is_repeat = true;
            while self.link.is_some() {
                if let Some(response) = self.receive().await {
                    return Some(response);
                }
            }
        }
    }

    /// Handles the next packet while no request is in flight.
    async fn await_message(&mut self) -> Option<()> {
        self.connect().await?;
        let response = self.receive().await;
        assert!(response.is_none(), "{} did not await this packet: {response:?}", self.client.id);
        Some(())
    }

    /// Connects, unless there is a connection. A session without expiry cannot be resumed.
    async fn connect(&mut self) -> Option<()> {
        if self.link.is_none() {
            self.link = Some(match self.options.is_persistent() {
                true => self.client.resume(self.options).await,
                false if self.has_connected => return None,
                false => self.client.connect(self.options).await,
            });
            self.has_connected = true;
        }
        Some(())
    }

    /// Handles the next packet, or loses the connection. Returns the packet if it is a response.
    async fn receive(&mut self) -> Option<Incoming> {
        let link = self.link.as_mut()?;
        // Giving up on a steady cluster would hide a lost message or notice.
        let packet = match self.client.shared.is_steady() {
            true => link.receive().await,
            false => link.response().await,
        };
        let connected = link.opened;
        let packet = match packet {
            Some(packet) if !self.client.loses_connection() => packet,
            Some(_) | None => {
                self.drop_link();
                return None;
            }
        };
        let receipt = match packet {
            Incoming::Publish(message, id) => {
                let is_exact = message.qos == QoS::ExactlyOnce;
                if id.is_none_or(|id| !is_exact || self.unreleased.insert(id)) {
                    self.deliver(&message, connected);
                }
                Outgoing::Ack(if is_exact { Ack::Received } else { Ack::Accepted }, id?)
            }
            Incoming::Ack { kind: Ack::Release, id, .. } => {
                self.unreleased.remove(&id);
                Outgoing::Ack(Ack::Complete, id)
            }
            response => return Some(response),
        };
        self.send(receipt).await;
        None
    }

    fn deliver(&self, message: &Message, connected: Duration) {
        let Message { ref topic, qos, retain, ref identifiers, is_duplicate, .. } = *message;
        let number = message.number.expect("no message on these topics is empty");
        let arrival = Arrival { number, topic, qos, retain, identifiers, is_duplicate, connected };
        let shared = &self.client.shared;
        self.history(|history| history.on_received(&arrival, &shared.findings));
        if message.is_labelled != self.labelled.contains(&number) {
            let detail = format!("message {number} on {topic} arrived with other properties");
            shared.findings.violated("AttributesPreserved", detail);
        }
        shared.count("QoS 0 deliveries", usize::from(qos == QoS::AtMostOnce));
    }

    async fn send(&mut self, packet: Outgoing) -> Option<()> {
        let sent = self.link.as_mut()?.send(packet).await;
        if sent.is_none() {
            self.link = None;
        }
        sent
    }

    /// Gives the connection up. That of a persistent session may live on as a zombie.
    fn drop_link(&mut self) {
        if let Some(link) = self.link.take()
            && self.options.is_persistent()
        {
            self.client.abandon(link);
        }
    }

    fn pick_topic(&mut self, last_levels: &[&str]) -> String {
        let last = self.client.rng.pick(last_levels);
        format!("echo/{}/{last}", self.client.id)
    }

    fn add_change(&self, change: Change) {
        self.history(|history| history.add_change(change, elapsed()));
    }

    fn is_waiting(&self) -> bool {
        self.history(|history| history.missing().is_some())
    }

    fn history<T>(&self, apply: impl FnOnce(&mut EchoHistory) -> T) -> T {
        let mut state = self.client.shared.state();
        apply(state.fleet.echoes.get_mut(&self.client.stream).expect("the switcher is running"))
    }
}
