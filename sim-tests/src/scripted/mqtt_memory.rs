//! MQTT publishes to a node whose memory is exhausted.

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::{self, Packet};
use rmqtt_codec::{MqttCodec, MqttPacket};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_util::codec::{Decoder as _, Encoder as _};

use super::harness::with_mqtt;
use crate::time::elapsed;

/// The time for which a node lets a publish wait for memory.
const MEMORY_WAIT: Duration = Duration::from_secs(30);
/// The number of messages in a batch.
const BATCH: u16 = 3;
/// Long enough for each message of a batch to use up a wait of its own.
const EXHAUSTED_FOR: Duration = Duration::from_secs(100);
/// The lowest reason code that reports a failure.
const FAILURE: u8 = 0x80;

/// An MQTT 5 client with a persistent session, whose QoS 2 messages the session task stores.
struct Publisher {
    stream: TcpStream,
    codec: MqttCodec,
    received: BytesMut,
}

impl Publisher {
    async fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).await.expect("the node listens");
        let codec = MqttCodec::V5(v5::Codec::default());
        let mut publisher = Self { stream, codec, received: BytesMut::new() };
        let connect = v5::Connect {
            client_id: "publisher".into(),
            session_expiry_interval_secs: 3_600,
            keep_alive: 0,
            ..v5::Connect::default()
        };
        publisher.send(vec![Packet::Connect(Box::new(connect))]).await;
        match publisher.receive().await {
            Packet::ConnectAck(ack) => assert_eq!(ack.reason_code as u8, 0),
            other => panic!("expected CONNACK, got {other:?}"),
        }
        publisher
    }

    /// Publishes a batch with QoS 2, and returns the number of messages that the node accepts.
    async fn publish_batch(&mut self) -> u16 {
        self.send((1..=BATCH).map(publish_packet).collect()).await;
        let mut accepted = 0;
        for id in 1..=BATCH {
            match self.receive().await {
                Packet::PublishReceived(ack) => {
                    assert_eq!(ack.packet_id.get(), id);
                    accepted += u16::from((ack.reason_code as u8) < FAILURE);
                }
                other => panic!("expected PUBREC, got {other:?}"),
            }
        }
        accepted
    }

    /// Sends packets in one write, so that the node reads all before it starts on the first.
    async fn send(&mut self, packets: Vec<Packet>) {
        let mut bytes = BytesMut::new();
        for packet in packets {
            self.codec.encode(MqttPacket::V5(packet), &mut bytes).expect("the packet is valid");
        }
        self.stream.write_all(&bytes).await.expect("the connection is open");
        self.stream.flush().await.expect("the connection is open");
    }

    async fn receive(&mut self) -> Packet {
        loop {
            match self.codec.decode(&mut self.received).expect("the node's packet is valid") {
                Some((MqttPacket::V5(packet), _)) => return packet,
                Some(_) => unreachable!("the codec has a version"),
                None => {}
            }
            let read = self.stream.read_buf(&mut self.received).await;
            assert!(read.is_ok_and(|count| count > 0), "the node closed the connection");
        }
    }
}

fn publish_packet(id: u16) -> Packet {
    Packet::Publish(Box::new(Publish {
        dup: false,
        retain: false,
        qos: QoS::ExactlyOnce,
        topic: "readings/1".into(),
        packet_id: NonZeroU16::new(id),
        payload: Bytes::from_static(b"x"),
        properties: Some(v5::PublishProperties::default()),
    }))
}

#[test]
fn publishes_of_a_batch_share_one_wait_for_memory() {
    with_mqtt(1, |nodes| {
        // A node without memory would not accept the connection.
        let mut publisher = nodes.join(nodes.spawn(Publisher::connect(nodes.mqtt_address(0))));
        nodes.exhaust_memory(0, EXHAUSTED_FOR);
        nodes.join(nodes.spawn(async move {
            let began = elapsed();
            assert_eq!(publisher.publish_batch().await, 0);
            let waited = elapsed() - began;
            assert!((MEMORY_WAIT..2 * MEMORY_WAIT).contains(&waited), "refused after {waited:?}");

            // The next batch has a wait of its own, during which the memory returns.
            tokio::time::sleep(EXHAUSTED_FOR - waited - MEMORY_WAIT / 2).await;
            assert_eq!(publisher.publish_batch().await, BATCH);
        }));
    });
}
