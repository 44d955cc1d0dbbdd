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
mod transport;

use std::sync::atomic::{AtomicU64, Ordering};

use crate::origins::AllowedOrigins;
use crate::service::Service;
pub use crate::service::mqtt::settings::{MqttRule, MqttSettings};
use crate::service::quota::ConnectionPermit;
use link::Socket;

/// The protocols that a TLS client may ask for: MQTT itself, and HTTP for a WebSocket.
#[cfg(not(madsim))]
pub(crate) const ALPN_PROTOCOLS: [&str; 2] = ["mqtt", "http/1.1"];

/// Serves one client until it disconnects, or the node shuts down.
pub(crate) async fn serve_connection(
    socket: impl Socket,
    permit: ConnectionPermit,
    service: Service,
    origins: AllowedOrigins,
) {
    let statistics = service.mqtt_statistics();
    count(&statistics.connections, 1);
    // The handshake is boxed, so that the state of an idle connection stays small.
    let accepted = tokio::select! {
        biased;
        () = service.shutting_down() => None,
        accepted = Box::pin(handshake::accept(socket, &permit, &service, &origins)) => accepted,
    };
    if let Some(mut connection) = accepted {
        let ending = connection.run().await;
        tracing::debug!(address = %permit.address, ?ending, "closing an MQTT connection");
        Box::pin(connection.close(ending)).await;
    }
    statistics.connections.fetch_sub(1, Ordering::Relaxed);
}

fn count(counter: &AtomicU64, amount: usize) {
    counter.fetch_add(amount as u64, Ordering::Relaxed);
}
