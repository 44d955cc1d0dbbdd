//! The control plane: membership, replicated metadata, the controller and partition placement.

pub mod access;
pub mod backups;
pub mod boot_history;
pub mod bootstrap;
pub mod change_summary;
pub mod consensus;
pub mod control;
pub mod controller;
pub mod creation;
pub mod dead_letter_route;
pub mod dht;
pub mod event;
pub mod gossip;
pub mod group;
pub(crate) mod group_names;
pub mod layout;
pub mod liveness;
pub mod load;
pub mod message;
pub mod metadata;
pub mod pattern;
pub mod placement;
pub mod readiness;
pub mod remote;
pub mod risk;
pub mod routes;
pub mod subscription;
pub mod time;
pub mod topic;

pub use control::Control;
pub use gossip::Gossip;
pub use time::ClusterClock;
