//! The MQTT front end (`docs/guide/mqtt.md`).
//!
//! `link` and `transport` turn a socket into packets, `handshake` answers CONNECT, and `connection`
//! passes all later packets between the client and its session in the service layer.

pub mod codec;
mod connection;
mod convert;
mod handshake;
mod link;
mod reasons;
mod service;
mod transport;

use std::sync::atomic::Ordering;

use sprawl_server_service::access::quota::ConnectionPermit;
use sprawl_server_service::origins::AllowedOrigins;
use sprawl_server_service::statistics::count;

pub use crate::service::Mqtt;
pub use crate::service::settings::{MqttRule, MqttSettings};
use link::Socket;

/// The protocols that a TLS client may ask for: MQTT itself, and HTTP for a WebSocket.
#[cfg(not(madsim))]
pub const ALPN_PROTOCOLS: [&str; 2] = ["mqtt", "http/1.1"];

/// Serves one client until it disconnects, or the node shuts down.
pub async fn serve_connection(
    socket: impl Socket,
    mut permit: ConnectionPermit,
    mqtt: Mqtt,
    origins: AllowedOrigins,
) {
    let statistics = mqtt.service.mqtt_statistics();
    count(&statistics.connections, 1);
    // The handshake is boxed, so that the state of an idle connection stays small.
    let accepted = tokio::select! {
        biased;
        () = mqtt.service.shutting_down() => None,
        accepted = Box::pin(handshake::accept(socket, &mut permit, &mqtt, &origins)) => accepted,
    };
    if let Some(mut connection) = accepted {
        let ending = connection.run(&permit).await;
        Box::pin(connection.close(ending)).await;
    }
    statistics.connections.fetch_sub(1, Ordering::Relaxed);
}
