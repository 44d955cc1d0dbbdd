//! GET /store and POST /store/compact: storage usage by tier, and reclaiming the disk space of
//! deleted data.

pub(crate) mod access;
pub(crate) mod archives;
pub(crate) mod catalog;
pub(crate) mod encryption;
pub(crate) mod repair;
pub(crate) mod tiers;

use std::collections::BTreeSet;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_core::broker::status::{ArchiveStatus, PartitionStatus, TierUsage};
use sprawl_core::ids::TopicName;
use sprawl_io::reclaim::ReclaimProgress;
use sprawl_io::storage::StorageStats;
use sprawl_server_formats::duration;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::json;
use crate::problem::Problem;

/// Maximum number of archive errors in a response.
const PROBLEMS_MAX: usize = 8;

/// Storage usage of a node, by tier.
#[derive(Serialize, ToSchema)]
pub(super) struct Store {
    /// Node name.
    node_id: String,
    /// Configured storage type: `disk`, `memory`, `s3` or `folder`.
    storage_type: &'static str,
    /// The read cache with the newest messages. These messages are also on disk.
    memory: Tier,
    /// Messages retained on the local disk.
    disk: Tier,
    /// Messages in the object store, for the partitions that this node leads. Includes messages
    /// that are still on disk.
    cloud: Tier,
    /// Progress of archiving.
    archive: Archive,
    /// Progress of disk compaction.
    compaction: Compaction,
    /// The files that hold the messages on the local disk.
    segment_files: SegmentFiles,
}

/// Usage of one storage tier.
#[derive(Default, Serialize, ToSchema)]
struct Tier {
    /// Whether the tier is configured.
    enabled: bool,
    /// Number of messages in the tier.
    message_count: u64,
    /// Bytes used.
    used_bytes: u64,
    /// Number of topics with messages in the tier.
    topics: usize,
    /// Timestamp of the oldest message, accurate to about ten seconds, or `null` if the tier is
    /// empty.
    oldest_message: Option<String>,
    /// Timestamp of the newest message, or `null` if the tier is empty.
    newest_message: Option<String>,
}

/// Progress of archiving to the object store.
#[derive(Default, Serialize, ToSchema)]
struct Archive {
    /// Bytes not yet uploaded. Data is uploaded once its segment is full or old enough.
    waiting_bytes: u64,
    /// A sample of the errors from the partitions' last archive attempts. Failed attempts are
    /// retried.
    problems: BTreeSet<String>,
}

/// Statistics of the segment files, which all partitions of a node share.
#[derive(Serialize, ToSchema)]
struct SegmentFiles {
    /// Number of files.
    count: u64,
    /// Total size of the files in bytes.
    bytes: u64,
    /// Bytes of the entries that have not been deleted.
    live_bytes: u64,
    /// Bytes appended since the node started, without the cleaner's copies.
    written_bytes: u64,
    /// Bytes that the cleaner has copied out of partly unused files since the node started.
    cleaned_bytes: u64,
}

/// Progress of disk compaction, which rewrites segment files without their deleted entries.
#[derive(Serialize, ToSchema)]
pub(super) struct Compaction {
    /// Whether a compaction is running.
    running: bool,
    /// Number of files that the current or last compaction has finished, out of `parts`.
    done: usize,
    /// Total number of files in the current or last compaction.
    parts: usize,
    /// Highest compaction request number that has completed.
    completed: u64,
}

/// An accepted compaction request.
#[derive(Serialize, ToSchema)]
pub(super) struct Compacting {
    /// Name of the node that compacts.
    node_id: String,
    /// Request number. The compaction is done when `compaction.completed` in the same node's
    /// `/store` reaches it. Numbering starts again at 0 when the node restarts.
    request: u64,
}

impl Tier {
    fn of<'a>(
        partitions: impl Iterator<Item = &'a PartitionStatus>,
        usage_of: fn(&PartitionStatus) -> TierUsage,
    ) -> Self {
        let mut topics = BTreeSet::<&TopicName>::new();
        let mut all = TierUsage::default();
        for partition in partitions {
            let usage = usage_of(partition);
            if usage.messages > 0 {
                topics.insert(&partition.topic);
                all = all.with(usage);
            }
        }
        Self {
            enabled: true,
            message_count: all.messages,
            used_bytes: all.bytes,
            topics: topics.iter().filter(|topic| !topic.is_internal()).count(),
            oldest_message: all.oldest.map(duration::rfc3339),
            newest_message: all.newest.map(duration::rfc3339),
        }
    }
}

impl Archive {
    fn of<'a>(partitions: impl Iterator<Item = &'a PartitionStatus>) -> Self {
        let mut archive = Self::default();
        for ArchiveStatus { waiting_bytes, problem, .. } in partitions.map(|one| &one.archive) {
            archive.waiting_bytes += waiting_bytes;
            if archive.problems.len() < PROBLEMS_MAX {
                archive.problems.extend(problem.clone());
            }
        }
        archive
    }
}

impl From<StorageStats> for SegmentFiles {
    fn from(stats: StorageStats) -> Self {
        let StorageStats { files, file_bytes, live_bytes, written_bytes, cleaned_bytes } = stats;
        Self { count: files, bytes: file_bytes, live_bytes, written_bytes, cleaned_bytes }
    }
}

impl From<ReclaimProgress> for Compaction {
    fn from(ReclaimProgress { is_running, done, of, completed }: ReclaimProgress) -> Self {
        Self { running: is_running, done, parts: of, completed }
    }
}

/// Returns the storage usage of this node, by tier.
#[utoipa::path(
    get, path = "/store", tag = "store",
    responses((status = 200, description = "The storage usage", body = Store), (status = 503))
)]
pub(super) async fn store(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    let stats = service.node_stats(&caller).await?;
    let partitions = || stats.shards.iter().flat_map(|shard| &shard.partitions);
    let mut disk = Tier::of(partitions(), |partition| partition.disk);
    // Prefer the actual file size, which includes the index and space that is not reclaimed yet.
    disk.used_bytes = stats.host.as_ref().map_or(disk.used_bytes, |host| host.data_bytes);
    let archives = stats.object_store.as_ref();
    let cloud = Tier::of(partitions(), |partition| partition.archive.held);
    let shown = Store {
        node_id: service.node_id().to_owned(),
        storage_type: stats.storage_type,
        memory: Tier::of(partitions(), |partition| partition.memory),
        disk,
        cloud: Tier { enabled: archives.is_some(), ..cloud },
        archive: archives.map_or_else(Archive::default, |_| Archive::of(partitions())),
        compaction: stats.compaction.into(),
        segment_files: stats.segment_files.unwrap_or_default().into(),
    };
    Ok(json(StatusCode::OK, &shown))
}

/// Compacts this node's files to reclaim the disk space of deleted data.
///
/// Every segment file that holds a deleted entry is rewritten, at up to 64 MiB/s. Without an object
/// store, the node's compacted topics are first compacted by key. The node also compacts by key,
/// and rewrites mostly unused files, automatically. `/store` shows the progress.
#[utoipa::path(
    post, path = "/store/compact", tag = "store",
    responses(
        (status = 202, description = "The compaction is running or scheduled", body = Compacting),
    )
)]
pub(super) async fn compact(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    let node_id = service.node_id().to_owned();
    let request = service.compact_disk(&caller)?;
    Ok(json(StatusCode::ACCEPTED, &Compacting { node_id, request }))
}
