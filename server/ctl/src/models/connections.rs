//! Models of client connections, MQTT sessions and retained messages.

use serde_json::Value;

use super::from_json::models;

models! {
    /// A page of `/clients`. Each item is a [`Connection`].
    struct ConnectionPage {
        clients: Vec<Value>,
        total: u64,
        next: Option<String>,
        missing_nodes: Option<Vec<String>>,
    }

    /// The connection of a client.
    struct Connection {
        id: Option<String>,
        node: Option<String>,
        protocol: Option<String>,
        address: Option<String>,
        principal: Option<String>,
        name: Option<String>,
        age: Option<f64>,
        received_bytes_per_second: Option<f64>,
        sent_bytes_per_second: Option<f64>,
    }

    /// A page of either [`MqttSession`] or [`RetainedMessage`] items.
    struct MqttPage {
        sessions: Vec<Value>,
        messages: Vec<Value>,
        next: Option<String>,
    }

    /// The session of an MQTT client.
    struct MqttSession {
        client_id: Option<String>,
        connected: Option<bool>,
        node: Option<String>,
        expiry: Option<u64>,
        queued: Option<u64>,
        has_will: Option<bool>,
        will_paused: Option<String>,
        subscriptions: Vec<MqttSubscription>,
    }

    /// A topic filter of a session.
    struct MqttSubscription {
        filter: Option<String>,
        qos: Option<u64>,
    }

    /// A retained message, without its payload.
    struct RetainedMessage {
        name: Option<String>,
        topic: Option<String>,
        qos: Option<u64>,
        bytes: Option<u64>,
        expires_at: Option<String>,
        maps_to: Option<String>,
    }
}
