//! An MQTT 3.1.1 client with a persistent session, which subscribes to the records that Kafka
//! transactions write to the split topic.

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::time::Duration;

use bytes::Bytes;
use rmqtt_codec::MqttPacket;
use rmqtt_codec::types::QoS;
use rmqtt_codec::v3::{Connect, ConnectAckReason, Packet, SubscribeReturnCode};
use sprawl_server_mqtt::MqttRule;
use tokio::time::timeout;

use super::batches::{MQTT_PREFIX, record_id};
use super::client::{BACKOFF_MS, Client};
use crate::invariants::kafka::{Reader, SPLIT};
use crate::worlds::cluster::mqtt::connection::Connection;
use crate::worlds::cluster::protocol_process::MQTT_PORT;

/// Time without a packet after which the client tries another node.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the rule with which nodes map the keys of the split topic to MQTT topic names.
pub(in crate::worlds::cluster) fn mqtt_rule() -> MqttRule {
    format!("{MQTT_PREFIX}#={SPLIT}").parse().expect("the rule is valid")
}

async fn send(link: &mut Connection, packet: Packet) -> Option<()> {
    link.send_packet(MqttPacket::V3(packet)).await
}

async fn receive(link: &mut Connection) -> Option<Packet> {
    match timeout(IDLE_TIMEOUT, link.receive_packet()).await.ok()?? {
        MqttPacket::V3(packet) => Some(packet),
        MqttPacket::V5(_) | MqttPacket::Version(_) => unreachable!("the codec has a version"),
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
        let mut link = Connection::open(address, false).await?;
        let connect = Connect {
            clean_session: false,
            client_id: "kafka-subscriber".into(),
            username: self.shared.token.map(|_| "token".into()),
            password: self.shared.token.map(Bytes::from),
            ..Connect::default()
        };
        send(&mut link, Packet::Connect(Box::new(connect))).await?;
        loop {
            match receive(&mut link).await? {
                Packet::ConnectAck(ack)
                    if ack.return_code != ConnectAckReason::ConnectionAccepted =>
                {
                    return None;
                }
                Packet::ConnectAck(_) if self.shared.state().mqtt_subscribed_at.is_none() => {
                    let topic_filters = vec![(format!("{MQTT_PREFIX}#").into(), QoS::AtLeastOnce)];
                    send(
                        &mut link,
                        Packet::Subscribe { packet_id: NonZeroU16::MIN, topic_filters },
                    )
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
                        send(&mut link, Packet::PublishAck { packet_id }).await?;
                    }
                }
                _ => {}
            }
        }
    }
}
