//! A client's connection to a node, and the packets that it uses, in MQTT 3.1.1 and 5.

use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroU32};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::{MqttCodec, MqttPacket, v3, v5};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::codec::{Decoder, Encoder};

use super::waits::Unanswered;
use crate::invariants::mqtt::Subscription;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The expiry of a persistent session. Longer than any run, with its clock jumps.
const SESSION_EXPIRY_SECS: u32 = 86_400;
/// The user name that goes with a token. MQTT 3.1.1 allows no password without one.
const TOKEN_USER: &str = "token";
/// The lowest reason code that reports a failure.
pub(super) const FAILURE: u8 = 0x80;

/// The options of CONNECT.
#[derive(Clone, Copy, Debug)]
pub(super) struct SessionOptions {
    pub(super) is_v5: bool,
    pub(super) is_clean_start: bool,
    /// MQTT 3.1.1 has no expiry: its session is persistent unless it has a clean start.
    pub(super) expiry_secs: u32,
    /// The delay of the will in seconds, if there is a will. MQTT 3.1.1 has no delay.
    pub(super) will_delay: Option<u32>,
    pub(super) keep_alive_secs: u16,
    pub(super) receive_max: Option<NonZeroU16>,
}

/// An application message.
#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) topic: String,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    /// The payload, which is a number or empty.
    pub(super) number: Option<usize>,
    pub(super) is_duplicate: bool,
    /// The Message Expiry Interval. This and the following need MQTT 5.
    pub(super) expiry_secs: Option<u32>,
    /// Whether the message has all the properties that `labels` derives from its payload.
    pub(super) is_labelled: bool,
    /// The Subscription Identifiers of a delivery, in ascending order.
    pub(super) identifiers: Vec<u32>,
}

/// The kinds of acknowledgement: PUBACK, PUBREC, PUBREL and PUBCOMP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ack {
    Accepted,
    Received,
    Release,
    Complete,
}

/// A packet to the broker.
#[derive(Debug)]
pub(super) enum Outgoing {
    Connect {
        client_id: String,
        token: Option<&'static str>,
        options: SessionOptions,
        will: Message,
    },
    Publish(Message, NonZeroU16),
    Ack(Ack, NonZeroU16),
    Subscribe(Vec<&'static str>, QoS, NonZeroU16),
    /// A SUBSCRIBE with the options and the Subscription Identifier of MQTT 5.
    SubscribeWith(Subscription, NonZeroU16),
    Unsubscribe(String, NonZeroU16),
    Ping,
    Disconnect {
        expiry_secs: Option<u32>,
        keeps_will: bool,
    },
}

/// A packet from the broker.
#[derive(Debug)]
pub(super) enum Incoming {
    ConnAck { code: u8, is_present: bool },
    Publish(Message, Option<NonZeroU16>),
    Ack { kind: Ack, id: NonZeroU16, is_success: bool },
    SubAck { id: NonZeroU16, is_granted: bool },
    UnsubAck,
    Pong,
    Disconnect(u8),
}

/// A connection. After a method has returned `None`, it must be dropped.
pub(in crate::worlds::cluster) struct Connection {
    stream: TcpStream,
    codec: MqttCodec,
    received: BytesMut,
    unanswered: Unanswered,
}

impl Connection {
    pub(in crate::worlds::cluster) async fn open(address: SocketAddr, is_v5: bool) -> Option<Self> {
        let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.ok()?.ok()?;
        let codec = match is_v5 {
            true => MqttCodec::V5(v5::Codec::default()),
            false => MqttCodec::V3(v3::Codec::default()),
        };
        Some(Self { stream, codec, received: BytesMut::new(), unanswered: Unanswered::default() })
    }

    pub(super) async fn send(&mut self, packet: Outgoing) -> Option<()> {
        let packet = match self.codec {
            MqttCodec::V5(_) => MqttPacket::V5(packet.into_v5()),
            _ => MqttPacket::V3(packet.into_v3()),
        };
        self.send_packet(packet).await
    }

