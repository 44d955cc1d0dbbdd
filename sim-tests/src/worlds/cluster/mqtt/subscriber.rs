//! Subscribers. They reconnect to any node until the workload stops, and then stay connected.

use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::time::Duration;

use rmqtt_codec::types::QoS;
use tokio::time::timeout;

use super::client::{Client, Link};
use super::connection::{Ack, Incoming, Message, Outgoing, SessionOptions};
use super::{DATA, STATE, WILLS};
use crate::invariants::claims::Confirmation;
use crate::invariants::mqtt::{RetainedValues, SubscriptionIndex};
use crate::time::elapsed;

/// The filters that match all published messages, all retained ones, and all wills.
pub(super) const DATA_FILTER: &str = "data/+/+";
const STATE_FILTER: &str = "state/#";
const WILLS_FILTER: &str = "wills/+";
/// The filter whose subscribers share the published messages.
pub(super) const SHARED_FILTER: &str = "$share/workers/data/+/+";
/// The most unacknowledged messages of a worker that speaks MQTT 5.
const WORKER_WINDOW: Option<NonZeroU16> = NonZeroU16::new(8);
/// The range of the time for which a subscriber keeps a connection.
const CONNECTED_MS: (u64, u64) = (300, 6_000);

/// A subscriber's part of its session.
struct Session {
    filters: Vec<&'static str>,
    qos: QoS,
    subscription: SubscriptionIndex,
    /// The time of the first SUBSCRIBE.
    subscribed: Duration,
    is_granted: bool,
    /// Whether the subscriber neither loses nor gives up its connections.
    is_reliable: bool,
    /// The ids of the QoS 2 messages whose PUBREL has not arrived.
    unreleased: BTreeSet<NonZeroU16>,
    values: RetainedValues,
}

impl Session {
    fn is_shared(&self) -> bool {
        self.filters.contains(&SHARED_FILTER)
    }
}

impl Client {
    /// Consumes all messages in one persistent session. With QoS 2, it also consumes the wills.
    pub(super) async fn run_subscriber(mut self, qos: QoS) {
        let wills = (qos == QoS::ExactlyOnce).then_some(WILLS_FILTER);
        let filters = [DATA_FILTER].into_iter().chain(wills).collect();
        let options = self.options(true);
        let mut session = self.new_session(filters, qos);
        loop {
            let mut link = self.resume(options).await;
            self.consume(&mut link, &mut session).await;
            self.abandon(link);
        }
    }

    /// Consumes all messages and retained values, in a new session for each connection. Half of the
    /// sessions are persistent.
    pub(super) async fn run_watcher(mut self) {
        let name = self.id.clone();
        for number in 0..=u64::MAX {
            let is_persistent = self.rng.percent(50);
            // A reused client id would make the session resume.
            self.id = if is_persistent { format!("{name}-{number}") } else { name.clone() };
            let options = self.options(is_persistent);
            let mut link = self.connect(options).await;
            let mut session = self.new_session(vec![DATA_FILTER, STATE_FILTER], QoS::ExactlyOnce);
            self.consume(&mut link, &mut session).await;
            self.shared.state().deliveries.on_ended(session.subscription);
            _ = link.send(Outgoing::END).await;
        }
    }

    /// Consumes the wills and stays connected, so that it sees them when they are published.
    pub(super) async fn run_monitor(mut self) {
        let session = self.new_session(vec![WILLS_FILTER], QoS::ExactlyOnce);
        let options = self.options(true);
        let mut session = Session { is_reliable: true, ..session };
        loop {
            let mut link = self.resume(options).await;
            self.consume(&mut link, &mut session).await;
        }
    }

    /// Consumes a part of the messages of a shared subscription.
    pub(super) async fn run_worker(mut self, subscription: SubscriptionIndex) {
        let options = SessionOptions { receive_max: WORKER_WINDOW, ..self.options(true) };
        let session = self.new_session(vec![SHARED_FILTER], QoS::AtLeastOnce);
        let mut session = Session { subscription, ..session };
        loop {
            let mut link = self.resume(options).await;
            self.consume(&mut link, &mut session).await;
        }
    }

    /// Subscribes to the retained values through one node.
    pub(super) async fn read_retained(mut self, machine: usize) {
        while !self.next_round().await {
            let options = self.options(false);
            let Some(mut link) = self.connect_to(machine, options).await else { continue };
            let mut session = self.new_session(vec![STATE_FILTER], QoS::AtLeastOnce);
            self.consume(&mut link, &mut session).await;
        }
    }

    fn new_session(&self, filters: Vec<&'static str>, qos: QoS) -> Session {
        Session {
            filters,
            qos,
            subscription: self.shared.state().deliveries.add_subscription(&self.id, qos),
            subscribed: elapsed(),
            is_granted: false,
            is_reliable: false,
            unreleased: BTreeSet::new(),
            values: RetainedValues::new(),
        }
    }

