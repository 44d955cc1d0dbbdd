//! From a topic and a key to the partition that answers, and the requests that are on their way.
//!
//! A message without key goes to the partition of its id, so that a repeat finds the first one.
//! Every request ends as answered, refused or unknown: whatever waits here has a deadline.

pub(super) mod attempts;
pub(super) mod breaker;
mod dice;
pub(super) mod errands;
pub(super) mod sequencer;
pub(super) mod topic_wait;
pub mod wire;

use std::time::Duration;

pub use super::request::Routed;
#[cfg(not(no_compat))]
#[doc(hidden)]
pub use crate::compat::broker::routing::*;
pub use errands::{PAUSE_MAX, PAUSE_MIN, READ_WAIT, ROUTE_WAIT};
pub use sequencer::is_ordered;

/// How long a message waits for its topic to be made; up to twice as long behind many new topics.
pub const TOPIC_WAIT: Duration = Duration::from_secs(5);
/// How many messages wait for topics to be made, at most: also a batch that no other fits beside.
pub const WANTED_MAX: usize = BATCH_ITEMS_MAX;
/// How many bytes of payload they hold, at most.
pub const WANTED_BYTES_MAX: usize = 64 << 20;
/// How many pulls wait in a shard at most.
pub const PULLS_MAX: usize = 16_384;
/// How many batches of messages wait for their answers at most.
pub const BATCHES_MAX: usize = 4_096;
/// How many requests with verdicts wait for their answers at most.
pub const VERDICTS_MAX: usize = 16_384;
/// How many messages a batch has at most.
pub const BATCH_ITEMS_MAX: usize = 10_000;
/// How many requests forwarded to other shards wait for their answers at most.
pub const FORWARDS_MAX: usize = 16_384;
