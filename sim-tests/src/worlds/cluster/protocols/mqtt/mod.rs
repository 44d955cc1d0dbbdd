//! Four MQTT clients that draw their packets with all flags and properties, in MQTT 3.1.1 and 5. A
//! model predicts every packet that any of them gets.
//!
//! In each step, one client acts, and then all clients read until the broker owes them nothing. A
//! client may hold its acknowledgements back over several steps, so that messages wait for its
//! Receive Maximum, expire, and are sent again when it resumes its session.

mod connecting;
mod exchange;
mod model;
mod publishing;
mod receiving;
mod subscribing;
mod wire;

use std::collections::BTreeMap;
use std::num::NonZeroU16;

use anyhow::{Context as _, Result};
use rmqtt_codec::v5::Packet;

use model::Model;
use receiving::Hold;
use wire::Answer;

use super::stage::Stage;
use super::{ModelClient, pick_from};
use crate::plan::SimRng;
use crate::worlds::cluster::mqtt::connection::Connection;

pub(super) const EVENTS: &[&str] = &[
    "MQTT deliveries",
    "MQTT retained deliveries",
    "MQTT shared deliveries",
    "MQTT redeliveries",
    "MQTT full windows",
    "MQTT oversized messages",
    "MQTT expired messages",
    "MQTT aliases used",
    "MQTT messages from Kafka",
    "MQTT repeated publishes",
    "MQTT resumed sessions",
    "MQTT takeovers",
    "MQTT wills",
    "MQTT timers awaited",
    "MQTT refused connections",
    "MQTT protocol errors",
];

const CLIENTS: [&str; 4] = ["sensor", "gateway/1", "größe", "4"];

/// The kinds of steps.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Connect,
    ConnectOnce,
    Disconnect,
    BreakProtocol,
    Publish,
    PublishThroughKafka,
    Release,
    Subscribe,
    Unsubscribe,
    Hold,
    Ping,
}

pub(super) struct Client {
    stage: Stage,
    rng: SimRng,
    model: Model,
    /// The connection of each client that has one.
    links: BTreeMap<&'static str, Link>,
    /// The number of messages that have been drawn, which makes their payloads differ.
    drawn: u64,
}

/// A connection, and the state that ends with it.
struct Link {
    connection: Connection,
    is_v5: bool,
    /// The most deliveries that may be in flight.
    window: usize,
    /// The Maximum Packet Size.
    bytes_max: Option<usize>,
    aliases: BTreeMap<NonZeroU16, &'static str>,
    hold: Hold,
    /// The answers that the broker owes, in the order of their requests.
    awaited: Vec<Answer>,
}

impl ModelClient for Client {
    type Step = Step;

    const STEPS: &[(Step, u64)] = &[
        (Step::Connect, 8),
        (Step::ConnectOnce, 1),
        (Step::Disconnect, 5),
        (Step::BreakProtocol, 1),
        (Step::Publish, 20),
        (Step::PublishThroughKafka, 3),
        (Step::Release, 2),
        (Step::Subscribe, 12),
        (Step::Unsubscribe, 3),
        (Step::Hold, 3),
        (Step::Ping, 1),
    ];

    async fn on_placement(&mut self) -> Result<()> {
        // A client may connect to any node, but its connection must not notice the change.
        self.settle().await
    }

    async fn take(&mut self, step: Step) -> Result<()> {
        let connected = pick_from(&mut self.rng, self.links.keys().copied());
        let absent = CLIENTS.into_iter().filter(|client| !self.links.contains_key(client));
        let absent = pick_from(&mut self.rng, absent).filter(|_| self.rng.percent(75));
        let newcomer = absent.unwrap_or_else(|| self.rng.pick(&CLIENTS));
        let Some(client) = connected else { return self.connect(newcomer).await };
        match step {
            Step::Connect => self.connect(newcomer).await,
            Step::ConnectOnce => self.connect_once(client).await,
            Step::Disconnect => self.disconnect(client).await,
            Step::BreakProtocol => self.break_protocol(client).await,
            Step::Publish => self.publish(client).await,
            Step::PublishThroughKafka => self.publish_through_kafka().await,
            Step::Release => self.release(client).await,
            Step::Subscribe => self.subscribe(client).await,
            Step::Unsubscribe => self.unsubscribe(client).await,
            Step::Hold => self.change_hold(client).await,
            Step::Ping => {
                self.request(client, Packet::PingRequest, Answer::Pong).await?;
                self.settle().await
            }
        }
    }

    async fn conclude(&mut self) -> Result<()> {
        for client in CLIENTS {
            // A client may return at once, to stop a timer.
            while self.links.contains_key(client) {
                self.disconnect(client).await?;
            }
        }
        self.read_through_kafka().await
    }
}

impl Client {
    pub(super) fn new(stage: &Stage, rng: SimRng) -> Self {
        let links = BTreeMap::new();
        Self { stage: stage.clone(), rng, model: Model::default(), links, drawn: 0 }
    }

    fn link(&mut self, client: &str) -> &mut Link {
        self.links.get_mut(client).expect("the client is connected")
    }

    async fn send(&mut self, client: &'static str, packet: Packet) -> Result<()> {
        self.stage.log(|| format!("{client} sends {}", describe(&packet)));
        let link = self.link(client);
        let sent = link.connection.send_packet(wire::in_version(packet, link.is_v5)).await;
        sent.with_context(|| format!("the connection of {client} is closed"))
    }

    /// Sends a packet to which the broker owes an answer.
    async fn request(
        &mut self,
        client: &'static str,
        packet: Packet,
        answer: Answer,
    ) -> Result<()> {
        self.link(client).awaited.push(answer);
        self.send(client, packet).await
    }

    /// Draws a packet id that the client does not use. There are few, so that each is used again.
    fn draw_packet_id(&mut self, client: &str) -> NonZeroU16 {
        let first = self.rng.pick(&[1, 1, 2, u16::MAX]);
        let session = &self.model.sessions[client];
        let awaited = &self.links[client].awaited;
        let mut ids = (first..=u16::MAX).chain(1..).filter_map(NonZeroU16::new);
        let free = ids.find(|id| {
            !session.unreleased.contains_key(id) && !awaited.contains(&Answer::PubAck(*id))
        });
        free.expect("some id is free")
    }
}

/// Describes a packet, with the start of its payload, which the library leaves out.
fn describe(packet: &Packet) -> String {
    match packet {
        Packet::Publish(publish) => describe_publish(publish),
        other => format!("{other:?}"),
    }
}

fn describe_publish(publish: &rmqtt_codec::types::Publish) -> String {
    let start = &publish.payload[..publish.payload.len().min(12)];
    format!("\"{}\" in {publish:?}", start.escape_ascii())
}
