//! The life of a message: the data plane.

pub mod admission;
mod context;
pub mod delivery;
pub mod event;
pub mod log;
pub mod options;
mod partition;
pub mod replication;
pub mod request;
pub mod routing;
pub mod rpc;
pub mod shard;
pub mod status;

#[cfg(not(no_compat))]
#[doc(hidden)]
pub use crate::compat::broker::*;
pub use options::{ArchiveOptions, ShardOptions};
pub use shard::{Shard, ShardSeed};

/// How long the data plane takes to answer a publish at most: it waits for its topic, for the node
/// that leads its partition, for its turn and for its commit.
pub const PUBLISH_ANSWER_MAX: std::time::Duration = std::time::Duration::from_secs(
    routing::TOPIC_WAIT.as_secs()
        + routing::ROUTE_WAIT.as_secs()
        + admission::LOBBY_WAIT.as_secs()
        + partition::PUBLISH_WAIT.as_secs(),
);
