//! Storage and load metrics: partitions, archiving, admission queues and the read cache.

use serde::Serialize;
use sprawl_core::broker::status::{AdaptiveCounters, CompactionCounters, LoadLevel, ShardStatus};
use sprawl_core::state_machine::DiskSpace;
use sprawl_io::storage::StorageStats;
use sprawl_server_service::cluster::status::NodeStats;
use utoipa::ToSchema;

use super::writer::{Gauge, MetricWriter};

/// The name, help text and value of a counter of the adaptive behaviours.
type AdaptiveMetric = (&'static str, &'static str, fn(&AdaptiveCounters) -> u64);

const ADAPTIVE_METRICS: [AdaptiveMetric; 9] = [
    (
        "sprawl_near_backfill_bytes",
        "Bytes backfilled from a follower that is nearer than the leader",
        |shard| shard.near_backfill_bytes,
    ),
    (
        "sprawl_near_catch_up_bytes",
        "Bytes with which replicas caught up from another follower",
        |shard| shard.near_catch_up_bytes,
    ),
    (
        "sprawl_source_fallbacks",
        "Times that the leader took over from a nearer source that failed",
        |shard| shard.source_fallbacks,
    ),
    (
        "sprawl_late_evictions",
        "Evictions from disk postponed because old messages were read",
        |shard| shard.late_evictions,
    ),
    (
        "sprawl_early_evictions",
        "Evictions from disk brought forward because nothing was read",
        |shard| shard.early_evictions,
    ),
    (
        "sprawl_cache_spared",
        "Times that the cache kept an entry because its partition is read",
        |shard| shard.cache_spared,
    ),
    ("sprawl_read_aheads", "Read-aheads from disk or the object store", |shard| shard.read_aheads),
    ("sprawl_read_ahead_hits", "Reads served from a read-ahead buffer", |shard| {
        shard.read_ahead_hits
    }),
    (
        "sprawl_follower_fetched",
        "Messages that followers on this node returned to consumers in their zone",
        |shard| shard.follower_fetched,
    ),
];

/// Storage and load statistics of a node.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(super) struct Storage {
    #[serde(skip)]
    level: LoadLevel,
    /// The adaptive counters of each shard.
    #[serde(skip)]
    adaptive: Vec<AdaptiveCounters>,
    #[serde(skip)]
    compaction: CompactionCounters,
    /// Configured storage type, as in `/store`.
    storage_type: &'static str,
    /// Whether publishes are rejected because the disk is full.
    disk_full: bool,
    /// Messages in the object store, for the partitions that this node serves.
    archived: u64,
    /// Bytes waiting to be uploaded to the object store.
    archive_waiting_bytes: u64,
    /// Partitions whose last archive attempt failed.
    archive_failing: u64,
    /// Partitions with a replica on this node.
    partitions: u64,
    /// Partitions that this node leads and serves.
    serving: u64,
    /// Partitions whose local log is corrupt.
    damaged: u64,
    /// Messages retained in the partitions on this node.
    messages: u64,
    /// Bytes of entries waiting to be written to disk.
    in_flight_bytes: u64,
    /// Load level of the busiest shard: `calm`, `elevated`, `high` or `severe`.
    load: &'static str,
    /// Bytes of publishes in the admission queues.
    waiting_bytes: u64,
    /// Highest number of clients with queued publishes on any one shard.
    waiting_clients: u64,
    /// Size of the admission window: the bytes that may be in flight to the disk.
    window_bytes: u64,
    /// Smoothed commit latency of the slowest shard, in seconds.
    commit_seconds: f64,
    /// Bytes of entries in the read cache.
    cached_bytes: u64,
    /// Reads served from the cache.
    cache_hits: u64,
    /// Reads served from disk.
    cache_misses: u64,
    /// Number of segment files on the local disk.
    segment_files: u64,
    /// Total size of the segment files in bytes.
    segment_file_bytes: u64,
    /// Bytes of the entries in them that have not been deleted.
    segment_live_bytes: u64,
    /// Bytes appended to segment files, without the cleaner's copies.
    segment_written_bytes: u64,
    /// Bytes that the cleaner has copied out of partly unused segment files.
    segment_cleaned_bytes: u64,
}

impl Storage {
    /// Combines the statistics of all shards.
    pub(super) fn of(stats: &NodeStats) -> Self {
        let StorageStats { files, file_bytes, live_bytes, written_bytes, cleaned_bytes } =
            stats.segment_files.unwrap_or_default();
        let mut storage = Self {
            storage_type: stats.storage_type,
            segment_files: files,
            segment_file_bytes: file_bytes,
            segment_live_bytes: live_bytes,
            segment_written_bytes: written_bytes,
            segment_cleaned_bytes: cleaned_bytes,
            ..Self::default()
        };
        for shard in &stats.shards {
            storage.add(shard);
        }
        if stats.object_store.is_none() {
            storage.archive_waiting_bytes = 0;
        }
        storage
    }

