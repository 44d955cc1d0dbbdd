//! CONNECT with its flags and properties, and every end of a connection, with the will and the
//! expiry of the session that follow it.

use std::collections::BTreeMap;
use std::num::{NonZeroU16, NonZeroU32};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use rmqtt_codec::types::QoS;
use rmqtt_codec::v5::{
    Connect, ConnectAck, Disconnect, DisconnectReasonCode, LastWill, Packet, Subscribe,
    SubscriptionOptions,
};
use tokio::time::{Instant, sleep, timeout};

use super::model::Message;
use super::publishing::{ALIASES, draw_user_properties};
use super::receiving::ANSWER_LIMIT;
use super::wire::{Reply, in_version};
use super::{Client, Link};
use crate::worlds::cluster::mqtt::connection::Connection;
use crate::worlds::cluster::protocol_process::MQTT_PORT;
use crate::worlds::cluster::protocols::{check_equal, sometimes};

/// The broker's default limits.
const EXPIRY_SECS_MAX: u32 = 7 * 86_400;
const KEEP_ALIVE_SECS_MAX: u16 = 1_200;
const PACKET_BYTES_MAX: u32 = 1 << 20;
const ALIAS_MAX: u16 = 16;
const UNRELEASED_MAX: u16 = 128;
const DEFAULT_WINDOW: usize = 256;
const CLIENT_ID_BYTES_MAX: usize = 256;
/// A size of a will that fits into CONNECT.
const WILL_BYTES_MAX: usize = 60_000;
/// A session expiry or will delay that a step waits for, and one that outlasts a run.
const SHORT_SECS: u32 = 2;
const LONG_SECS: u32 = 5_000;
/// The most by which the broker's timer may be off.
const TIMER_ERROR: Duration = Duration::from_millis(250);
/// The time for which the broker waits for the client to close first. A simulated socket cannot
/// close only one direction, so a client that gets no DISCONNECT notices nothing before that.
const CLOSE_DELAY: Duration = Duration::from_secs(1);
pub(super) const BACKOFF: Duration = Duration::from_millis(20);

/// Reason codes of MQTT 5.
const MALFORMED: u8 = 0x81;
const PROTOCOL_ERROR: u8 = 0x82;
const CLIENT_ID_INVALID: u8 = 0x85;
const BAD_AUTHENTICATION_METHOD: u8 = 0x8c;
const KEEP_ALIVE_TIMEOUT: u8 = 0x8d;
const TAKEN_OVER: u8 = 0x8e;
const TOPIC_INVALID: u8 = 0x90;
const ALIAS_INVALID: u8 = 0x94;
const TOO_LARGE: u8 = 0x95;
/// The return code for a refused client id in MQTT 3.1.1.
const IDENTIFIER_REJECTED: u8 = 2;

/// A CONNACK: its code, its flag Session Present, and its properties in MQTT 5.
type Accepted = (u8, bool, Option<Box<ConnectAck>>);

