//! The packets of both versions in one form, which is that of MQTT 5.

use std::num::NonZeroU16;

use bytes::BytesMut;
use rmqtt_codec::types::Publish;
use rmqtt_codec::v5::Packet;
use rmqtt_codec::{MqttPacket, v3, v5};
use tokio_util::codec::Encoder as _;

/// The reason codes of PUBACK and PUBCOMP that a broker may send in place of 0.
const NO_MATCHING_SUBSCRIBERS: u8 = 0x10;
const PACKET_ID_NOT_FOUND: u8 = 0x92;
/// The only code of SUBACK for a failure in MQTT 3.1.1.
pub(super) const FAILURE: u8 = 0x80;

/// A packet from the broker.
#[derive(Debug)]
pub(super) enum Reply {
    ConnAck {
        code: u8,
        is_present: bool,
        properties: Option<Box<v5::ConnectAck>>,
    },
    Publish(Box<Publish>),
    Release(NonZeroU16),
    Answer(Answer),
    Disconnect(u8),
    /// A refusal of a message, or a packet that no broker sends.
    Other,
}

/// The answer to a request of the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    PubAck(NonZeroU16),
    PubRec(NonZeroU16),
    PubComp(NonZeroU16),
    SubAck(NonZeroU16, Vec<u8>),
    /// It has no reason codes in MQTT 3.1.1.
    UnsubAck(NonZeroU16, Vec<u8>),
    Pong,
}

impl Reply {
    pub(super) fn of(packet: MqttPacket) -> Self {
        match packet {
            MqttPacket::V5(packet) => Self::of_v5(packet),
            MqttPacket::V3(packet) => Self::of_v3(packet),
            MqttPacket::Version(_) => Self::Other,
        }
    }

    fn of_v5(packet: Packet) -> Self {
        let is_accepted =
            |ack: &v5::PublishAck| [0, NO_MATCHING_SUBSCRIBERS].contains(&(ack.reason_code as u8));
        Self::Answer(match packet {
            Packet::ConnectAck(ack) => {
                let code = ack.reason_code as u8;
                return Self::ConnAck {
                    code,
                    is_present: ack.session_present,
                    properties: Some(ack),
                };
            }
            Packet::Publish(publish) => return Self::Publish(publish),
            Packet::PublishRelease(ack) => return Self::Release(ack.packet_id),
            Packet::Disconnect(packet) => return Self::Disconnect(packet.reason_code as u8),
            Packet::PublishAck(ack) if is_accepted(&ack) => Answer::PubAck(ack.packet_id),
            Packet::PublishReceived(ack) if is_accepted(&ack) => Answer::PubRec(ack.packet_id),
            Packet::PublishComplete(ack)
                if [0, PACKET_ID_NOT_FOUND].contains(&(ack.reason_code as u8)) =>
            {
                Answer::PubComp(ack.packet_id)
            }
            Packet::SubscribeAck(ack) => {
                Answer::SubAck(ack.packet_id, ack.status.iter().map(|it| *it as u8).collect())
            }
            Packet::UnsubscribeAck(ack) => {
                Answer::UnsubAck(ack.packet_id, ack.status.iter().map(|it| *it as u8).collect())
            }
            Packet::PingResponse => Answer::Pong,
            _ => return Self::Other,
        })
    }

    fn of_v3(packet: v3::Packet) -> Self {
        Self::Answer(match packet {
            v3::Packet::ConnectAck(ack) => {
                let code = ack.return_code as u8;
                return Self::ConnAck { code, is_present: ack.session_present, properties: None };
            }
            v3::Packet::Publish(publish) => return Self::Publish(publish),
            v3::Packet::PublishRelease { packet_id } => return Self::Release(packet_id),
            v3::Packet::PublishAck { packet_id } => Answer::PubAck(packet_id),
            v3::Packet::PublishReceived { packet_id } => Answer::PubRec(packet_id),
            v3::Packet::PublishComplete { packet_id } => Answer::PubComp(packet_id),
            v3::Packet::SubscribeAck { packet_id, status } => {
                let codes = status.iter().map(|code| match code {
                    v3::SubscribeReturnCode::Success(qos) => *qos as u8,
                    v3::SubscribeReturnCode::Failure => FAILURE,
                });
                Answer::SubAck(packet_id, codes.collect())
            }
            v3::Packet::UnsubscribeAck { packet_id } => Answer::UnsubAck(packet_id, Vec::new()),
            v3::Packet::PingResponse => Answer::Pong,
            _ => return Self::Other,
        })
    }
}

/// Returns a client's packet in its version. MQTT 3.1.1 lacks all properties and reason codes.
pub(super) fn in_version(packet: Packet, is_v5: bool) -> MqttPacket {
    if is_v5 {
        return MqttPacket::V5(packet);
    }
    MqttPacket::V3(match packet {
        Packet::Connect(connect) => {
            let will = connect.last_will.map(|will| {
                let v5::LastWill { qos, retain, topic, message, .. } = will;
                v3::LastWill { qos, retain, topic, message }
            });
            v3::Packet::Connect(Box::new(v3::Connect {
                clean_session: connect.clean_start,
                keep_alive: connect.keep_alive,
                last_will: will,
                client_id: connect.client_id,
                username: connect.username,
                password: connect.password,
                ..v3::Connect::default()
            }))
        }
        Packet::Publish(publish) => v3::Packet::Publish(publish),
        Packet::PublishAck(ack) => v3::Packet::PublishAck { packet_id: ack.packet_id },
        Packet::PublishReceived(ack) => v3::Packet::PublishReceived { packet_id: ack.packet_id },
        Packet::PublishRelease(ack) => v3::Packet::PublishRelease { packet_id: ack.packet_id },
        Packet::PublishComplete(ack) => v3::Packet::PublishComplete { packet_id: ack.packet_id },
        Packet::Subscribe(v5::Subscribe { packet_id, topic_filters, .. }) => {
            let filters = topic_filters.into_iter().map(|(filter, options)| (filter, options.qos));
            v3::Packet::Subscribe { packet_id, topic_filters: filters.collect() }
        }
        Packet::Unsubscribe(v5::Unsubscribe { packet_id, topic_filters, .. }) => {
            v3::Packet::Unsubscribe { packet_id, topic_filters }
        }
        Packet::PingRequest => v3::Packet::PingRequest,
        Packet::Disconnect(_) => v3::Packet::Disconnect,
        other => unreachable!("no client sends {other:?}"),
    })
}

/// Returns the size of a PUBLISH packet of MQTT 5.
pub(super) fn size_of_publish(publish: Publish) -> usize {
    let mut bytes = BytesMut::new();
    let packet = Packet::Publish(Box::new(publish));
    v5::Codec::default().encode(packet, &mut bytes).expect("the packet is valid");
    bytes.len()
}
