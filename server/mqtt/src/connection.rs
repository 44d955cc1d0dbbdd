//! An established connection: passes packets between the client and its session.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::num::NonZeroU16;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use rmqtt_codec::types::Publish;
use rmqtt_codec::v5::{
    Disconnect, DisconnectReasonCode as Code, Packet, PublishAck, PublishAck2, PublishAckReason,
    SubscribeAck, SubscribeAckReason, UnsubscribeAck, UnsubscribeAckReason,
};
use sprawl_core::tasks::mqtt::{MqttTopic, Qos};
use sprawl_core::zoo::is_planted;
use sprawl_server_service::access::quota::ConnectionPermit;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::codec::Version;
use crate::link::Socket;
use crate::service::session::MqttSession;
use crate::service::session::protocol::{
    ClientRequest, PacketId, Publication, Receipt, SessionEvent, SessionFailure,
};
use crate::service::settings::MqttSettings;
use crate::transport::{ReadError, Transport};
use crate::{Mqtt, convert, count, reasons};

/// The maximum number of an MQTT 5 client's QoS 2 messages that await PUBREL.
pub(crate) const RECEIVE_MAX: NonZeroU16 = NonZeroU16::new(128).expect("not zero");
/// The highest topic alias that a client may use.
pub(crate) const TOPIC_ALIAS_MAX: u16 = 16;
/// The number of rounds of reading and writing after which a connection lets others run.
const ROUNDS_PER_POLL_MAX: usize = 16;
/// The lowest reason code that means a failure.
const FIRST_FAILURE_CODE: u8 = 0x80;

/// A connection whose CONNECT has been accepted.
pub(crate) struct Connection<S> {
    mqtt: Mqtt,
    transport: Transport<S>,
    session: MqttSession,
    client: String,
    /// Whether the client asked for a session that outlives the connection.
    has_expiry: bool,
    aliases: BTreeMap<NonZeroU16, MqttTopic>,
    /// The longest silence of the client, and the timer that checks it.
    keep_alive: Option<(Duration, Pin<Box<Sleep>>)>,
    heard_at: Instant,
}

/// The way in which a connection ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ending {
    /// The client sent DISCONNECT.
    ByClient { is_normal: bool, expiry_secs: Option<u32> },
    /// The node closes the connection.
    ByServer(Code),
    /// The network connection is gone.
    Broken,
}

/// Returns the session expiry interval that a client gets.
pub(crate) fn session_expiry(settings: &MqttSettings, wanted_secs: u32) -> u32 {
    u32::try_from(settings.session_expiry_max.as_secs()).unwrap_or(u32::MAX).min(wanted_secs)
}

/// Whether a planted bug acknowledges messages of this QoS before they are stored.
fn is_acknowledged_on_arrival(qos: Qos) -> bool {
    match qos {
        Qos::AtMostOnce => false,
        Qos::AtLeastOnce => is_planted("mqtt-puback-on-arrival"),
        Qos::ExactlyOnce => is_planted("mqtt-pubrec-on-arrival"),
    }
}

impl<S: Socket> Connection<S> {
    pub(crate) fn new(
        mqtt: &Mqtt,
        transport: Transport<S>,
        session: MqttSession,
        client: String,
        keep_alive_secs: u16,
        has_expiry: bool,
    ) -> Self {
        let heard_at = Instant::now();
        let silence_max = Duration::from_millis(u64::from(keep_alive_secs) * 1_500);
        let timer = || (silence_max, Box::pin(sleep_until(heard_at + silence_max)));
        let has_timer = keep_alive_secs > 0 && !is_planted("mqtt-keep-alive-ignored");
        let keep_alive = has_timer.then(timer);
        let mqtt = mqtt.clone();
        Self {
            mqtt,
            transport,
            session,
            client,
            has_expiry,
            aliases: BTreeMap::new(),
            keep_alive,
            heard_at,
        }
    }