    /// Sends any packet of the connection's version.
    pub(in crate::worlds::cluster) async fn send_packet(
        &mut self,
        packet: MqttPacket,
    ) -> Option<()> {
        self.unanswered.on_send(&packet);
        let mut bytes = BytesMut::new();
        self.codec.encode(packet, &mut bytes).expect("the packet is valid");
        self.stream.write_all(&bytes).await.ok()?;
        self.stream.flush().await.ok()
    }

    /// Waits for the next packet. Cancellation loses nothing.
    pub(super) async fn receive(&mut self) -> Option<Incoming> {
        Some(match self.receive_packet().await? {
            MqttPacket::V5(packet) => Incoming::of_v5(packet),
            MqttPacket::V3(packet) => Incoming::of_v3(packet),
            MqttPacket::Version(_) => unreachable!("the codec has a version"),
        })
    }

    /// Like `receive`, with all fields of the packet.
    pub(in crate::worlds::cluster) async fn receive_packet(&mut self) -> Option<MqttPacket> {
        loop {
            let decoded = self.codec.decode(&mut self.received);
            if let Some((packet, _)) = decoded.expect("the broker's packet is valid") {
                self.unanswered.on_receive(&packet);
                return Some(packet);
            }
            let read = self.stream.read_buf(&mut self.received);
            self.unanswered.during(read).await?;
        }
    }
}

impl SessionOptions {
    /// Returns the options of a session without a will and without a keep-alive.
    pub(super) fn new(is_v5: bool, is_persistent: bool) -> Self {
        Self {
            is_v5,
            is_clean_start: !is_persistent,
            expiry_secs: SESSION_EXPIRY_SECS * u32::from(is_persistent),
            will_delay: None,
            keep_alive_secs: 0,
            receive_max: None,
        }
    }

    pub(super) fn is_persistent(self) -> bool {
        self.expiry_secs > 0
    }
}

impl Message {
    /// Returns a message without flags and properties.
    pub(super) fn new(topic: String, qos: QoS, number: Option<usize>) -> Self {
        Self {
            topic,
            qos,
            retain: false,
            number,
            is_duplicate: false,
            expiry_secs: None,
            is_labelled: false,
            identifiers: Vec::new(),
        }
    }

    pub(super) fn payload(&self) -> Bytes {
        self.number.map(|number| number.to_string()).unwrap_or_default().into()
    }

    /// Returns the properties that a broker must pass on unchanged. One user property has a name
    /// that the broker reserves for its own headers.
    fn labels(&self) -> v5::PublishProperties {
        let number = self.number.unwrap_or_default();
        let property = |name: &str| (name.into(), number.to_string().into());
        v5::PublishProperties {
            correlation_data: Some(number.to_be_bytes().to_vec().into()),
            content_type: Some("text/plain".into()),
            user_properties: vec![property("number"), property("mqtt-qos")],
            is_utf8_payload: true,
            response_topic: Some(format!("replies/{number}").into()),
            ..v5::PublishProperties::default()
        }
    }

    fn into_publish(self, id: NonZeroU16) -> Box<Publish> {
        let labels = if self.is_labelled { self.labels() } else { Default::default() };
        let message_expiry_interval = self.expiry_secs.and_then(NonZeroU32::new);
        let properties = Some(v5::PublishProperties { message_expiry_interval, ..labels });
        let payload = self.payload();
        let Self { topic, qos, retain, is_duplicate: dup, .. } = self;
        let topic = topic.into();
        let packet_id = if qos == QoS::AtMostOnce { None } else { Some(id) };
        Box::new(Publish { dup, retain, qos, topic, packet_id, payload, properties })
    }
}

impl Outgoing {
    /// A normal DISCONNECT that leaves the session's expiry as it is.
    pub(super) const LEAVE: Self = Self::Disconnect { expiry_secs: None, keeps_will: false };
    /// A normal DISCONNECT that, in MQTT 5, also ends the session.
    pub(super) const END: Self = Self::Disconnect { expiry_secs: Some(0), keeps_will: false };

