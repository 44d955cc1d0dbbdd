//! The MQTT listeners besides the default one.

use tokio::net::TcpListener;

/// A bound listener.
#[derive(Debug)]
pub struct MqttListener {
    /// The socket.
    pub socket: TcpListener,
    /// Its TLS; `None` for plain connections.
    #[cfg(not(madsim))]
    pub tls: Option<std::sync::Arc<sprawl_server_service::tls::ClientTls>>,
}
