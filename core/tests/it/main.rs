//! Integration tests of the core crate, built as one binary.

mod access;
mod admission;
mod backlogs;
mod control_plane;
mod creation_limits;
mod dead_letters;
mod delivery;
mod failover;
mod forwarding;
mod golden;
mod gossip;
mod harness;
mod leases;
mod many_topics;
mod metadata;
mod overload;
mod partitions;
mod placement;
mod raft_model;
mod replication;
mod retention;
mod settings_changes;
mod single_node;
mod subscriptions;
mod tiering;
mod wrong_clock;
