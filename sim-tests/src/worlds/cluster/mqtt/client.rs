//! The behaviour that all MQTT clients share: connecting to any node, and leaving a connection open
//! while the next one takes the session over.

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::time::Duration;

use rmqtt_codec::types::QoS;
use tokio::time::{sleep, timeout};

use super::connection::{Ack, Connection, Incoming, Message, Outgoing, SessionOptions};
use super::{DATA, MqttWorkload, WILLS};
use crate::invariants::mqtt::ConnectionIndex;
use crate::plan::SimRng;
use crate::time::elapsed;
use crate::worlds::cluster::machine::{Machine, ip};
use crate::worlds::cluster::protocol_process::MQTT_PORT;

/// Mean backoff before a connection attempt.
const BACKOFF_MS: u64 = 50;
/// Time after which a client gives up on a response.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// The packet id that a replaced connection uses. No other packet of a client has it.
const STALE_ID: NonZeroU16 = NonZeroU16::new(1_000).expect("the id is not zero");
/// Longest delay between a CONNACK and the fault that is aimed at the connection.
const FAULT_DELAY_MS_MAX: u64 = 1_000;
/// Longest downtime after an aimed fault. Most downtimes are long enough for a failover.
const DOWN_MS_MAX: u64 = 4_000;

/// A client. It outlives its connections.
pub(super) struct Client {
    pub(super) shared: MqttWorkload,
    pub(super) id: String,
    /// The RNG stream, which identifies the client even if its id changes or is shared.
    pub(super) stream: u64,
    pub(super) rng: SimRng,
    /// The connection that the next one replaces.
    abandoned: Option<Link>,
}

/// A connection whose CONNECT was sent. After a method has returned `None`, it is of no more use.
pub(super) struct Link {
    shared: MqttWorkload,
    connection: Connection,
    pub(super) machine: usize,
    pub(super) index: ConnectionIndex,
    pub(super) options: SessionOptions,
    /// The Session Present flag.
    pub(super) is_resumed: bool,
    /// The time at which the CONNECT was sent.
    pub(super) opened: Duration,
    /// The reason code of the broker's DISCONNECT.
    pub(super) closed_with: Option<u8>,
}

impl Client {
    pub(super) fn new(shared: &MqttWorkload, id: String, stream: u64) -> Self {
        let rng = SimRng::new(shared.seed, stream);
        Self { shared: shared.clone(), id, stream, rng, abandoned: None }
    }

    /// Waits for a random time with the given mean.
    pub(super) async fn pause(&mut self, mean_ms: u64) {
        sleep(Duration::from_millis(self.rng.range(1, mean_ms.max(1) * 2))).await;
    }

    /// Pauses between two operations. Returns whether the workload is still active.
    pub(super) async fn next_round(&mut self) -> bool {
        self.pause(self.shared.plan.pause_ms).await;
        !self.shared.is_stopped()
    }

    /// Decides whether the connection breaks at the current packet.
    pub(super) fn loses_connection(&mut self) -> bool {
        let is_lost = !self.shared.is_stopped() && self.rng.chance(self.shared.plan.lost_percent);
        self.shared.count("lost packets", usize::from(is_lost));
        is_lost
    }

    /// Returns the options of a session without a will, in either protocol version.
    pub(super) fn options(&mut self, is_persistent: bool) -> SessionOptions {
        SessionOptions::new(self.rng.percent(50), is_persistent)
    }

    /// Connects to random nodes until one accepts.
    pub(super) async fn connect(&mut self, options: SessionOptions) -> Link {
        loop {
            if let Some(link) = self.try_connect(options).await {
                return link;
            }
        }
    }

    /// Connects to one random node. After a failure, the CONNECT may still take effect at any time.
    pub(super) async fn try_connect(&mut self, options: SessionOptions) -> Option<Link> {
        self.pause(BACKOFF_MS).await;
        let machine = self.pick_machine();
        self.connect_to(machine, options).await
    }

    fn pick_machine(&mut self) -> usize {
        self.rng.range(0, self.shared.endpoints.all().len() as u64 - 1) as usize
    }

    /// Connects to the persistent session of a client that never ends it.
    pub(super) async fn resume(&mut self, options: SessionOptions) -> Link {
        let link = self.connect(options).await;
        let findings = &self.shared.findings;
        self.shared.state().connections.on_resumed(&self.id, link.is_resumed, findings);
        self.shared.count("resumed sessions", usize::from(link.is_resumed));
        link
    }

