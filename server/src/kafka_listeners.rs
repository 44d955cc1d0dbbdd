//! The Kafka listeners besides the default one.

use sprawl_server_kafka::Authentication;
use sprawl_server_service::settings::AdvertisedAddress;
use tokio::net::TcpListener;

/// The named Kafka listeners, and the limits of all listeners.
#[derive(Debug, Default)]
pub struct KafkaOptions {
    /// The named listeners.
    pub listeners: Vec<KafkaListener>,
    /// The number of partitions of a topic that a client creates without giving one.
    pub default_partitions: Option<u32>,
    /// The longest transaction timeout that a producer may request; `None` means 15 minutes.
    pub transaction_timeout_max: Option<std::time::Duration>,
    /// The maximum size of a request in bytes; `None` means 100 MiB.
    pub request_bytes_max: Option<usize>,
}

/// A bound, named listener.
#[derive(Debug)]
pub struct KafkaListener {
    /// The name: letters, digits, `_` and `-`. It must be unique on its node.
    pub name: String,
    /// The socket.
    pub socket: TcpListener,
    /// The address at which clients reach it.
    pub advertised: AdvertisedAddress,
    /// The accepted credentials, if authentication is on.
    pub authentication: Authentication,
    /// Its TLS; `None` for plain connections.
    #[cfg(not(madsim))]
    pub tls: Option<std::sync::Arc<sprawl_server_service::tls::ClientTls>>,
}