impl Client {
    /// Connects a client, which may take over from its own connection.
    pub(super) async fn connect(&mut self, client: &'static str) -> Result<()> {
        let old = self.model.sessions.get(client);
        let clean_start = self.rng.percent(25);
        let resumed = old.filter(|session| !clean_start && session.expiry_secs > 0);
        let is_v5 = resumed.map_or_else(|| self.rng.percent(75), |session| session.is_v5);
        let may_limit_size = !resumed.is_some_and(|session| session.has_shares());
        let is_resumed = resumed.is_some();
        let mut connect = self.draw_connect(client, is_v5, clean_start);
        connect.max_packet_size.take_if(|_| !may_limit_size);
        let will = self.rng.percent(50).then(|| {
            let delay = if is_v5 { self.rng.pick(&[0, 0, SHORT_SECS, LONG_SECS]) } else { 0 };
            let mut message = self.draw_message(client, is_v5);
            message.payload.truncate(WILL_BYTES_MAX);
            (message, delay)
        });
        connect.last_will = will.as_ref().map(|(message, delay)| last_will(message, *delay));
        let (connection, (code, is_present, properties)) = self.open(&connect, is_v5).await?;
        check_equal("the code and Session Present", (code, is_present), (0, is_resumed))?;
        properties.iter().try_for_each(|ack| check_properties(&connect, ack))?;
        self.stage.count_if(is_resumed, "MQTT resumed sessions");

        let replaced = self.links.remove(client);
        if replaced.is_some() {
            self.model.detach(client);
            self.stage.count("MQTT takeovers");
        }
        if !is_resumed {
            self.model.end_session(client);
        }
        let session = self.model.sessions.entry(client).or_default();
        session.is_v5 = is_v5;
        session.is_connected = true;
        session.expiry_secs = connect.session_expiry_interval_secs.min(EXPIRY_SECS_MAX);
        session.is_persistent = is_resumed || session.expiry_secs > 0;
        // The old connection's will is dropped only if it has a delay.
        if let Some((will, 0)) = std::mem::replace(&mut session.will, will) {
            self.model.publish(will);
            // It may be published before the new connection takes messages of QoS 0.
            for owed in &mut self.model.session(client).owed {
                owed.is_optional |= owed.qos == QoS::AtMostOnce;
            }
        }
        let chosen = connect.receive_max.filter(|count| *count < NonZeroU16::MAX);
        let link = Link {
            connection,
            is_v5,
            window: chosen.map_or(DEFAULT_WINDOW, |count| count.get().into()),
            bytes_max: connect.max_packet_size.map(|bytes| bytes.get() as usize),
            aliases: BTreeMap::new(),
            hold: self.draw_hold(client, 25),
            awaited: Vec::new(),
        };
        self.links.insert(client, link);
        self.settle().await?;
        let Some(old) = replaced else { return Ok(()) };
        self.await_close(client, old.connection, old.is_v5, &[TAKEN_OVER]).await
    }

    /// Draws a CONNECT without a will. For MQTT 3.1.1, it has the values that this implies.
    fn draw_connect(&mut self, client: &str, is_v5: bool, clean_start: bool) -> Connect {
        let rng = &mut self.rng;
        let username = sometimes(rng, 30, |_| "anybody".into());
        let has_password = (is_v5 || username.is_some()) && rng.percent(30);
        let connect = Connect {
            client_id: client.into(),
            clean_start,
            keep_alive: rng.pick(&[0, 600, KEEP_ALIVE_SECS_MAX, KEEP_ALIVE_SECS_MAX + 1]),
            session_expiry_interval_secs: if clean_start { 0 } else { u32::MAX },
            username,
            password: has_password.then(|| rng.bytes(4).into()),
            ..Connect::default()
        };
        if !is_v5 {
            return connect;
        }
        let expiries = [0, 0, SHORT_SECS, LONG_SECS, LONG_SECS, LONG_SECS, u32::MAX];
        Connect {
            session_expiry_interval_secs: rng.pick(&expiries),
            receive_max: NonZeroU16::new(rng.pick(&[0, 1, 1, 2, 5, u16::MAX])),
            max_packet_size: sometimes(rng, 25, |rng| rng.range(48, 110) as u32)
                .and_then(NonZeroU32::new),
            topic_alias_max: rng.pick(&[0, 10]),
            request_problem_info: rng.percent(50),
            request_response_info: rng.percent(30),
            user_properties: draw_user_properties(rng),
            ..connect
        }
    }

