//! The MQTT listeners besides the default one, and the limits that all of them share.

use sprawl_server_mqtt::MqttLimits;
use tokio::net::TcpListener;

/// The further MQTT listeners, and the limits of all listeners.
#[derive(Debug, Default)]
pub struct MqttOptions {
    /// The further listeners. They are served only if the default one is on.
    pub listeners: Vec<MqttListener>,
    /// The limits on what clients store.
    pub limits: MqttLimits,
}

/// A bound listener.
#[derive(Debug)]
pub struct MqttListener {
    /// The socket.
    pub socket: TcpListener,
    /// Its TLS; `None` for plain connections.
    #[cfg(not(madsim))]
    pub tls: Option<std::sync::Arc<sprawl_server_service::tls::ClientTls>>,
}

impl MqttListener {
    /// Creates a listener without TLS.
    #[must_use]
    pub fn new(socket: TcpListener) -> Self {
        Self {
            socket,
            #[cfg(not(madsim))]
            tls: None,
        }
    }
}