    fn into_v3(self) -> v3::Packet {
        match self {
            Self::Connect { client_id, token, options, will } => {
                let message = will.payload();
                let qos = will.qos;
                let topic = will.topic.into();
                let will = v3::LastWill { qos, retain: false, topic, message };
                v3::Packet::Connect(Box::new(v3::Connect {
                    clean_session: options.is_clean_start,
                    keep_alive: options.keep_alive_secs,
                    last_will: options.will_delay.map(|_| will),
                    client_id: client_id.into(),
                    username: token.map(|_| TOKEN_USER.into()),
                    password: token.map(Bytes::from),
                    ..v3::Connect::default()
                }))
            }
            Self::Publish(message, id) => v3::Packet::Publish(message.into_publish(id)),
            Self::Ack(Ack::Accepted, packet_id) => v3::Packet::PublishAck { packet_id },
            Self::Ack(Ack::Received, packet_id) => v3::Packet::PublishReceived { packet_id },
            Self::Ack(Ack::Release, packet_id) => v3::Packet::PublishRelease { packet_id },
            Self::Ack(Ack::Complete, packet_id) => v3::Packet::PublishComplete { packet_id },
            Self::Subscribe(filters, qos, packet_id) => v3::Packet::Subscribe {
                packet_id,
                topic_filters: filters.into_iter().map(|filter| (filter.into(), qos)).collect(),
            },
            Self::SubscribeWith(Subscription { filter, options, .. }, packet_id) => {
                v3::Packet::Subscribe {
                    packet_id,
                    topic_filters: vec![(filter.into(), options.qos)],
                }
            }
            Self::Unsubscribe(filter, packet_id) => {
                v3::Packet::Unsubscribe { packet_id, topic_filters: vec![filter.into()] }
            }
            Self::Ping => v3::Packet::PingRequest,
            Self::Disconnect { .. } => v3::Packet::Disconnect,
        }
    }

    fn into_v5(self) -> v5::Packet {
        let first = |packet_id| v5::PublishAck { packet_id, ..v5::PublishAck::default() };
        let second = |packet_id| v5::PublishAck2 { packet_id, ..v5::PublishAck2::default() };
        match self {
            Self::Connect { client_id, token, options, will } => {
                v5::Packet::Connect(Box::new(v5::Connect {
                    clean_start: options.is_clean_start,
                    session_expiry_interval_secs: options.expiry_secs,
                    keep_alive: options.keep_alive_secs,
                    receive_max: options.receive_max,
                    last_will: options.will_delay.map(|delay| will_v5(will, delay)),
                    client_id: client_id.into(),
                    username: token.map(|_| TOKEN_USER.into()),
                    password: token.map(Bytes::from),
                    ..v5::Connect::default()
                }))
            }
            Self::Publish(message, id) => v5::Packet::Publish(message.into_publish(id)),
            Self::Ack(Ack::Accepted, id) => v5::Packet::PublishAck(first(id)),
            Self::Ack(Ack::Received, id) => v5::Packet::PublishReceived(first(id)),
            Self::Ack(Ack::Release, id) => v5::Packet::PublishRelease(second(id)),
            Self::Ack(Ack::Complete, id) => v5::Packet::PublishComplete(second(id)),
            Self::Subscribe(filters, qos, packet_id) => {
                let options = v5::SubscriptionOptions { qos, ..Default::default() };
                v5::Packet::Subscribe(v5::Subscribe {
                    packet_id,
                    id: None,
                    user_properties: Vec::new(),
                    topic_filters: filters.into_iter().map(|one| (one.into(), options)).collect(),
                })
            }
            Self::SubscribeWith(Subscription { filter, options, identifier }, packet_id) => {
                v5::Packet::Subscribe(v5::Subscribe {
                    packet_id,
                    id: identifier.and_then(NonZeroU32::new),
                    user_properties: Vec::new(),
                    topic_filters: vec![(filter.into(), options)],
                })
            }
            Self::Unsubscribe(filter, packet_id) => v5::Packet::Unsubscribe(v5::Unsubscribe {
                packet_id,
                user_properties: Vec::new(),
                topic_filters: vec![filter.into()],
            }),
            Self::Ping => v5::Packet::PingRequest,
            Self::Disconnect { expiry_secs, keeps_will } => {
                v5::Packet::Disconnect(v5::Disconnect {
                    session_expiry_interval_secs: expiry_secs,
                    reason_code: match keeps_will {
                        true => v5::DisconnectReasonCode::DisconnectWithWillMessage,
                        false => v5::DisconnectReasonCode::NormalDisconnection,
                    },
                    ..v5::Disconnect::default()
                })
            }
        }
    }
}

fn will_v5(will: Message, delay: u32) -> v5::LastWill {
    v5::LastWill {
        qos: will.qos,
        retain: false,
        message: will.payload(),
        topic: will.topic.into(),
        will_delay_interval_sec: Some(delay),
        correlation_data: None,
        message_expiry_interval: None,
        content_type: None,
        user_properties: Vec::new(),
        is_utf8_payload: None,
        response_topic: None,
    }
}

impl Incoming {
    fn of_v3(packet: v3::Packet) -> Self {
        let ack = |kind, id| Self::Ack { kind, id, is_success: true };
        match packet {
            v3::Packet::ConnectAck(ack) => {
                Self::ConnAck { code: ack.return_code as u8, is_present: ack.session_present }
            }
            v3::Packet::Publish(publish) => Self::of_publish(&publish),
            v3::Packet::PublishAck { packet_id } => ack(Ack::Accepted, packet_id),
            v3::Packet::PublishReceived { packet_id } => ack(Ack::Received, packet_id),
            v3::Packet::PublishRelease { packet_id } => ack(Ack::Release, packet_id),
            v3::Packet::PublishComplete { packet_id } => ack(Ack::Complete, packet_id),
            v3::Packet::SubscribeAck { status, packet_id: id } => {
                Self::SubAck { id, is_granted: !status.contains(&v3::SubscribeReturnCode::Failure) }
            }
            v3::Packet::UnsubscribeAck { .. } => Self::UnsubAck,
            v3::Packet::PingResponse => Self::Pong,
            other => panic!("the broker sent an unexpected packet: {other:?}"),
        }
    }

