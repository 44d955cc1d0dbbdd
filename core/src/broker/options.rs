//! Settings of a shard and of its object store tier.

use std::num::NonZeroU64;
use std::time::Duration;

use super::log::DUE_KEPT;
use super::replication::message::APPEND_BYTES_MAX;
use super::replication::{IN_FLIGHT_BYTES_MAX, Thresholds};
use crate::cluster::creation::CreationPolicy;

/// How much a shard takes on, and how often it stores states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardOptions {
    /// Bytes of entries kept in memory for readers.
    pub cache_bytes: usize,
    /// For how long they are kept there at most; none for as long as there is room.
    pub cache_age: Option<Duration>,
    /// Bytes of entries that the disk may have before it; publishes beyond wait for their turn.
    pub in_flight_bytes: usize,
    /// Bytes of publishes that may wait for their turn; those beyond are refused.
    pub waiting_bytes: usize,
    /// After how many committed entries a partition's state is stored with the next ones.
    pub checkpoint_entries: u64,
    /// From how many retained bytes on a new copy of a partition is given the state and what
    /// follows it, and what is older behind that.
    pub newest_first_bytes: u64,
    /// How many bytes of what is older such a copy asks for at a time.
    pub older_bytes: u32,
    /// How many of these bytes all copies of the shard take a second; none for as many as come.
    pub older_rate: Option<NonZeroU64>,
    /// For how long a delayed message stays at least from when it is due, where its topic retains
    /// messages for so long: [`DUE_KEPT`] at most.
    pub due_kept: Duration,
    /// How logs go to the object store; none where there is no such store.
    pub archive: Option<ArchiveOptions>,
    /// The limits on creating topics and subscriptions.
    pub creation: CreationPolicy,
}

impl ShardOptions {
    pub(super) fn thresholds(&self) -> Thresholds {
        let Self { checkpoint_entries, newest_first_bytes, older_bytes, older_rate, .. } = *self;
        Thresholds { checkpoint_entries, newest_first_bytes, older_bytes, older_rate }
    }
}

impl Default for ShardOptions {
    fn default() -> Self {
        Self {
            cache_bytes: 64 << 20,
            cache_age: None,
            in_flight_bytes: 64 << 20,
            waiting_bytes: 128 << 20,
            checkpoint_entries: 4_096,
            newest_first_bytes: IN_FLIGHT_BYTES_MAX as u64,
            older_bytes: APPEND_BYTES_MAX as u32,
            older_rate: NonZeroU64::new(64 << 20),
            due_kept: DUE_KEPT,
            archive: None,
            creation: CreationPolicy::default(),
        }
    }
}

/// When entries go to the object store, and when they leave the disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchiveOptions {
    /// How many bytes of entries make an object.
    pub segment_bytes: u64,
    /// After what time fewer do, or later, where many partitions have as few.
    pub segment_age: Duration,
    /// For how long the disks keep what is archived; a disk that is full keeps none of it.
    pub keep: Duration,
    /// For how long an object stays of which nothing is retained: readers may be at it.
    pub linger: Duration,
    /// How many bytes a second go there at most, of all partitions that the node leads.
    pub rate: Option<NonZeroU64>,
}

impl Default for ArchiveOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 32 << 20,
            segment_age: Duration::from_secs(600),
            keep: Duration::from_secs(86_400),
            linger: Duration::from_secs(3_600),
            rate: None,
        }
    }
}