    /// Serves the client until the connection must end.
    pub(crate) async fn run(&mut self, permit: &ConnectionPermit) -> Ending {
        let mqtt = self.mqtt.clone();
        let serving = poll_fn(|task| {
            let polled = self.poll_rounds(task);
            self.transport.count_traffic(mqtt.service.mqtt_statistics());
            polled.err().map_or(Poll::Pending, Poll::Ready)
        });
        // Each poll locks the token, so a shared one would be contended.
        let shutdown = mqtt.service.shutdown_token().child_token();
        tokio::select! {
            biased;
            () = shutdown.cancelled() => Ending::ByServer(Code::ServerShuttingDown),
            () = permit.connection.closed() => Ending::ByServer(Code::AdministrativeAction),
            ending = serving => ending,
        }
    }

    /// Ends the session's use of the connection, and closes it.
    pub(crate) async fn close(mut self: Box<Self>, ending: Ending) {
        let statistics = self.mqtt.service.mqtt_statistics();
        self.session.announce_end(&match ending {
            Ending::ByClient { .. } => "the client disconnected".to_owned(),
            Ending::ByServer(code) => format!("the node closed the connection: {code:?}"),
            Ending::Broken => "the connection broke".to_owned(),
        });
        match ending {
            // A client that waits for the close then knows that its will is gone.
            Ending::ByClient { is_normal, expiry_secs } => {
                self.session.close(is_normal, expiry_secs).await;
                self.transport.close().await;
            }
            Ending::ByServer(reason_code) => {
                count(&statistics.takeovers, (reason_code == Code::SessionTakenOver).into());
                self.transport.send(Disconnect { reason_code, ..Disconnect::default() }.into());
                // The socket is released even while the session's coordinator is slow.
                let mut transport = self.transport;
                let socket = async move {
                    transport.close().await;
                    transport.count_traffic(statistics);
                };
                futures_util::future::join(socket, self.session.close(false, None)).await;
                return;
            }
            Ending::Broken => self.session.close(false, None).await,
        }
        self.transport.count_traffic(statistics);
    }

    /// Reads and writes until neither can progress.
    fn poll_rounds(&mut self, task: &mut Context<'_>) -> Result<(), Ending> {
        for _ in 0..ROUNDS_PER_POLL_MAX {
            let has_waited = self.session.is_about_to_publish();
            let has_read = self.poll_reads(task)?;
            // Connections wake in any order, so first let others read a SUBSCRIBE that has arrived.
            if !has_waited && self.session.is_about_to_publish() {
                break;
            }
            let was_full = !self.session.accepts_requests();
            let mut has_written = false;
            while !self.transport.is_congested()
                && let Poll::Ready(event) = self.session.poll_event(task)
            {
                let event = event.map_err(|failure| self.on_failure(&failure))?;
                self.on_event(event)?;
                has_written = true;
            }
            if self.transport.is_congested() {
                self.session.poll_progress(task).map_err(|failure| self.on_failure(&failure))?;
            }
            let was_congested = self.transport.is_congested();
            if let Poll::Ready(Err(_)) = self.transport.poll_flush(task) {
                // The client may have sent its last packets before it closed the connection.
                self.poll_reads(task)?;
                return Err(Ending::Broken);
            }
            let has_drained = was_congested && !self.transport.is_congested();
            let has_space = was_full && self.session.accepts_requests();
            if !has_read && !has_written && !has_drained && !has_space {
                return self.poll_keep_alive(task);
            }
        }
        task.waker().wake_by_ref();
        Ok(())
    }

    /// Handles the packets that have arrived. Returns whether there were any.
    fn poll_reads(&mut self, task: &mut Context<'_>) -> Result<bool, Ending> {
        let mut has_read = false;
        while self.session.accepts_requests() && !self.transport.is_congested() {
            let Poll::Ready(read) = self.transport.poll_packet(task) else { return Ok(has_read) };
            let handled = match read {
                Ok((packet, bytes)) => self.on_packet(packet, bytes),
                Err(ReadError::Io(_)) => return Err(Ending::Broken),
                Err(ReadError::Packet(error)) => Err(reasons::of_packet(&error)),
            };
            match handled {
                Ok(None) => (has_read, self.heard_at) = (true, Instant::now()),
                Ok(Some(ending)) => return Err(ending),
                Err(code) => {
                    count(&self.mqtt.service.mqtt_statistics().protocol_errors, 1);
                    return Err(Ending::ByServer(code));
                }
            }
        }
        // A client is not silent while the node does not read.
        self.heard_at = Instant::now();
        Ok(has_read)
    }

