//! The MQTT probe of a mass-failure run: a persistent session that sends numbers to itself with
//! QoS 2, and must receive each exactly once and in order.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::time::Duration;

use rmqtt_codec::types::QoS;
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::mqtt::{SESSIONS_TOPIC, SessionRequest};
use sprawl_server_mqtt::MqttSettings;
use tokio::time::timeout;

use super::connection::{Ack, Connection, Incoming, Message, Outgoing, SessionOptions};
use crate::time::elapsed;
use crate::worlds::cluster::machine::ip;
use crate::worlds::cluster::mass_failure::{Feature, Probe, name_for_coordinator, partition};
use crate::worlds::cluster::protocol_process::MQTT_PORT;

/// The MQTT topic of each probe.
const TOPICS: [&str; 4] = ["probe/0", "probe/1", "probe/2", "probe/3"];
/// The packet ids of the publishes, one of which is in flight, and of the subscription.
const PUBLISH_ID: NonZeroU16 = NonZeroU16::MIN;
const SUBSCRIBE_ID: NonZeroU16 = NonZeroU16::MAX;

/// The client's part of its session.
struct Session {
    probe: Probe,
    client_id: String,
    topic: &'static str,
    is_subscribed: bool,
    /// The numbers of publishes that are complete, and of deliveries.
    published: usize,
    received: usize,
    /// The acknowledgement that the publish in flight waits for.
    awaited: Option<Ack>,
    /// The time of the next publish.
    due: Duration,
    /// The ids of the deliveries whose PUBREL has not arrived.
    unreleased: BTreeSet<NonZeroU16>,
}

/// Returns the topic that stores the probes' messages.
pub(crate) fn topic() -> TopicName {
    MqttSettings::default().topic
}

/// Runs the probe whose session is in the partition `number`.
pub(crate) async fn keep_session(mut probe: Probe, number: u32) {
    let partition_of = |id: &String| SessionRequest::partition_of(id);
    let client_id = name_for_coordinator("device", number, partition_of);
    let coordinators = vec![partition(SESSIONS_TOPIC, number)];
    probe.track(Feature::MqttSessions, &client_id, vec![(topic(), 0)], coordinators);
    let mut session = Session {
        probe,
        client_id,
        topic: TOPICS[number as usize],
        is_subscribed: false,
        published: 0,
        received: 0,
        awaited: None,
        due: Duration::ZERO,
        unreleased: BTreeSet::new(),
    };
    while session.connect_and_run().await.is_none() {}
    session.probe.on_verified(0);
}

impl Session {
    /// Uses one connection until every message has come back. Returns `None` if it breaks earlier.
    async fn connect_and_run(&mut self) -> Option<()> {
        let machine = self.probe.entry;
        let open = Connection::open(SocketAddr::new(ip(machine), MQTT_PORT), true);
        let mut connection = self.probe.exchange(machine, open).await?;
        let options = SessionOptions::new(true, true);
        let mut outgoing = Some(Outgoing::Connect {
            client_id: self.client_id.clone(),
            token: None,
            options,
            will: self.message(),
        });
        let mut is_connected = false;
        loop {
            let is_idle = is_connected && self.is_subscribed && self.awaited.is_none();
            if is_idle && outgoing.is_none() && elapsed() >= self.due {
                if !self.probe.is_stopped() {
                    self.awaited = Some(Ack::Received);
                    outgoing = self.continue_publish(false);
                } else if self.received >= self.published {
                    return Some(());
                }
                self.due = elapsed() + Probe::PAUSE;
            }
            let wait = if is_idle { self.due.saturating_sub(elapsed()) } else { Probe::PAUSE };
            let exchange = async {
                if let Some(packet) = outgoing {
                    connection.send(packet).await?;
                }
                timeout(wait, connection.receive()).await.map_or(Some(None), |got| got.map(Some))
            };
            outgoing = match self.probe.exchange(machine, exchange).await? {
                Some(packet) => match self.on_packet(packet) {
                    Ok(response) => {
                        is_connected = true;
                        response
                    }
                    Err(error) => {
                        self.probe.on_error(&error).await;
                        return None;
                    }
                },
                None => None,
            };
        }
    }

    /// Returns the response to a packet, or the error that it reports.
    fn on_packet(&mut self, packet: Incoming) -> Result<Option<Outgoing>, String> {
        Ok(match packet {
            Incoming::ConnAck { code: 0, is_present, .. } if self.is_subscribed => {
                self.probe.expect("the Session Present flag", is_present.into(), 1);
                self.continue_publish(true)
            }
            Incoming::ConnAck { code: 0, .. } => {
                Some(Outgoing::Subscribe(vec![self.topic], QoS::ExactlyOnce, SUBSCRIBE_ID))
            }
            Incoming::SubAck { is_granted: true, .. } => {
                self.is_subscribed = true;
                None
            }
            Incoming::Ack { kind: Ack::Received, is_success: true, .. } => {
                self.awaited = Some(Ack::Complete);
                self.continue_publish(false)
            }
            // A repeated PUBREL may find the packet id already released.
            Incoming::Ack { kind: Ack::Complete, .. } => {
                self.awaited = None;
                self.published += 1;
                None
            }
            Incoming::Ack { kind: Ack::Release, id, .. } => {
                self.unreleased.remove(&id);
                Some(Outgoing::Ack(Ack::Complete, id))
            }
            Incoming::Publish(message, Some(id)) => {
                if self.unreleased.insert(id) {
                    let number = message.number.map_or(u64::MAX, |number| number as u64);
                    self.probe.expect("the next delivery", number, self.received as u64);
                    self.received += 1;
                    self.probe.on_progress(0);
                }
                Some(Outgoing::Ack(Ack::Received, id))
            }
            Incoming::ConnAck { code, .. } => return Err(format!("CONNACK with code {code:#x}")),
            Incoming::Disconnect(code) => return Err(format!("DISCONNECT with code {code:#x}")),
            other => return Err(format!("{other:?}")),
        })
    }

    /// Returns the packet that continues the publish in flight, if there is one.
    fn continue_publish(&self, is_duplicate: bool) -> Option<Outgoing> {
        Some(match self.awaited? {
            Ack::Complete => Outgoing::Ack(Ack::Release, PUBLISH_ID),
            _ => Outgoing::Publish(Message { is_duplicate, ..self.message() }, PUBLISH_ID),
        })
    }

    fn message(&self) -> Message {
        Message::new(self.topic.to_owned(), QoS::ExactlyOnce, Some(self.published))
    }
}
