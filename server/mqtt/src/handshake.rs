//! The start of a connection: CONNECT, authentication and CONNACK.

use std::future::poll_fn;
use std::num::NonZeroU16;
use std::time::Duration;

use rmqtt_codec::types::QoS;
use rmqtt_codec::v5::{Connect, ConnectAck, ConnectAckReason, Packet};
use sprawl_server_service::access::quota::ConnectionPermit;
use sprawl_server_service::auth::password::Password;
use sprawl_server_service::authentication::{Presented, TOKEN_USER};
use sprawl_server_service::clients::Refusal;
use sprawl_server_service::origins::AllowedOrigins;
use sprawl_server_service::{Caller, Protocol, ServiceError};
use tokio::time::{Instant, timeout};

use crate::codec::{PacketError, Version};
use crate::connection::{Connection, RECEIVE_MAX, TOPIC_ALIAS_MAX, session_expiry};
use crate::link::{Link, Socket};
use crate::service::session::MqttSession;
use crate::service::session::protocol::ConnectRequest;
use crate::transport::{ReadError, Transport};
use crate::{Mqtt, convert, count, reasons};

/// The time that a client has to send its CONNECT packet.
const CONNECT_WAIT_MAX: Duration = Duration::from_secs(10);

/// An accepted CONNECT.
struct AcceptedConnect {
    session: MqttSession,
    client: String,
    ack: ConnectAck,
    keep_alive_secs: u16,
}

/// Runs the handshake. Returns `None` once a rejected connection has been closed.
pub(crate) async fn accept<S: Socket>(
    socket: S,
    permit: &mut ConnectionPermit,
    mqtt: &Mqtt,
    origins: &AllowedOrigins,
) -> Option<Box<Connection<S>>> {
    let bytes_max = mqtt.settings().packet_bytes_max;
    let statistics = mqtt.service.mqtt_statistics();
    let deadline = Instant::now() + CONNECT_WAIT_MAX;
    let time_left = || deadline.saturating_duration_since(Instant::now());
    let link = Link::open(socket, permit, origins, bytes_max);
    let mut transport = Transport::new(timeout(time_left(), link).await.ok()?.ok()?, bytes_max);
    let first = timeout(time_left(), poll_fn(|task| transport.poll_packet(task))).await.ok()?;
    let reason_code = match first {
        Ok((Packet::Connect(connect), _)) => {
            if let Some(bytes) = connect.max_packet_size {
                transport.client_bytes_max = bytes.get() as usize;
            }
            let has_expiry = connect.session_expiry_interval_secs > 0;
            match open(*connect, transport.version(), permit, mqtt).await {
                Ok(AcceptedConnect { session, client, ack, keep_alive_secs }) => {
                    transport.send(Packet::ConnectAck(Box::new(ack)));
                    let connection = Connection::new(
                        mqtt,
                        transport,
                        session,
                        client,
                        keep_alive_secs,
                        has_expiry,
                    );
                    return Some(Box::new(connection));
                }
                Err(reason) => reason,
            }
        }
        Ok(_) | Err(ReadError::Io(_)) => return None,
        Err(ReadError::Packet(error)) => {
            count(&statistics.protocol_errors, 1);
            permit.connection.refuse(Refusal::Protocol, &error);
            match error {
                PacketError::UnsupportedVersion => ConnectAckReason::UnsupportedProtocolVersion,
                PacketError::MissingClientId => ConnectAckReason::ClientIdentifierNotValid,
                PacketError::TooLarge(..) => ConnectAckReason::PacketTooLarge,
                PacketError::NotConnect | PacketError::Malformed(_) => {
                    ConnectAckReason::MalformedPacket
                }
            }
        }
    };
    count(&statistics.rejected_connections, 1);
    transport
        .send(Packet::ConnectAck(Box::new(ConnectAck { reason_code, ..ConnectAck::default() })));
    transport.count_traffic(statistics);
    transport.close().await;
    None
}