    /// Receives messages until the connection is lost, or the subscriber gives it up.
    async fn consume(&mut self, link: &mut Link, session: &mut Session) -> Option<()> {
        if session.filters.contains(&STATE_FILTER) {
            self.report_values(session);
        }
        if !session.is_granted {
            let filters = session.filters.clone();
            link.send(Outgoing::Subscribe(filters, session.qos, NonZeroU16::MIN)).await?;
        }
        let end = elapsed() + Duration::from_millis(self.rng.range(CONNECTED_MS.0, CONNECTED_MS.1));
        loop {
            let packet = match timeout(end.saturating_sub(elapsed()), link.receive()).await {
                Ok(packet) => packet?,
                Err(_) if self.shared.is_stopped() || session.is_reliable => link.receive().await?,
                Err(_) => return None,
            };
            // The connection breaks before the packet arrives, or before its response leaves.
            let is_lost = !session.is_reliable && self.loses_connection();
            let is_handled = self.rng.percent(50);
            if is_lost && !is_handled {
                return None;
            }
            let response = match packet {
                Incoming::SubAck { is_granted, .. } => {
                    if !is_granted {
                        return None;
                    }
                    if link.options.is_persistent() {
                        self.check_subscribed(session, link.opened);
                    }
                    self.on_granted(session);
                    None
                }
                Incoming::Publish(message, id) => self.on_publish(link, session, &message, id),
                Incoming::Ack { kind: Ack::Release, id, .. } => {
                    session.unreleased.remove(&id);
                    Some(Outgoing::Ack(Ack::Complete, id))
                }
                other => panic!("the broker sent a subscriber an unexpected packet: {other:?}"),
            };
            if is_lost {
                return None;
            }
            if let Some(response) = response {
                link.send(response).await?;
            }
        }
    }

    /// Checks that a persistent session has committed the subscriptions that a SUBACK confirms.
    fn check_subscribed(&self, session: &Session, sent: Duration) {
        for filter in &session.filters {
            let subscribed =
                Confirmation::Subscribed { client: self.id.clone(), filter: (*filter).to_owned() };
            self.shared.observer.claims(|claims| claims.check_confirmed(&subscribed, sent));
        }
    }

    fn on_granted(&self, session: &mut Session) {
        session.is_granted = true;
        let mut state = self.shared.state();
        if session.filters.contains(&DATA_FILTER) || session.is_shared() {
            state.deliveries.on_granted(session.subscription, elapsed());
        }
        if session.filters.contains(&WILLS_FILTER) {
            state.are_wills_consumed = true;
        }
    }

    /// Passes a message to the application unless it is a known duplicate. Returns the response.
    fn on_publish(
        &self,
        link: &Link,
        session: &mut Session,
        message: &Message,
        id: Option<NonZeroU16>,
    ) -> Option<Outgoing> {
        let id = id.expect("messages and subscriptions have QoS 1 or 2");
        let kind = if message.qos == QoS::ExactlyOnce { Ack::Received } else { Ack::Accepted };
        if kind == Ack::Received && !session.unreleased.insert(id) {
            self.shared.count("QoS 2 duplicates discarded", 1);
        } else {
            self.deliver(link, session, message);
        }
        Some(Outgoing::Ack(kind, id))
    }

    fn deliver(&self, link: &Link, session: &mut Session, message: &Message) {
        let topic = message.topic.as_str();
        let findings = &self.shared.findings;
        let mut state = self.shared.state();
        let event = match message.number {
            Some(number) if topic.starts_with(DATA) => {
                let subscription = session.subscription;
                let qos = message.qos;
                match state.deliveries.on_received(subscription, topic, qos, number, findings) {
                    true => "redeliveries",
                    false if session.is_shared() => "shared deliveries",
                    false => "deliveries",
                }
            }
            Some(index) if topic.starts_with(WILLS) => {
                state.connections.on_will(index, &self.id, elapsed(), findings);
                "wills"
            }
            Some(number) => {
                state.retained.on_received(
                    &mut session.values,
                    session.subscribed,
                    topic,
                    number,
                    findings,
                );
                if message.retain { "retained values read" } else { "retained values replaced" }
            }
            None => {
                session.values.remove(topic);
                "retained values deleted"
            }
        };
        // Shared messages do not pass through the session, so they prove nothing about it.
        let data =
            if topic.starts_with(DATA) && !session.is_shared() { message.number } else { None };
        let published = data.map(|number| state.deliveries.sent(number));
        drop(state);
        if let Some(published) = published {
            link.on_acted(published);
        }
        if topic.starts_with(STATE) {
            self.report_values(session);
        }
        self.shared.count(event, 1);
    }

    fn report_values(&self, session: &Session) {
        self.shared.state().values.insert(self.stream, (self.id.clone(), session.values.clone()));
    }
}
