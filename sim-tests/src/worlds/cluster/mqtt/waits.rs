//! The waits of MQTT clients: the requests of a connection that the broker has yet to answer, and
//! the probe of deliveries and takeovers.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::time::Duration;

use rmqtt_codec::types::QoS;
use rmqtt_codec::{MqttPacket, v3, v5};

use super::connection::{Ack, Connection, FAILURE, Incoming, Message, Outgoing, SessionOptions};
use crate::invariants::waits::{MQTT_DELIVERY, MQTT_REQUEST, TAKEOVER, Wait};
use crate::time::elapsed;
use crate::worlds::cluster::machine::ip;
use crate::worlds::cluster::protocol_process::MQTT_PORT;
use crate::worlds::cluster::waits::Prober;

/// The time for which the broker lingers after it has shut a connection down. madsim does not pass
/// a shutdown on, so a client that gets no DISCONNECT learns of it only then.
const LINGER: Duration = Duration::from_secs(1);
/// The longest read of data that has already arrived. madsim sleeps until the time of arrival, and
/// for 1 ms even if that has passed. The rest is for the turns of other tasks.
const READY_READ_MAX: Duration = Duration::from_micros(1_100);
const TOPIC: &str = "waits/mqtt";
const SUBSCRIBER: &str = "waits-subscriber";

/// The packets that the broker owes a connection, oldest first, each with the time of its request.
#[derive(Default)]
pub(super) struct Unanswered {
    responses: VecDeque<(&'static str, Duration)>,
    /// The time of the latest response. The broker may serve requests in turn.
    answered: Duration,
}

/// Returns the name of a packet of either version, and of the response that a client's gets.
macro_rules! names {
    ($version:ident, $packet:expr) => {
        match $packet {
            $version::Packet::Connect { .. } => ("CONNECT", Some("CONNACK")),
            $version::Packet::ConnectAck { .. } => ("CONNACK", None),
            $version::Packet::Publish(publish) => match publish.qos {
                QoS::AtMostOnce => ("PUBLISH", None),
                QoS::AtLeastOnce => ("PUBLISH", Some("PUBACK")),
                QoS::ExactlyOnce => ("PUBLISH", Some("PUBREC")),
            },
            $version::Packet::PublishAck { .. } => ("PUBACK", None),
            $version::Packet::PublishReceived { .. } => ("PUBREC", Some("PUBREL")),
            $version::Packet::PublishRelease { .. } => ("PUBREL", Some("PUBCOMP")),
            $version::Packet::PublishComplete { .. } => ("PUBCOMP", None),
            $version::Packet::Subscribe { .. } => ("SUBSCRIBE", Some("SUBACK")),
            $version::Packet::SubscribeAck { .. } => ("SUBACK", None),
            $version::Packet::Unsubscribe { .. } => ("UNSUBSCRIBE", Some("UNSUBACK")),
            $version::Packet::UnsubscribeAck { .. } => ("UNSUBACK", None),
            $version::Packet::PingRequest => ("PINGREQ", Some("PINGRESP")),
            $version::Packet::PingResponse => ("PINGRESP", None),
            _ => ("DISCONNECT or AUTH", None),
        }
    };
}

fn names(packet: &MqttPacket) -> (&'static str, Option<&'static str>) {
    match packet {
        // A PUBREC that refuses a message ends the exchange.
        MqttPacket::V5(v5::Packet::PublishReceived(ack)) if ack.reason_code as u8 >= FAILURE => {
            ("PUBREC", None)
        }
        MqttPacket::V5(packet) => names!(v5, packet),
        MqttPacket::V3(packet) => names!(v3, packet),
        MqttPacket::Version(_) => unreachable!("the codec has a version"),
    }
}

impl Unanswered {
    pub(super) fn on_send(&mut self, packet: &MqttPacket) {
        let (_, response) = names(packet);
        self.responses.extend(response.map(|name| (name, elapsed())));
    }