    fn poll_keep_alive(&mut self, task: &mut Context<'_>) -> Result<(), Ending> {
        let Some((silence_max, timer)) = &mut self.keep_alive else { return Ok(()) };
        while timer.poll_unpin(task).is_ready() {
            let deadline = self.heard_at + *silence_max;
            if deadline <= Instant::now() {
                return Err(Ending::ByServer(Code::KeepAliveTimeout));
            }
            *timer = Box::pin(sleep_until(deadline));
        }
        Ok(())
    }

    /// Returns the ending if the packet is a DISCONNECT, and fails if it breaks the protocol.
    fn on_packet(&mut self, packet: Packet, bytes: usize) -> Result<Option<Ending>, Code> {
        let session = &mut self.session;
        match packet {
            Packet::Publish(publish) => self.on_publish(*publish, bytes)?,
            Packet::PublishAck(ack) => session.on_receipt(ack.packet_id, Receipt::Acknowledged),
            Packet::PublishReceived(ack) => {
                let is_failure = u8::from(ack.reason_code) >= FIRST_FAILURE_CODE;
                let receipt = if is_failure { Receipt::Rejected } else { Receipt::Received };
                session.on_receipt(ack.packet_id, receipt);
            }
            Packet::PublishComplete(ack) => session.on_receipt(ack.packet_id, Receipt::Completed),
            Packet::PublishRelease(ack) => {
                session.on_request(ClientRequest::Release(ack.packet_id), bytes)
            }
            Packet::Subscribe(subscribe) => {
                let filters = convert::filters(&subscribe)?;
                session.on_request(ClientRequest::Subscribe(subscribe.packet_id, filters), bytes);
            }
            Packet::Unsubscribe(request) if !request.topic_filters.is_empty() => {
                let filters = request.topic_filters.iter().map(ToString::to_string).collect();
                session.on_request(ClientRequest::Unsubscribe(request.packet_id, filters), bytes);
            }
            Packet::PingRequest => _ = self.transport.send(Packet::PingResponse),
            Packet::Disconnect(disconnect) => {
                let wanted = disconnect.session_expiry_interval_secs;
                if !self.has_expiry && wanted.is_some_and(|secs| secs > 0) {
                    return Err(Code::ProtocolError);
                }
                let expiry_secs = wanted.map(|secs| session_expiry(self.mqtt.settings(), secs));
                let is_normal = disconnect.reason_code == Code::NormalDisconnection;
                return Ok(Some(Ending::ByClient { is_normal, expiry_secs }));
            }
            _ => return Err(Code::ProtocolError),
        }
        Ok(None)
    }

    fn on_publish(&mut self, publish: Publish, bytes: usize) -> Result<(), Code> {
        let alias = publish.properties.as_ref().and_then(|properties| properties.topic_alias);
        let parse = || publish.topic.parse::<MqttTopic>().map_err(|_| Code::TopicNameInvalid);
        let topic = match alias {
            None => parse()?,
            Some(alias) if alias.get() > TOPIC_ALIAS_MAX => return Err(Code::TopicAliasInvalid),
            Some(alias) if publish.topic.is_empty() => {
                self.aliases.get(&alias).cloned().ok_or(Code::TopicAliasInvalid)?
            }
            Some(alias) if is_planted("mqtt-alias-keeps-first-topic") => {
                self.aliases.entry(alias).or_insert(parse()?).clone()
            }
            Some(alias) => self.aliases.entry(alias).insert_entry(parse()?).get().clone(),
        };
        let packet_id = publish.packet_id;
        let message = convert::message(topic, publish, &self.client)?;
        count(&self.mqtt.service.mqtt_statistics().received_messages, 1);
        if let Some(packet_id) = packet_id
            && is_acknowledged_on_arrival(message.qos)
        {
            self.acknowledge(packet_id, message.qos, PublishAckReason::Success);
        }
        self.session.on_request(ClientRequest::Publish(Publication { packet_id, message }), bytes);
        let is_limited = self.transport.version() == Version::V5;
        if is_limited && self.session.unreleased() > RECEIVE_MAX.get().into() {
            return Err(Code::ReceiveMaximumExceeded);
        }
        Ok(())
    }

