//! The Sprawl protocol as pure state machines.
//!
//! A node is one [`Control`](cluster::Control) machine and some [`Shard`](broker::Shard)
//! machines. They take inputs and give effects ([`machine`]); they have no clock, no entropy, no
//! socket and no failure of their own. Read in this order: [`machine`], [`node`], [`broker`],
//! [`cluster`].

pub mod broker;
pub mod cluster;
#[cfg(not(no_compat))]
mod compat;
pub mod digest;
pub mod error;
pub mod ids;
pub mod level;
pub mod limits;
mod rng;
pub mod state_machine;
pub mod testing;
pub mod time;
pub mod wire;
pub mod zoo;

#[cfg(not(no_compat))]
#[doc(hidden)]
pub use compat::*;
