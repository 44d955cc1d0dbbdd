//! An MQTT 3.1.1 client with a persistent session, which subscribes to the records that Kafka
//! transactions write to the split topic.

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rmqtt_codec::types::QoS;
use rmqtt_codec::v3::{Codec, Connect, ConnectAckReason, Packet, SubscribeReturnCode};
use sprawl_server_mqtt::MqttRule;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::codec::{Decoder, Encoder};

use super::batches::{MQTT_PREFIX, record_id};
use super::client::{BACKOFF_MS, Client};
use crate::invariants::kafka::{Reader, SPLIT};
use crate::worlds::cluster::protocol_process::MQTT_PORT;

/// Time without a packet after which the client tries another node.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the rule with which nodes map the keys of the split topic to MQTT topic names.
pub(in crate::worlds::cluster) fn mqtt_rule() -> MqttRule {
    format!("{MQTT_PREFIX}#={SPLIT}").parse().expect("the rule is valid")
}

struct Connection {
    stream: TcpStream,
    codec: Codec,
    received: BytesMut,
}

impl Connection {
    async fn send(&mut self, packet: Packet) -> Option<()> {
        let mut bytes = BytesMut::new();
        self.codec.encode(packet, &mut bytes).expect("the packet is valid");
        self.stream.write_all(&bytes).await.ok()?;
        self.stream.flush().await.ok()
    }

    async fn receive(&mut self) -> Option<Packet> {
        loop {
            let decoded = self.codec.decode(&mut self.received);
            if let Some((packet, _)) = decoded.expect("the broker's packet is valid") {
                return Some(packet);
            }
            let read = timeout(IDLE_TIMEOUT, self.stream.read_buf(&mut self.received));
            read.await.ok()?.ok().filter(|bytes| *bytes > 0)?;
        }
    }
}

impl Client {
    pub(super) async fn subscribe_over_mqtt(mut self) {
        loop {
            self.pause(BACKOFF_MS).await;
            if self.shared.has_topics() {
                self.run_mqtt_connection().await;
            }
        }
    }

    async fn run_mqtt_connection(&mut self) -> Option<()> {
        let address = SocketAddr::new(self.pick_host()?, MQTT_PORT);
        let stream = timeout(IDLE_TIMEOUT, TcpStream::connect(address)).await.ok()?.ok()?;
        let mut link = Connection { stream, codec: Codec::default(), received: BytesMut::new() };
        let connect = Connect {
            clean_session: false,
            client_id: "kafka-subscriber".into(),
            username: self.shared.token.map(|_| "token".into()),
            password: self.shared.token.map(Bytes::from),
            ..Connect::default()
        };
        link.send(Packet::Connect(Box::new(connect))).await?;
        loop {
            match link.receive().await? {
                Packet::ConnectAck(ack)
                    if ack.return_code != ConnectAckReason::ConnectionAccepted =>
                {
                    return None;
                }
                Packet::ConnectAck(_) if self.shared.state().mqtt_subscribed_at.is_none() => {
                    let topic_filters = vec![(format!("{MQTT_PREFIX}#").into(), QoS::AtLeastOnce)];
                    link.send(Packet::Subscribe { packet_id: NonZeroU16::MIN, topic_filters })
                        .await?;
                }
                Packet::SubscribeAck { status, .. } => {
                    if status.contains(&SubscribeReturnCode::Failure) {
                        return None;
                    }
                    self.log("has subscribed over MQTT");
                    let state = &mut *self.shared.state();
                    state.mqtt_subscribed_at = Some(state.records.next_id());
                }
                Packet::Publish(publish) => {
                    if self.breaks_connection() {
                        return None;
                    }
                    self.on_received(Reader::Mqtt, record_id(&publish.payload));
                    self.shared.count("MQTT deliveries", 1);
                    if let Some(packet_id) = publish.packet_id {
                        link.send(Packet::PublishAck { packet_id }).await?;
                    }
                }
                _ => {}
            }
        }
    }
}