    fn on_event(&mut self, event: SessionEvent) -> Result<(), Ending> {
        let second = |packet_id| PublishAck2 { packet_id, ..PublishAck2::default() };
        let packet = match event {
            SessionEvent::Deliver(delivery) => {
                let packet_id = delivery.packet_id;
                let statistics = self.mqtt.service.mqtt_statistics();
                if self.transport.send(convert::publish(delivery).into()) {
                    count(&statistics.sent_messages, 1);
                } else {
                    count(&statistics.dropped_messages, 1);
                    packet_id
                        .into_iter()
                        .for_each(|id| self.session.on_receipt(id, Receipt::Undeliverable));
                }
                return Ok(());
            }
            SessionEvent::Published(packet_id, qos, outcome) => {
                return self.on_published(packet_id, qos, outcome.err());
            }
            SessionEvent::Released(packet_id) => Packet::PublishComplete(second(packet_id)),
            SessionEvent::Release(packet_id) => Packet::PublishRelease(second(packet_id)),
            SessionEvent::Subscribed(packet_id, granted) => {
                let status = granted.iter().map(|one| match one {
                    Ok(Qos::AtMostOnce) => SubscribeAckReason::GrantedQos0,
                    Ok(Qos::AtLeastOnce) => SubscribeAckReason::GrantedQos1,
                    Ok(Qos::ExactlyOnce) => SubscribeAckReason::GrantedQos2,
                    Err(failure) => reasons::for_subscribe(failure),
                });
                Packet::SubscribeAck(SubscribeAck {
                    packet_id,
                    properties: Vec::new(),
                    reason_string: None,
                    status: status.collect(),
                })
            }
            SessionEvent::Unsubscribed(packet_id, existed) => {
                let status = existed.into_iter().map(|existed| match existed {
                    true => UnsubscribeAckReason::Success,
                    false => UnsubscribeAckReason::NoSubscriptionExisted,
                });
                Packet::UnsubscribeAck(UnsubscribeAck {
                    packet_id,
                    properties: Vec::new(),
                    reason_string: None,
                    status: status.collect(),
                })
            }
        };
        self.transport.send(packet);
        Ok(())
    }

    /// Without a reason code for a failure, only closing the connection can report it.
    fn on_published(
        &mut self,
        packet_id: Option<PacketId>,
        qos: Qos,
        failure: Option<SessionFailure>,
    ) -> Result<(), Ending> {
        if let Some(failure) = &failure
            && (packet_id.is_none() || self.transport.version() == Version::V3)
        {
            return Err(self.on_failure(failure));
        }
        let Some(packet_id) = packet_id else { return Ok(()) };
        let reason_code = failure.as_ref().map_or(PublishAckReason::Success, reasons::for_publish);
        if !is_acknowledged_on_arrival(qos) {
            self.acknowledge(packet_id, qos, reason_code);
        }
        Ok(())
    }

    fn acknowledge(&mut self, packet_id: PacketId, qos: Qos, reason_code: PublishAckReason) {
        let ack = PublishAck { packet_id, reason_code, ..PublishAck::default() };
        let packet =
            if qos == Qos::ExactlyOnce { Packet::PublishReceived } else { Packet::PublishAck };
        self.transport.send(packet(ack));
    }

    fn on_failure(&self, failure: &SessionFailure) -> Ending {
        tracing::debug!(%failure, "an MQTT session cannot continue on its connection");
        let is_slow = matches!(failure, SessionFailure::SlowConsumer);
        count(&self.mqtt.service.mqtt_statistics().slow_consumers, is_slow.into());
        Ending::ByServer(reasons::of_failure(failure))
    }
}
