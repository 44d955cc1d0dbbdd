//! Request routing: the state of requests that wait for a topic, another shard or another node.
//!
//! A message without a key is partitioned by its id, so that a retry reaches the partition that can
//! deduplicate it. Every request has a deadline, and ends as done, rejected or unknown.

pub(super) mod attempts;
pub(super) mod breaker;
pub(super) mod forwarder;
pub mod merge;
pub(super) mod request_class;
pub(super) mod sequencer;
pub(super) mod topic_wait;
pub mod wire;

use crate::small_limits::Limit;
use std::time::Duration;

pub use super::request::Routed;
pub use forwarder::{READ_WAIT, ROUTE_WAIT};

/// The time that a message waits for its topic to be created; up to twice as long when many topics
/// are being created.
pub(crate) const TOPIC_WAIT: Duration = Duration::from_secs(5);
/// The maximum messages per shard that wait for topic creation. A batch of the maximum size fits.
pub const AWAITING_TOPIC_MAX: Limit<usize> = Limit::new(BATCH_ITEMS_MAX, "awaiting-topic", &[1, 4]);
/// The maximum payload bytes per shard that wait for topic creation.
pub const AWAITING_TOPIC_BYTES_MAX: usize = 64 << 20;
/// The maximum pending pulls per shard.
pub const PULLS_MAX: Limit<usize> = Limit::new(16_384, "pending-pulls", &[8, 16]);
/// The maximum pending publish batches per shard.
pub const BATCHES_MAX: Limit<usize> = Limit::new(4_096, "pending-batches", &[1, 2]);
/// The maximum pending settle requests per shard.
pub(crate) const SETTLEMENTS_MAX: Limit<usize> = Limit::new(16_384, "pending-settlements", &[1, 3]);
/// The maximum messages in a batch.
pub const BATCH_ITEMS_MAX: usize = 10_000;
/// The maximum pending requests that a shard has forwarded to other shards. Long polls, task calls
/// and other requests each have this limit.
pub const FORWARDS_MAX: Limit<usize> = Limit::new(16_384, "sibling-requests", &[24, 48]);