    pub(super) fn on_receive(&mut self, packet: &MqttPacket) {
        let (response, _) = names(packet);
        if let Some(position) = self.responses.iter().position(|(name, _)| *name == response) {
            self.responses.remove(position);
            self.answered = elapsed();
        }
    }

    /// Awaits a read from the socket, and returns `None` if the connection has ended.
    pub(super) async fn during(&self, read: impl Future<Output = io::Result<usize>>) -> Option<()> {
        let mut read_in_progress = Read { unanswered: self, began: elapsed(), linger: LINGER };
        read.await.ok().filter(|count| *count > 0)?;
        read_in_progress.linger = Duration::ZERO;
        drop(read_in_progress);
        Some(())
    }
}

/// A read from the socket. When it ends or is cancelled, it reports the oldest missing response.
struct Read<'a> {
    unanswered: &'a Unanswered,
    began: Duration,
    /// The time for which the broker may already have answered by closing the connection.
    linger: Duration,
}

impl Drop for Read<'_> {
    fn drop(&mut self) {
        let Unanswered { responses, answered } = self.unanswered;
        let Some(&(response, began)) = responses.front() else { return };
        let ended = elapsed();
        // Only a read that blocks shows that the response had not arrived. The client may have been
        // busy before.
        if ended > self.began + READY_READ_MAX {
            let due = began.max(*answered) + self.linger;
            Wait { kind: MQTT_REQUEST, began, due, ended }.report(|| format!("an MQTT {response}"));
        }
    }
}

/// Waits for two messages as a subscriber, and then for the end of its replaced connection. Each
/// connection goes to a random node.
pub(crate) async fn await_delivery_and_takeover(prober: Prober) -> Option<()> {
    let transient = SessionOptions::new(prober.draw(1) == 1, false);
    let options = SessionOptions::new(prober.draw(1) == 1, prober.draw(1) == 1);
    let mut publisher = connect(&prober, "waits-publisher", transient).await?;
    let mut subscriber = connect(&prober, SUBSCRIBER, options).await?;
    subscriber.send(Outgoing::Subscribe(vec![TOPIC], QoS::AtLeastOnce, NonZeroU16::MIN)).await?;
    let Incoming::SubAck { is_granted: true, .. } = subscriber.receive().await? else {
        return None;
    };
    for number in 0..2 {
        let delivery = async {
            let Incoming::Publish(_, id) = subscriber.receive().await? else { return None };
            subscriber.send(Outgoing::Ack(Ack::Accepted, id?)).await
        };
        let publish = async {
            let message = Message::new(TOPIC.to_owned(), QoS::AtLeastOnce, Some(number));
            publisher.send(Outgoing::Publish(message, NonZeroU16::MIN)).await?;
            let response = publisher.receive().await?;
            matches!(response, Incoming::Ack { is_success: true, .. }).then_some(())
        };
        let what = "a message for an MQTT subscriber";
        prober.time(MQTT_DELIVERY, what, Duration::ZERO, delivery, publish).await?;
    }
    let closed = async {
        while !matches!(subscriber.receive().await, None | Some(Incoming::Disconnect(_))) {}
        Some(())
    };
    let takeover =
        async { connect(&prober, SUBSCRIBER, transient).await?.send(Outgoing::LEAVE).await };
    let what = "the end of a replaced MQTT connection";
    let linger = if options.is_v5 { Duration::ZERO } else { LINGER };
    prober.time(TAKEOVER, what, linger, closed, takeover).await?;
    publisher.send(Outgoing::LEAVE).await
}

async fn connect(prober: &Prober, client_id: &str, options: SessionOptions) -> Option<Connection> {
    let address = SocketAddr::new(ip(prober.machine()?.number), MQTT_PORT);
    let mut connection = Connection::open(address, options.is_v5).await?;
    let client_id = client_id.to_owned();
    let token = prober.endpoints.admin_token();
    let will = Message::new(TOPIC.to_owned(), QoS::AtMostOnce, None);
    connection.send(Outgoing::Connect { client_id, token, options, will }).await?;
    let response = connection.receive().await?;
    matches!(response, Incoming::ConnAck { code: 0, .. }).then_some(connection)
}