    /// Sends CONNECT to any node, and returns the answer.
    async fn open(&mut self, connect: &Connect, is_v5: bool) -> Result<(Connection, Accepted)> {
        let node = self.stage.pick_node(&mut self.rng, MQTT_PORT);
        self.stage.log(|| format!("connects to {node} (MQTT 5: {is_v5}) with {connect:?}"));
        let deadline = Instant::now() + ANSWER_LIMIT;
        let mut connection = loop {
            match Connection::open(node, is_v5).await {
                Some(connection) => break connection,
                None => ensure!(Instant::now() < deadline, "{node} does not listen"),
            }
            sleep(BACKOFF).await;
        };
        let packet = in_version(Packet::Connect(Box::new(connect.clone())), is_v5);
        connection.send_packet(packet).await.context("the new connection is closed")?;
        let reply = timeout(ANSWER_LIMIT, connection.receive_packet()).await.ok().flatten();
        self.stage.log(|| format!("gets {reply:?}"));
        match reply.map(Reply::of) {
            Some(Reply::ConnAck { code, is_present, properties }) => {
                Ok((connection, (code, is_present, properties)))
            }
            other => bail!("the answer to {connect:?} is {other:?}"),
        }
    }

    /// Opens a connection that must leave the sessions alone: one without a client id, or one with
    /// the id of a connected client that the broker has to refuse.
    pub(super) async fn connect_once(&mut self, client: &'static str) -> Result<()> {
        let is_v5 = self.rng.percent(60);
        let clean_start = self.rng.percent(50);
        let mut connect = self.draw_connect(client, is_v5, clean_start);
        connect.max_packet_size = None;
        let bad_id = if is_v5 { CLIENT_ID_INVALID } else { IDENTIFIER_REJECTED };
        let expected = match self.rng.range(0, 4) {
            0 if is_v5 => {
                connect.auth_method = Some("SCRAM-SHA-256".into());
                BAD_AUTHENTICATION_METHOD
            }
            1 if is_v5 => {
                let will = Message {
                    topic: "a/+",
                    payload: "gone".into(),
                    ..self.draw_message(client, is_v5)
                };
                connect.last_will = Some(last_will(&will, 0));
                TOPIC_INVALID
            }
            2 => {
                connect.client_id = "x".repeat(CLIENT_ID_BYTES_MAX + 1).into();
                bad_id
            }
            _ => {
                connect.client_id = "".into();
                connect.keep_alive = 1;
                if is_v5 || clean_start { 0 } else { bad_id }
            }
        };
        let began = Instant::now();
        let (connection, (code, is_present, properties)) = self.open(&connect, is_v5).await?;
        check_equal("the code and Session Present", (code, is_present), (expected, false))?;
        if code == 0 {
            properties.iter().try_for_each(|ack| check_properties(&connect, ack))?;
            self.await_close("a silent client", connection, is_v5, &[KEEP_ALIVE_TIMEOUT]).await?;
            let silence = began.elapsed();
            let limit = Duration::from_millis(1_500);
            let latest = limit + TIMER_ERROR + if is_v5 { Duration::ZERO } else { CLOSE_DELAY };
            ensure!((limit..latest).contains(&silence), "it ends after {silence:?}");
        } else {
            self.await_close("a refused client", connection, is_v5, &[]).await?;
            self.stage.count("MQTT refused connections");
        }
        self.settle().await
    }

    /// Ends a connection with DISCONNECT, or without a word.
    pub(super) async fn disconnect(&mut self, client: &'static str) -> Result<()> {
        if self.rng.percent(35) {
            self.stage.log(|| format!("{client} drops its connection"));
            self.links.remove(client);
            let ended = self.on_end(client).await?;
            return self.await_timers(client, ended).await;
        }
        let session = self.model.sessions.get_mut(client).expect("the client has a session");
        let mut packet = Disconnect::default();
        if session.is_v5 && self.rng.percent(30) {
            packet.reason_code = DisconnectReasonCode::DisconnectWithWillMessage;
        } else {
            session.will = None;
        }
        if session.is_v5 && self.rng.percent(30) {
            let has_expiry = session.expiry_secs > 0;
            let secs = if has_expiry { self.rng.pick(&[0, SHORT_SECS, u32::MAX]) } else { 0 };
            packet.session_expiry_interval_secs = Some(secs);
            packet.reason_string = Some("done".into());
            session.expiry_secs = secs.min(EXPIRY_SECS_MAX);
        }
        self.end_with(client, Packet::Disconnect(packet), &[]).await
    }

