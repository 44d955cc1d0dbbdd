//! The gauges and counters of this node's MQTT listener.

use std::sync::atomic::AtomicU64;

use crate::Service;

/// The open MQTT connections of this node, and their totals since it started.
#[derive(Debug, Default)]
pub struct MqttStatistics {
    /// Open connections.
    pub connections: AtomicU64,
    /// Subscriptions of the connected clients.
    pub subscriptions: AtomicU64,
    /// Connections whose CONNECT packet was rejected.
    pub rejected_connections: AtomicU64,
    /// Connections closed because of a malformed, oversized or forbidden packet.
    pub protocol_errors: AtomicU64,
    /// Connections closed because the client read too slowly.
    pub slow_consumers: AtomicU64,
    /// Connections closed because another one took over their session.
    pub takeovers: AtomicU64,
    /// Messages that clients published.
    pub received_messages: AtomicU64,
    /// Messages sent to clients.
    pub sent_messages: AtomicU64,
    /// Messages dropped instead of being sent to a connected client.
    pub dropped_messages: AtomicU64,
    /// Bytes received from clients.
    pub received_bytes: AtomicU64,
    /// Bytes sent to clients.
    pub sent_bytes: AtomicU64,
}

impl Service {
    /// Returns the counters of the MQTT listener.
    pub fn mqtt_statistics(&self) -> &MqttStatistics {
        &self.0.mqtt
    }
}