    pub(super) async fn connect_to(
        &mut self,
        machine: usize,
        options: SessionOptions,
    ) -> Option<Link> {
        let address = SocketAddr::new(ip(machine), MQTT_PORT);
        let connection = Connection::open(address, options.is_v5).await?;
        let shared = self.shared.clone();
        let client_id = self.id.clone();
        let opened = elapsed();
        let index = shared.state().connections.add(&client_id, opened);
        let mut link = Link {
            shared,
            connection,
            machine,
            index,
            options,
            is_resumed: false,
            opened,
            closed_with: None,
        };
        link.log(&format!("opened to machine {machine}"));
        let will = Message::new(format!("{WILLS}{client_id}"), QoS::ExactlyOnce, Some(index));
        let token = self.shared.token;
        link.send(Outgoing::Connect { client_id, token, options, will }).await?;
        let Incoming::ConnAck { code: 0, is_present } = link.response().await? else { return None };
        link.is_resumed = is_present;
        self.shared.state().connections.on_accepted(index, elapsed());
        if let Some(replaced) = self.abandoned.take() {
            tokio::spawn(replaced.act_after_takeover(self.rng.percent(50)));
        }
        self.aim_fault(machine);
        Some(link)
    }

    /// Closes a connection, or leaves it open until the next one has been accepted. The client must
    /// go on to connect.
    pub(super) fn abandon(&mut self, link: Link) {
        self.abandoned = self.rng.percent(50).then_some(link);
    }

    /// With the plan's probability, soon kills or pauses the client's node, or any other, which may
    /// hold its session.
    fn aim_fault(&mut self, connected: usize) {
        if !self.rng.chance(self.shared.plan.aimed_percent) {
            return;
        }
        let any = self.pick_machine();
        let number = self.rng.pick(&[connected, any]);
        let how = self.rng.range(0, 2);
        let delay = Duration::from_millis(self.rng.range(1, FAULT_DELAY_MS_MAX));
        let down = Duration::from_millis(self.rng.range(10, DOWN_MS_MAX));
        let MqttWorkload { endpoints, observer, .. } = self.shared.clone();
        tokio::spawn(async move {
            sleep(delay).await;
            let is_target = |machine: &Machine| machine.number == number;
            if let Some(machine) = endpoints.aim(is_target) {
                observer.log_world(&format!("a fault is aimed at machine {number}"));
                machine.disrupt(how, down);
            }
        });
    }
}

impl Link {
    fn log(&self, event: &str) {
        self.shared.observer.log_client(&format!("MQTT connection {}: {event}", self.index));
    }

    pub(super) async fn send(&mut self, packet: Outgoing) -> Option<()> {
        self.log(&format!("sends {packet:?}"));
        self.connection.send(packet).await
    }

    /// Waits for the next packet. Cancellation loses nothing.
    pub(super) async fn receive(&mut self) -> Option<Incoming> {
        let packet = self.connection.receive().await;
        self.log(&format!("receives {packet:?}"));
        if let Some(Incoming::Disconnect(code)) = packet {
            assert!(!matches!(code, 0x81 | 0x82), "the broker rejected a valid packet: {code:#x}");
            self.closed_with = Some(code);
            return None;
        }
        packet
    }

    /// Waits for the next packet, for a limited time.
    pub(super) async fn response(&mut self) -> Option<Incoming> {
        timeout(RESPONSE_TIMEOUT, self.receive()).await.ok()?
    }

    /// Publishes a message of QoS 1 once. Returns `None` unless the broker has accepted it.
    pub(super) async fn publish(&mut self, message: Message) -> Option<()> {
        self.send(Outgoing::Publish(message, NonZeroU16::MIN)).await?;
        matches!(self.response().await?, Incoming::Ack { is_success: true, .. }).then_some(())
    }

    /// Records that the session served this connection at `began` or later. A node serves a session
    /// without expiry on its own, so that proves nothing.
    pub(super) fn on_acted(&self, began: Duration) {
        if self.options.is_persistent() {
            self.shared.state().connections.on_acted(self.index, began, &self.shared.findings);
        }
    }

    /// Uses a connection that a later one has replaced, until the broker closes it.
    async fn act_after_takeover(mut self, subscribes: bool) {
        self.shared.count("takeovers", 1);
        self.shared.state().replaced.insert(self.index);
        let qos = QoS::ExactlyOnce;
        let message = Message::new("unread".to_owned(), qos, Some(self.index));
        let packet = match subscribes {
            true => Outgoing::Subscribe(vec!["unused/#"], qos, STALE_ID),
            false => Outgoing::Publish(message, STALE_ID),
        };
        let sent = elapsed();
        _ = self.send(packet).await;
        while let Some(packet) = self.receive().await {
            match packet {
                Incoming::SubAck { id: STALE_ID, is_granted: true }
                | Incoming::Ack { kind: Ack::Received, id: STALE_ID, is_success: true } => {
                    self.on_acted(sent);
                }
                Incoming::Publish(Message { topic, number: Some(number), .. }, _)
                    if topic.starts_with(DATA) =>
                {
                    let published = self.shared.state().deliveries.sent(number);
                    self.on_acted(published);
                }
                _ => {}
            }
        }
        self.shared.state().replaced.remove(&self.index);
    }
}