    /// Sends a packet for which the broker must close the connection, and publish the will.
    pub(super) async fn break_protocol(&mut self, client: &'static str) -> Result<()> {
        let is_v5 = self.link(client).is_v5;
        let packet_id = self.draw_packet_id(client);
        let mut publish = Box::new(self.draw_message(client, is_v5).packet(packet_id));
        let properties = publish.properties.get_or_insert_default();
        let aliases = &self.links[client].aliases;
        let mut unset = ALIASES.into_iter().filter_map(NonZeroU16::new);
        let unset = unset.find(|alias| !aliases.contains_key(alias));
        let mut other = None;
        let codes: &[u8] = match self.rng.range(0, if is_v5 { 9 } else { 2 }) {
            0 => {
                publish.payload = vec![0; PACKET_BYTES_MAX as usize].into();
                &[TOO_LARGE]
            }
            1 => {
                other = Some(Packet::Connect(Box::new(self.draw_connect(client, is_v5, true))));
                &[PROTOCOL_ERROR]
            }
            3 => {
                properties.topic_alias = NonZeroU16::new(ALIAS_MAX + 1);
                &[ALIAS_INVALID]
            }
            4 if unset.is_some() => {
                properties.topic_alias = unset;
                publish.topic = "".into();
                &[ALIAS_INVALID, PROTOCOL_ERROR]
            }
            5 => {
                properties.response_topic = Some("replies/#".into());
                &[PROTOCOL_ERROR]
            }
            6 => {
                properties.subscription_ids.push(NonZeroU32::MIN);
                &[PROTOCOL_ERROR]
            }
            7 => {
                properties.content_type = Some("line\nbreak".into());
                &[MALFORMED]
            }
            8 => {
                let options = SubscriptionOptions { no_local: true, ..Default::default() };
                let topic_filters = vec![("$share/g/a".into(), options)];
                let user_properties = Vec::new();
                other =
                    Some(Subscribe { packet_id, id: None, user_properties, topic_filters }.into());
                &[PROTOCOL_ERROR]
            }
            9 if self.model.sessions[client].expiry_secs == 0 => {
                let session_expiry_interval_secs = Some(LONG_SECS);
                other =
                    Some(Disconnect { session_expiry_interval_secs, ..Default::default() }.into());
                &[PROTOCOL_ERROR]
            }
            _ => {
                publish.topic = self.rng.pick(&["a/+", "#", ""]).into();
                &[TOPIC_INVALID, PROTOCOL_ERROR]
            }
        };
        self.stage.count("MQTT protocol errors");
        self.end_with(client, other.unwrap_or(Packet::Publish(publish)), codes).await
    }

    async fn end_with(&mut self, client: &'static str, packet: Packet, codes: &[u8]) -> Result<()> {
        self.send(client, packet).await?;
        let link = self.links.remove(client).expect("the client is connected");
        let ended = self.on_end(client).await?;
        // After its own DISCONNECT, a client usually closes the connection itself.
        if !codes.is_empty() || self.rng.percent(10) {
            self.await_close(client, link.connection, link.is_v5, codes).await?;
        }
        self.await_timers(client, ended).await
    }

    /// Waits until the broker ends a connection, in MQTT 5 by a DISCONNECT with such a code.
    async fn await_close(
        &mut self,
        client: &str,
        mut connection: Connection,
        is_v5: bool,
        codes: &[u8],
    ) -> Result<()> {
        let reason = loop {
            let packet = timeout(ANSWER_LIMIT, connection.receive_packet()).await;
            let packet = packet.ok().with_context(|| format!("{client} stays connected"))?;
            self.stage.log(|| format!("the ending connection of {client} gets {packet:?}"));
            match packet.map(Reply::of) {
                None => break None,
                Some(Reply::Disconnect(code)) => break Some(code),
                // A node may pass on the will before it learns of the takeover.
                Some(Reply::Publish(_)) if codes == [TAKEN_OVER] => {}
                Some(other) => bail!("the ending connection of {client} gets {other:?}"),
            }
        };
        let is_right = reason.map_or(codes.is_empty() || !is_v5, |reason| codes.contains(&reason));
        ensure!(is_right, "{client} is closed with the reason {reason:x?}, not one of {codes:x?}");
        Ok(())
    }