    fn add(&mut self, shard: &ShardStatus) {
        self.disk_full |= shard.disk == DiskSpace::Full;
        self.in_flight_bytes += shard.in_flight_bytes;
        let admission = &shard.admission;
        self.level = self.level.max(admission.level);
        self.load = self.level.name();
        self.waiting_bytes += admission.waiting_bytes;
        self.waiting_clients = self.waiting_clients.max(admission.waiting_clients);
        self.window_bytes += admission.window_bytes;
        self.commit_seconds = self.commit_seconds.max(admission.commit_latency.as_secs_f64());
        self.adaptive.push(shard.adaptive);
        self.compaction.rounds += shard.counters.compaction.rounds;
        self.compaction.removed += shard.counters.compaction.removed;
        self.compaction.failures += shard.counters.compaction.failures;
        self.cached_bytes += shard.cached_bytes;
        self.cache_hits += shard.counters.cache_hits;
        self.cache_misses += shard.counters.cache_misses;
        for partition in &shard.partitions {
            self.partitions += 1;
            self.serving += u64::from(partition.serving);
            self.damaged += u64::from(partition.damaged.is_some());
            self.messages += partition.messages();
            self.archived += partition.archive.held.messages;
            self.archive_waiting_bytes += partition.archive.waiting_bytes;
            self.archive_failing += u64::from(partition.archive.problem.is_some());
        }
    }
}

impl MetricWriter {
    /// Adds the metrics that need no shard.
    pub(super) fn storage(&mut self, storage: &Storage) {
        let kind = std::iter::once((storage.storage_type, Gauge(1_u64)));
        self.family(
            ("sprawl_storage_type", "Always 1; the label gives the configured storage type"),
            "type",
            kind,
        );
        self.segment_files(storage);
    }

    pub(super) fn shard_storage(&mut self, storage: &Storage) {
        let full = u64::from(storage.disk_full);
        let help = "1 if publishes are rejected because the disk is full";
        self.gauge("sprawl_disk_full", help, full);
        self.gauge("sprawl_archived_messages", "Messages in the object store", storage.archived);
        let waiting = storage.archive_waiting_bytes;
        let help = "Bytes waiting to be uploaded to the object store";
        self.gauge("sprawl_archive_waiting_bytes", help, waiting);
        let failing = storage.archive_failing;
        let help = "Partitions whose last archive attempt failed";
        self.gauge("sprawl_archive_failing", help, failing);
        let help = "Partitions with a replica on this node";
        self.gauge("sprawl_partitions", help, storage.partitions);
        let help = "Partitions that this node leads and serves";
        self.gauge("sprawl_partitions_serving", help, storage.serving);
        let help = "Partitions whose local log is corrupt";
        self.gauge("sprawl_partitions_damaged", help, storage.damaged);
        self.gauge("sprawl_messages", "Messages retained", storage.messages);
        let in_flight = storage.in_flight_bytes;
        self.gauge("sprawl_in_flight_bytes", "Bytes waiting to be written to disk", in_flight);
        let level = storage.level as u64;
        let help = "Load of the busiest shard: 0 calm, 1 elevated, 2 high, 3 severe";
        self.gauge("sprawl_load_level", help, level);
        let waiting = storage.waiting_bytes;
        self.gauge("sprawl_waiting_bytes", "Bytes of publishes in the admission queues", waiting);
        let help = "Clients with queued publishes, on the shard with the most";
        self.gauge("sprawl_waiting_clients", help, storage.waiting_clients);
        let window = storage.window_bytes;
        let help = "Admission window: bytes that may be in flight to the disk";
        self.gauge("sprawl_window_bytes", help, window);
        let seconds = storage.commit_seconds;
        let help = "Smoothed commit latency of the slowest shard";
        self.float_gauge("sprawl_commit_seconds", help, seconds);
        self.gauge("sprawl_cached_bytes", "Bytes in the read cache", storage.cached_bytes);
        let CompactionCounters { rounds, removed, failures } = storage.compaction;
        let help = "Rounds of compaction by key completed without an object store";
        self.counter("sprawl_local_compactions", help, rounds);
        let help = "Messages removed by local compaction";
        self.counter("sprawl_local_compaction_removed", help, removed);
        let help = "Rounds of local compaction abandoned because a message was unreadable";
        self.counter("sprawl_local_compaction_failures", help, failures);
        for (name, help, value) in ADAPTIVE_METRICS {
            self.counter(name, help, storage.adaptive.iter().map(value).sum());
        }
        self.counter("sprawl_cache_hits", "Reads served from the cache", storage.cache_hits);
        self.counter("sprawl_cache_misses", "Reads served from disk", storage.cache_misses);
    }

    fn segment_files(&mut self, storage: &Storage) {
        let help = "Segment files on the local disk";
        self.gauge("sprawl_segment_files", help, storage.segment_files);
        let help = "Total size of the segment files";
        self.gauge("sprawl_segment_file_bytes", help, storage.segment_file_bytes);
        let help = "Bytes of entries in the segment files that have not been deleted";
        self.gauge("sprawl_segment_live_bytes", help, storage.segment_live_bytes);
        let help = "Bytes appended to segment files, without the copies of the cleaner";
        self.counter("sprawl_segment_written_bytes", help, storage.segment_written_bytes);
        let help = "Bytes that the cleaner copied out of partly unused segment files";
        self.counter("sprawl_segment_cleaned_bytes", help, storage.segment_cleaned_bytes);
    }
}
