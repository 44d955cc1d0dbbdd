//! The data plane: shards that admit, route, store, replicate and deliver messages.

pub mod activity;
mod admission;
mod append;
pub mod command;
mod context;
pub mod dead_letter_gate;
pub mod delivery;
pub mod event;
mod expansions;
mod handler_errors;
pub mod integrity;
pub mod log;
pub mod options;
pub mod origin_headers;
mod partition;
mod range_calls;
mod read_ahead;
pub mod redrive;
pub mod replication;
pub mod request;
pub mod routing;
pub mod rpc;
pub mod shard;
pub mod status;
pub mod tombstone_copies;

pub use options::{AdaptiveOptions, ArchiveOptions, ShardOptions};
pub use shard::{DedupUsage, Shard, ShardSeed};

/// The longest time that the data plane takes to respond to a publish. It is the sum of the waits
/// for topic creation, forwarding to the leader, admission and the commit.
pub const PUBLISH_ANSWER_MAX: std::time::Duration = std::time::Duration::from_secs(
    routing::TOPIC_WAIT.as_secs()
        + routing::ROUTE_WAIT.as_secs()
        + admission::ADMISSION_WAIT.as_secs()
        + partition::PUBLISH_WAIT.as_secs(),
);
