//! Integration tests of the core crate, built as one binary.

mod backlogs;
mod controllers;
mod creation_limits;
mod dead_letters;
mod delivery;
mod failover;
mod forwarding;
mod golden;
mod gossip;
mod leases;
mod lone_node;
mod many_topics;
mod metadata;
mod overload;
mod partitions;
mod placement;
mod raft_model;
mod replication;
mod retention;
mod settings_changes;
mod subscriptions;
mod tidy;
mod tiering;
mod waiting;
mod world;
mod wrong_clock;
