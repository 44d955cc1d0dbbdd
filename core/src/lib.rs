//! The Sprawl protocol as pure (sans-IO) state machines.
//!
//! A node is one [`Control`](cluster::Control) machine, one [`Gossip`](cluster::Gossip) machine and
//! several [`Shard`](broker::Shard) machines. They take inputs and emit effects; they read no clock
//! or entropy and do no I/O.
//!
//! Start with the [`Machine`](state_machine::Machine) trait, then read [`broker`] (the data plane)
//! and [`cluster`] (the control plane). [`testing`], [`zoo`] and [`small_limits`] hold the
//! checkers, planted bugs and shrinkable limits for the simulator. The other modules are the types
//! and helpers that both planes share.

pub mod backoff;
pub mod broker;
pub mod checksum;
pub mod cipher;
pub mod cluster;
pub mod digest;
pub mod error;
pub mod fair_share;
pub mod health;
pub mod ids;
pub mod insight;
pub mod key_order;
mod legacy;
pub mod level;
pub mod limits;
pub mod marks;
pub mod mirror;
pub mod mqtt_topic;
pub mod records;
mod rng;
pub mod small_limits;
pub mod state_machine;
pub mod stray_keys;
pub mod streams;
pub mod tasks;
pub mod testing;
pub mod time;
pub mod wire;
pub mod zoo;