    fn of_v5(packet: v5::Packet) -> Self {
        let ack = |kind, id, code: u8| Self::Ack { kind, id, is_success: code < FAILURE };
        match packet {
            v5::Packet::ConnectAck(ack) => {
                Self::ConnAck { code: ack.reason_code as u8, is_present: ack.session_present }
            }
            v5::Packet::Publish(publish) => Self::of_publish(&publish),
            v5::Packet::PublishAck(it) => ack(Ack::Accepted, it.packet_id, it.reason_code as u8),
            v5::Packet::PublishReceived(it) => {
                ack(Ack::Received, it.packet_id, it.reason_code as u8)
            }
            v5::Packet::PublishRelease(it) => ack(Ack::Release, it.packet_id, it.reason_code as u8),
            v5::Packet::PublishComplete(it) => {
                ack(Ack::Complete, it.packet_id, it.reason_code as u8)
            }
            v5::Packet::SubscribeAck(ack) => Self::SubAck {
                id: ack.packet_id,
                is_granted: ack.status.iter().all(|code| (*code as u8) < FAILURE),
            },
            v5::Packet::UnsubscribeAck(_) => Self::UnsubAck,
            v5::Packet::PingResponse => Self::Pong,
            v5::Packet::Disconnect(packet) => Self::Disconnect(packet.reason_code as u8),
            other => panic!("the broker sent an unexpected packet: {other:?}"),
        }
    }

    fn of_publish(publish: &Publish) -> Self {
        let number = (!publish.payload.is_empty()).then(|| {
            String::from_utf8_lossy(&publish.payload).parse().expect("the payload is a number")
        });
        let mut message = Message::new(publish.topic.to_string(), publish.qos, number);
        message.retain = publish.retain;
        message.is_duplicate = publish.dup;
        let mut properties = publish.properties.clone().unwrap_or_default();
        message.expiry_secs = properties.message_expiry_interval.take().map(NonZeroU32::get);
        message.identifiers = properties.subscription_ids.drain(..).map(NonZeroU32::get).collect();
        message.identifiers.sort_unstable();
        message.is_labelled = properties == message.labels();
        Self::Publish(message, publish.packet_id)
    }
}
