//! The control plane: membership, replicated metadata, the controller and partition placement.

pub mod consensus;
pub mod control;
pub mod controller;
pub mod creation;
pub mod dht;
pub mod event;
pub mod founding;
pub mod gossip;
pub mod message;
pub mod metadata;
pub mod origin;
pub mod pattern;
pub mod placement;
pub mod subscription;
pub mod time;
pub mod topic;
pub mod verdicts;

pub use control::Control;
pub use gossip::Gossip;
pub use time::ClusterClock;
#[cfg(not(no_compat))]
#[doc(hidden)]
pub use crate::compat::cluster::*;
