//! The connections and traffic of the MQTT listener, and the sessions that this node stores.

use std::sync::atomic::Ordering::Relaxed;

use sprawl_core::tasks::mqtt::{SESSIONS_PARTITIONS, SessionStatistics};
use sprawl_server_service::{Caller, ServiceError};

use super::writer::{Counter, Gauge, MetricWriter};
use crate::api::{ApiState, ListenerProtocol};

/// The statistics of the session partitions that this node leads, with their numbers.
pub(super) type SessionTotals = Vec<(u32, SessionStatistics)>;

/// The name, the help text and the value of a metric of a session partition.
type SessionMetric = (&'static str, &'static str, fn(&SessionStatistics) -> u64);

/// The values of the label `partition`. It keeps a counter from jumping when a leader moves.
const PARTITIONS: [&str; SESSIONS_PARTITIONS as usize] = ["0", "1", "2", "3", "4"];

const SESSION_GAUGES: [SessionMetric; 4] = [
    ("sprawl_mqtt_sessions", "MQTT sessions, connected or not", |one| one.sessions),
    ("sprawl_mqtt_queued_messages", "Messages in the queues of MQTT sessions", |one| one.queued),
    ("sprawl_mqtt_retained_messages", "Retained MQTT messages", |one| one.retained),
    ("sprawl_mqtt_retained_bytes", "Size of the retained MQTT messages", |one| one.retained_bytes),
];

const SESSION_COUNTERS: [SessionMetric; 6] = [
    (
        "sprawl_mqtt_queue_dropped_messages",
        "Messages that were not queued for an MQTT session because there was no space",
        |one| one.counters.queue_dropped,
    ),
    (
        "sprawl_mqtt_expired_messages",
        "Messages that expired in the queue of an MQTT session",
        |one| one.counters.expired,
    ),
    (
        "sprawl_mqtt_lost_messages",
        "Messages that retention removed before they were retained, queued or sent",
        |one| one.counters.lost,
    ),
    (
        "sprawl_mqtt_undeliverable_messages",
        "Queued messages that their MQTT client may not read, or that are too large for it",
        |one| one.counters.undeliverable,
    ),
    (
        "sprawl_mqtt_retained_dropped_messages",
        "MQTT messages that were not retained because of a size limit",
        |one| one.counters.retained_dropped,
    ),
    (
        "sprawl_mqtt_abandoned_messages",
        "Wills and QoS 2 messages that their topic rejected permanently",
        |one| one.counters.abandoned,
    ),
];

/// Reads the statistics for one scrape. Sends no request if the MQTT listener is off.
pub(super) async fn session_totals(
    state: &ApiState,
    caller: &Caller,
) -> Result<SessionTotals, ServiceError> {
    if state.port(ListenerProtocol::Mqtt).is_none() {
        return Ok(Vec::new());
    }
    state.service.mqtt().totals(caller).await
}

impl MetricWriter {
    pub(super) fn mqtt_sessions(&mut self, totals: &SessionTotals) {
        let partitions = || totals.iter().map(|(number, one)| (PARTITIONS[*number as usize], one));
        for (name, help, read) in SESSION_GAUGES {
            let samples = partitions().map(|(label, one)| (label, Gauge(read(one))));
            self.family((name, help), "partition", samples);
        }
        for (name, help, read) in SESSION_COUNTERS {
            let samples = partitions().map(|(label, one)| (label, Counter(read(one))));
            self.family((name, help), "partition", samples);
        }
    }

    pub(super) fn mqtt(&mut self, state: &ApiState) {
        if state.port(ListenerProtocol::Mqtt).is_none() {
            return;
        }
        let counts = state.service.mqtt_statistics();
        let help = "Open connections of MQTT clients";
        self.gauge("sprawl_mqtt_connections", help, counts.connections.load(Relaxed));
        let help = "Subscriptions of the MQTT clients that are connected to this node";
        self.gauge("sprawl_mqtt_subscriptions", help, counts.subscriptions.load(Relaxed));
        let help = "Bytes received from MQTT clients";
        self.counter("sprawl_mqtt_received_bytes", help, counts.received_bytes.load(Relaxed));
        let help = "Bytes sent to MQTT clients";
        self.counter("sprawl_mqtt_sent_bytes", help, counts.sent_bytes.load(Relaxed));
        let help = "Messages published by MQTT clients";
        let received = counts.received_messages.load(Relaxed);
        self.counter("sprawl_mqtt_received_messages", help, received);
        let help = "Messages sent to MQTT clients";
        self.counter("sprawl_mqtt_sent_messages", help, counts.sent_messages.load(Relaxed));
        let help = "Messages dropped instead of being sent to a connected MQTT client";
        self.counter("sprawl_mqtt_dropped_messages", help, counts.dropped_messages.load(Relaxed));
        let help = "MQTT connections whose CONNECT packet was rejected";
        let rejected = counts.rejected_connections.load(Relaxed);
        self.counter("sprawl_mqtt_rejected_connections", help, rejected);
        let help = "MQTT connections closed because of a malformed, oversized or forbidden packet";
        self.counter("sprawl_mqtt_protocol_errors", help, counts.protocol_errors.load(Relaxed));
        let help = "MQTT connections closed because the client read too slowly";
        self.counter("sprawl_mqtt_slow_consumers", help, counts.slow_consumers.load(Relaxed));
        let help = "MQTT connections closed because another one took over their session";
        self.counter("sprawl_mqtt_takeovers", help, counts.takeovers.load(Relaxed));
    }
}
