//! Integration tests of the core crate, built as one binary.

mod access;
mod access_policy;
mod admission;
mod appends;
mod auto_split;
mod backlogs;
mod compaction;
mod control_plane;
mod creation_limits;
mod cursors;
mod dead_letter_routes;
mod dead_letters;
mod dedup;
mod delivery;
mod failover;
mod forwarding;
mod golden;
mod gossip;
mod group_metadata;
mod harness;
mod health;
mod incidents;
mod kafka;
mod lanes;
mod leases;
mod many_topics;
mod metadata;
mod mirrored_consumers;
mod overload;
mod packs;
mod partitions;
mod placement;
mod raft_model;
mod redrive;
mod replication;
mod resize;
mod restore;
mod retention;
mod retry_retention;
mod safe_defaults;
mod settings_changes;
mod single_node;
mod subscribe_races;
mod subscriptions;
mod tasks;
mod tiering;
mod warnings;
mod wrong_clock;

/// Whether the tests run in `make test-all`, which tries more cases.
#[expect(clippy::disallowed_methods, reason = "only the number of cases depends on it")]
fn is_long_tier() -> bool {
    std::env::var("NEXTEST_PROFILE").is_ok_and(|profile| profile == "long")
}