async fn open(
    connect: Connect,
    version: Version,
    permit: &ConnectionPermit,
    mqtt: &Mqtt,
) -> Result<AcceptedConnect, ConnectAckReason> {
    if connect.auth_method.is_some() {
        permit.connection.refuse(Refusal::Protocol, &"enhanced authentication is not supported");
        return Err(ConnectAckReason::BadAuthenticationMethod);
    }
    let caller = authenticate(&connect, permit, mqtt).await?;
    let claimed = mqtt.service.quotas().claim_connection(&caller, permit, false);
    claimed.map_err(|error| reasons::for_connect(&error.into()))?;
    let is_assigned = connect.client_id.is_empty();
    let client =
        if is_assigned { mqtt.service.generate_id() } else { connect.client_id.to_string() };
    permit.connection.set_name(&client);
    let will = connect.last_will.map(|will| convert::will(will, &client));
    if matches!(will, Some(None)) {
        permit
            .connection
            .refuse(Refusal::Protocol, &"the topic or a property of the will is invalid");
    }
    let will = will.map(|will| will.ok_or(ConnectAckReason::TopicNameInvalid)).transpose()?;
    let settings = mqtt.settings();
    let wanted_expiry = connect.session_expiry_interval_secs;
    let expiry_secs = session_expiry(settings, wanted_expiry);
    // Some clients state the protocol's default, which says nothing about them.
    let receive_max = connect.receive_max.filter(|count| *count < NonZeroU16::MAX);
    let clean_start = connect.clean_start;
    let request = ConnectRequest {
        client: client.clone(),
        clean_start,
        expiry_secs,
        will,
        receive_max,
        has_reason_codes: version == Version::V5,
    };
    let opened = mqtt.open_mqtt_session(caller, request).await;
    let (session, session_present) = opened.map_err(|failure| {
        permit.connection.refuse(Refusal::Session, &format_args!("{failure} (client {client})"));
        reasons::for_connect(&failure)
    })?;
    // Only MQTT 5 can tell a client to use another keep-alive.
    let most = u16::try_from(settings.keep_alive_max.as_secs()).unwrap_or(u16::MAX);
    let is_replaced = version == Version::V5 && !(1..=most).contains(&connect.keep_alive);
    let ack = ConnectAck {
        session_present,
        reason_code: ConnectAckReason::Success,
        session_expiry_interval_secs: (expiry_secs != wanted_expiry).then_some(expiry_secs),
        receive_max: RECEIVE_MAX,
        max_qos: QoS::ExactlyOnce,
        max_packet_size: u32::try_from(settings.packet_bytes_max).ok(),
        assigned_client_id: is_assigned.then(|| client.as_str().into()),
        topic_alias_max: TOPIC_ALIAS_MAX,
        server_keepalive_sec: is_replaced.then_some(most),
        ..ConnectAck::default()
    };
    let keep_alive_secs = if is_replaced { most } else { connect.keep_alive };
    Ok(AcceptedConnect { session, client, ack, keep_alive_secs })
}

/// A certificate counts only without a password, so it cannot make up for a wrong one.
async fn authenticate(
    connect: &Connect,
    permit: &ConnectionPermit,
    mqtt: &Mqtt,
) -> Result<Caller, ConnectAckReason> {
    let anonymous = permit.caller(Protocol::Mqtt);
    if !mqtt.service.authentication().requires_authentication() {
        return Ok(anonymous);
    }
    let text = connect.password.as_deref().map(|bytes| str::from_utf8(bytes).unwrap_or_default());
    let password = text.map(|text| Password(text.to_owned()));
    let presented = match (connect.username.as_deref(), &password, permit.certificate.as_deref()) {
        (None | Some("" | TOKEN_USER), Some(token), _) => Presented::Bearer(&token.0),
        (Some(user), Some(password), _) => Presented::Password(user, password),
        (_, None, Some(certificate)) => Presented::Certificate(certificate),
        (_, None, None) => Presented::Nothing("send a password, a token or a client certificate"),
    };
    mqtt.service.authentication().authenticate(anonymous, presented).await.map_err(|error| {
        match error {
            ServiceError::Unauthenticated(_) if password.is_some() => {
                ConnectAckReason::BadUserNameOrPassword
            }
            error => reasons::for_connect(&error.into()),
        }
    })
}
