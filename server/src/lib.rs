//! The Sprawl server: node configuration, identity providers, and the code that starts the service
//! layer, the features and the front ends. Those are internal crates in this folder; the paths
//! here are the stable way to reach them.
//!
//! [`serve`](serve::serve) takes listeners and a running node, and serves clients until shutdown.
//! It runs the same way under Tokio and in simulation. Configuration, host statistics and
//! telemetry are not compiled for simulation.

mod accept;
#[cfg(not(madsim))]
pub mod config;
mod front_ends;
mod kafka_listeners;
mod mqtt_listeners;
#[cfg(not(madsim))]
pub mod providers;
pub mod serve;

pub use sprawl_server_formats::{binary_batch, size, text};
pub use sprawl_server_http::{message, problem};
pub use sprawl_server_service::net::lazy_flush;
pub use sprawl_server_service::{VERSION, auth, host, hosts, origins, settings, tls_options};
#[cfg(not(madsim))]
pub use sprawl_server_service::{telemetry, tls};

/// The abbreviated commit of this build, or `unknown` if it was built outside a Git checkout.
pub const COMMIT: &str = env!("BUILD_COMMIT");

/// The version and the commit, as `--version` prints them.
pub const LONG_VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");

/// Durations and times as text.
pub mod duration {
    pub use sprawl_server_formats::duration::*;
}

/// The Kafka wire protocol, and the settings of its listeners.
pub mod kafka {
    pub use sprawl_server_kafka::{Authentication, UnknownMethod, codec};

    pub use crate::kafka_listeners::{KafkaListener, KafkaOptions};
}

/// The MQTT wire protocol, and the settings of its listener.
pub mod mqtt {
    pub use sprawl_server_mqtt::{MqttLimits, MqttRule, MqttSettings, codec};

    pub use crate::mqtt_listeners::{MqttListener, MqttOptions};
}

/// Stream wrappers for client connections.
pub mod net {
    pub use sprawl_server_service::net::lazy_flush;
}

/// The proxies that may report the address of a client.
pub mod proxy {
    pub use sprawl_server_service::clients::{ProxyError, TrustedProxies};
}

/// The limits of the service layer.
pub mod service {
    pub use sprawl_server_service::{MESSAGES_MAX, SHARDS_WAIT_MAX, WAIT_MAX};
}
