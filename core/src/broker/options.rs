//! Settings of a shard and of its object store tier.

use std::num::NonZeroU64;
use std::time::Duration;

use super::log::DUE_KEPT;
use super::replication::message::APPEND_BYTES_MAX;
use super::replication::{IN_FLIGHT_BYTES_MAX, Thresholds};
use crate::cluster::creation::CreationPolicy;

/// The memory, checkpoint, backfill and archive settings of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardOptions {
    /// Size of the cache of entries for readers, in bytes.
    pub cache_bytes: usize,
    /// Maximum age of a cached entry. With `None`, entries are evicted only to free space.
    pub cache_age: Option<Duration>,
    /// Maximum bytes of entries that are not yet durable. Further publishes wait in the admission
    /// queue.
    pub in_flight_bytes: usize,
    /// Capacity of the admission queue, in bytes. Further publishes are rejected.
    pub waiting_bytes: usize,
    /// Number of committed entries after which a partition adds a checkpoint to its next write.
    pub checkpoint_entries: u64,
    /// Retained size, in bytes, from which a new replica starts with a snapshot and the entries
    /// after it, and backfills the older entries afterwards.
    pub newest_first_bytes: u64,
    /// Maximum size of one backfill request, in bytes.
    pub older_bytes: u32,
    /// Combined backfill rate of the shard's replicas, in bytes per second; `None` for no limit.
    /// Shards with nothing to copy leave their rate to the others.
    pub older_rate: Option<NonZeroU64>,
    /// Minimum time that a delayed message is retained after it is due, unless the topic's
    /// retention is shorter. At most [`DUE_KEPT`].
    pub due_kept: Duration,
    /// Archive settings; `None` if the node has no object store.
    pub archive: Option<ArchiveOptions>,
    /// The limits on creating topics and subscriptions.
    pub creation: CreationPolicy,
    /// The behaviours that adapt to measured latency and reads. All are off by default.
    pub adaptive: AdaptiveOptions,
}

/// The behaviours of a shard that adapt to measured latency and to how partitions are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AdaptiveOptions {
    /// If set, replicas backfill from the nearest complete replica, and a follower that lacks this
    /// many committed entries catches up from it. With `None`, the leader is always asked first.
    pub near_source_lag: Option<u64>,
    /// Whether the local retention of archived entries depends on reads, for unpinned topics.
    pub tiers_by_access: bool,
    /// Whether a full cache evicts the entries of unread partitions first. Has no effect with
    /// [`ShardOptions::cache_age`], which needs the eviction order to be by age.
    pub caches_by_access: bool,
    /// Whether to read ahead for sequential fetches and pulls, using up to a quarter of the cache.
    pub reads_ahead: bool,
}

impl AdaptiveOptions {
    /// All behaviours enabled.
    pub const ALL: Self = Self {
        near_source_lag: Some(256),
        tiers_by_access: true,
        caches_by_access: true,
        reads_ahead: true,
    };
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
            older_bytes: APPEND_BYTES_MAX.normal() as u32,
            older_rate: NonZeroU64::new(64 << 20),
            due_kept: DUE_KEPT,
            archive: None,
            creation: CreationPolicy::default(),
            adaptive: AdaptiveOptions::default(),
        }
    }
}

/// Settings for uploading entries to the object store and evicting them from local disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchiveOptions {
    /// Target size of a segment, in bytes of entries.
    pub segment_bytes: u64,
    /// Age at which a partial segment is uploaded; later if many partitions have one.
    pub segment_age: Duration,
    /// Time for which archived entries stay on local disks. A full disk keeps none of them.
    pub keep: Duration,
    /// Time for which an object stays after retention has removed it, so that readers can finish.
    pub linger: Duration,
    /// Upload limit in bytes per second, over all partitions that the node leads.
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
