//! Translation between the packets of MQTT 3.1.1 and their equivalents in MQTT 5.

use rmqtt_codec::v3::{self, QoS, SubscribeReturnCode};
use rmqtt_codec::v5::{
    self, ConnectAckReason, Packet, PublishAck, PublishAck2, SubscribeAckReason,
    SubscriptionOptions,
};

use super::{PacketError, malformed};

/// Translates a packet that a client has sent. A bridge does not get its own messages back, and
/// gets the retain flag as it was published.
pub(super) fn upgrade(packet: v3::Packet, is_bridge: bool) -> Result<Packet, PacketError> {
    let first = |packet_id| PublishAck { packet_id, ..PublishAck::default() };
    let second = |packet_id| PublishAck2 { packet_id, ..PublishAck2::default() };
    Ok(match packet {
        v3::Packet::Connect(connect) => upgrade_connect(*connect).into(),
        v3::Packet::Publish(publish) => Packet::Publish(publish),
        v3::Packet::PublishAck { packet_id } => Packet::PublishAck(first(packet_id)),
        v3::Packet::PublishReceived { packet_id } => Packet::PublishReceived(first(packet_id)),
        v3::Packet::PublishRelease { packet_id } => Packet::PublishRelease(second(packet_id)),
        v3::Packet::PublishComplete { packet_id } => Packet::PublishComplete(second(packet_id)),
        v3::Packet::Subscribe { packet_id, topic_filters } => {
            let options = |qos| SubscriptionOptions {
                qos,
                no_local: is_bridge,
                retain_as_published: is_bridge,
                ..SubscriptionOptions::default()
            };
            let filters = topic_filters.into_iter().map(|(filter, qos)| (filter, options(qos)));
            let topic_filters = filters.collect();
            v5::Subscribe { packet_id, id: None, user_properties: Vec::new(), topic_filters }.into()
        }
        v3::Packet::Unsubscribe { packet_id, topic_filters } => {
            v5::Unsubscribe { packet_id, user_properties: Vec::new(), topic_filters }.into()
        }
        v3::Packet::PingRequest => Packet::PingRequest,
        v3::Packet::Disconnect => v5::Disconnect::default().into(),
        v3::Packet::ConnectAck(_)
        | v3::Packet::SubscribeAck { .. }
        | v3::Packet::UnsubscribeAck { .. }
        | v3::Packet::PingResponse => return Err(malformed("only a server sends this packet")),
    })
}

/// Translates a packet for a client. Returns `None` if a 3.1.1 server never sends it.
pub(super) fn downgrade(packet: Packet) -> Option<v3::Packet> {
    Some(match packet {
        Packet::ConnectAck(ack) => v3::Packet::ConnectAck(v3::ConnectAck {
            return_code: connect_code(ack.reason_code)?,
            session_present: ack.session_present,
        }),
        Packet::Publish(publish) => v3::Packet::Publish(publish),
        Packet::PublishAck(ack) => v3::Packet::PublishAck { packet_id: ack.packet_id },
        Packet::PublishReceived(ack) => v3::Packet::PublishReceived { packet_id: ack.packet_id },
        Packet::PublishRelease(ack) => v3::Packet::PublishRelease { packet_id: ack.packet_id },
        Packet::PublishComplete(ack) => v3::Packet::PublishComplete { packet_id: ack.packet_id },
        Packet::SubscribeAck(ack) => v3::Packet::SubscribeAck {
            packet_id: ack.packet_id,
            status: ack.status.into_iter().map(subscribe_code).collect(),
        },
        Packet::UnsubscribeAck(ack) => v3::Packet::UnsubscribeAck { packet_id: ack.packet_id },
        Packet::PingResponse => v3::Packet::PingResponse,
        Packet::Connect(_)
        | Packet::Subscribe(_)
        | Packet::Unsubscribe(_)
        | Packet::PingRequest
        | Packet::Disconnect(_)
        | Packet::Auth(_) => return None,
    })
}

fn upgrade_connect(connect: v3::Connect) -> v5::Connect {
    let last_will = connect.last_will.map(|will| v5::LastWill {
        qos: will.qos,
        retain: will.retain,
        topic: will.topic,
        message: will.message,
        will_delay_interval_sec: None,
        correlation_data: None,
        message_expiry_interval: None,
        content_type: None,
        user_properties: Vec::new(),
        is_utf8_payload: None,
        response_topic: None,
    });
    v5::Connect {
        clean_start: connect.clean_session,
        session_expiry_interval_secs: if connect.clean_session { 0 } else { u32::MAX },
        keep_alive: connect.keep_alive,
        client_id: connect.client_id,
        username: connect.username,
        password: connect.password,
        last_will,
        ..v5::Connect::default()
    }
}

/// Returns `None` for an invalid CONNECT packet, which gets no CONNACK in 3.1.1.
fn connect_code(reason: ConnectAckReason) -> Option<v3::ConnectAckReason> {
    use v3::ConnectAckReason as Code;
    Some(match reason {
        ConnectAckReason::Success => Code::ConnectionAccepted,
        ConnectAckReason::UnsupportedProtocolVersion => Code::UnacceptableProtocolVersion,
        ConnectAckReason::ClientIdentifierNotValid => Code::IdentifierRejected,
        ConnectAckReason::BadUserNameOrPassword => Code::BadUserNameOrPassword,
        ConnectAckReason::NotAuthorized => Code::NotAuthorized,
        ConnectAckReason::MalformedPacket
        | ConnectAckReason::ProtocolError
        | ConnectAckReason::TopicNameInvalid
        | ConnectAckReason::PacketTooLarge => return None,
        _ => Code::ServiceUnavailable,
    })
}

fn subscribe_code(reason: SubscribeAckReason) -> SubscribeReturnCode {
    QoS::try_from(u8::from(reason))
        .map_or(SubscribeReturnCode::Failure, SubscribeReturnCode::Success)
}