    /// Follows the end of a connection, and returns its time.
    async fn on_end(&mut self, client: &'static str) -> Result<Instant> {
        let ended = Instant::now();
        self.model.detach(client);
        self.run_timers(client, 0);
        self.settle().await.map(|()| ended)
    }

    /// If the end of a connection has started a short timer, the client either returns in time, or
    /// all wait until it has run out, so that no later step races with it.
    async fn await_timers(&mut self, client: &'static str, ended: Instant) -> Result<()> {
        let deadline = ended + Duration::from_secs(SHORT_SECS.into());
        let Some(session) = self.model.sessions.get(client) else { return Ok(()) };
        let delay = session.will.as_ref().map(|(_, delay)| *delay);
        if session.expiry_secs != SHORT_SECS && delay != Some(SHORT_SECS) {
            return Ok(());
        }
        if Instant::now() + 2 * TIMER_ERROR < deadline && self.rng.percent(50) {
            return self.connect(client).await;
        }
        self.read_until(deadline - TIMER_ERROR).await?;
        self.run_timers(client, SHORT_SECS);
        self.read_until(deadline + TIMER_ERROR).await?;
        self.stage.count("MQTT timers awaited");
        self.settle().await
    }

    /// Applies what is due `secs` seconds after the end of a client's connection.
    fn run_timers(&mut self, client: &str, secs: u32) {
        let session = self.model.session(client);
        let has_expired = session.expiry_secs <= secs;
        let will = session.will.take_if(|(_, delay)| has_expired || *delay <= secs);
        if has_expired {
            self.model.end_session(client);
        }
        if let Some((will, _)) = will {
            self.model.publish(will);
            self.stage.count("MQTT wills");
        }
    }
}

fn last_will(message: &Message, delay_secs: u32) -> LastWill {
    let properties = message.properties.clone();
    LastWill {
        qos: message.qos,
        retain: message.retain,
        topic: message.topic.into(),
        message: message.payload.clone(),
        will_delay_interval_sec: Some(delay_secs).filter(|secs| *secs > 0),
        correlation_data: properties.correlation_data,
        message_expiry_interval: properties.message_expiry_interval,
        content_type: properties.content_type,
        user_properties: properties.user_properties,
        is_utf8_payload: properties.is_utf8_payload.then_some(true),
        response_topic: properties.response_topic,
    }
}

/// Checks the properties of a CONNACK, which announce the broker's limits.
fn check_properties(connect: &Connect, ack: &ConnectAck) -> Result<()> {
    let is_kept = (1..=KEEP_ALIVE_SECS_MAX).contains(&connect.keep_alive);
    let has_id = ack.assigned_client_id.as_ref().is_some_and(|id| !id.is_empty());
    check_equal("the presence of an assigned id", has_id, connect.client_id.is_empty())?;
    let expected = ConnectAck {
        session_present: ack.session_present,
        session_expiry_interval_secs: (connect.session_expiry_interval_secs > EXPIRY_SECS_MAX)
            .then_some(EXPIRY_SECS_MAX),
        server_keepalive_sec: (!is_kept).then_some(KEEP_ALIVE_SECS_MAX),
        assigned_client_id: ack.assigned_client_id.clone(),
        receive_max: NonZeroU16::new(UNRELEASED_MAX).expect("it is not 0"),
        max_packet_size: Some(PACKET_BYTES_MAX),
        topic_alias_max: ALIAS_MAX,
        max_qos: QoS::ExactlyOnce,
        retain_available: true,
        wildcard_subscription_available: true,
        subscription_identifiers_available: true,
        shared_subscription_available: true,
        ..ConnectAck::default()
    };
    check_equal("CONNACK", ack, &expected)
}
