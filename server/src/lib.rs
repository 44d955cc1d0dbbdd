//! The Sprawl server: node configuration, identity providers, and the code that starts the service
//! layer, the features and the front ends. Those are internal crates in this folder.
//!
//! [`serve`](serve::serve) takes listeners and a running node, and serves clients until shutdown.
//! It runs the same way under Tokio and in simulation. Configuration and the identity providers
//! are not compiled for simulation.

mod accept;
#[cfg(not(madsim))]
pub mod config;
mod front_ends;
pub mod kafka_listeners;
pub mod mqtt_listeners;
#[cfg(not(madsim))]
pub mod providers;
pub mod serve;

pub use sprawl_server_formats::binary_batch;

/// The abbreviated commit of this build, or `unknown` if it was built outside a Git checkout.
pub const COMMIT: &str = env!("BUILD_COMMIT");

/// The version and the commit, as `--version` prints them.
pub const LONG_VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");
