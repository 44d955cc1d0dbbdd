//! GET /store and POST /store/compact: what this node keeps where, and the room of what was
//! deleted.

pub(crate) mod archives;
pub(crate) mod tiers;

use std::collections::BTreeSet;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_core::broker::status::{ArchiveStatus, Held, PartitionStatus};
use sprawl_core::ids::TopicName;
use sprawl_io::reclaim::Reclaimed;
use utoipa::ToSchema;

use super::codec::query::NoQuery;
use super::json;
use crate::duration;
use crate::problem::{Problem, ProblemDocument};
use crate::service::{Caller, Service};

/// How many reasons are shown at most why something is not archived.
const PROBLEMS_MAX: usize = 8;

/// What the node keeps where.
#[derive(Serialize, ToSchema)]
pub(super) struct Store {
    /// The node.
    node_id: String,
    /// What was configured: `disk`, `memory`, or what the object store is: `s3` or `folder`.
    storage_type: &'static str,
    /// The newest messages, for readers. The disk holds them too.
    memory: Tier,
    /// What is retained here.
    disk: Tier,
    /// What the object store has of the partitions that this node leads, also where disks still
    /// have it.
    cloud: Tier,
    /// How far that is.
    archive: Archive,
    /// What becomes of the room of what was deleted.
    compaction: Compaction,
}

/// What one tier holds.
#[derive(Default, Serialize, ToSchema)]
struct Tier {
    /// Whether there is one.
    enabled: bool,
    /// How many messages it holds.
    message_count: u64,
    /// How many bytes it takes.
    used_bytes: u64,
    /// Of how many topics.
    topics: usize,
    /// The time of the oldest one, within about ten seconds; none where there is none.
    oldest_message: Option<String>,
    /// The time of the newest one.
    newest_message: Option<String>,
}

/// What is still to go to the object store.
#[derive(Default, Serialize, ToSchema)]
struct Archive {
    /// How many bytes of messages wait until they are enough, or old enough.
    waiting_bytes: u64,
    /// Why partitions were not archived when that was tried last: a few reasons of those that there
    /// are. It is tried again.
    problems: BTreeSet<String>,
}

/// How far the rewriting of the tables is that leaves out what was deleted.
#[derive(Serialize, ToSchema)]
pub(super) struct Compaction {
    /// Whether it is under way.
    running: bool,
    /// How many parts are done, of this run or the last one.
    done: usize,
    /// How many it has.
    parts: usize,
    /// Up to which number requests to compact are done.
    completed: u64,
}

/// What was asked for.
#[derive(Serialize, ToSchema)]
pub(super) struct Compacting {
    /// The node that does it.
    node_id: String,
    /// The number of the request: it is done when `completed` in `/store` of the same node reaches
    /// it. A node that starts anew counts from 0.
    request: u64,
}

impl Tier {
    fn of<'a>(
        partitions: impl Iterator<Item = &'a PartitionStatus>,
        held: fn(&PartitionStatus) -> Held,
    ) -> Self {
        let (mut topics, mut all) = (BTreeSet::<&TopicName>::new(), Held::default());
        for partition in partitions {
            let held = held(partition);
            if held.messages > 0 {
                topics.insert(&partition.topic);
                all = all.with(held);
            }
        }
        Self {
            enabled: true,
            message_count: all.messages,
            used_bytes: all.bytes,
            topics: topics.len(),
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
            let has_room = archive.problems.len() < PROBLEMS_MAX;
            archive.problems.extend(problem.clone().filter(|_| has_room));
        }
        archive
    }
}

impl From<Reclaimed> for Compaction {
    fn from(Reclaimed { is_running, done, of, completed }: Reclaimed) -> Self {
        Self { running: is_running, done, parts: of, completed }
    }
}

/// Shows how much this node keeps where.
#[utoipa::path(
    get, path = "/store", tag = "store",
    responses(
        (status = 200, description = "What it keeps", body = Store),
        (status = 503, description = "Try again", body = ProblemDocument),
    )
)]
pub(super) async fn store(
    State(service): State<Service>,
    caller: Caller,
    _: NoQuery,
) -> Result<Response, Problem> {
    let stats = service.node_stats(&caller).await?;
    let partitions = || stats.shards.iter().flat_map(|shard| &shard.partitions);
    let mut disk = Tier::of(partitions(), |partition| partition.disk);
    // Files hold more than messages, and compress them.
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
    };
    Ok(json(StatusCode::OK, &shown))
}

/// Has this node rewrite its tables without what was deleted, so that the disk gets the room back.
/// That also happens by itself when the disk fills up. `/store` shows how far it is.
#[utoipa::path(
    post, path = "/store/compact", tag = "store",
    responses((status = 202, description = "It is under way, or will be", body = Compacting))
)]
pub(super) async fn compact(
    State(service): State<Service>,
    caller: Caller,
    _: NoQuery,
) -> Response {
    let (node_id, request) = (service.node_id().to_owned(), service.compact_disk(&caller));
    json(StatusCode::ACCEPTED, &Compacting { node_id, request })
}
