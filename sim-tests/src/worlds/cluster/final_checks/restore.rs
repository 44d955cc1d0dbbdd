//! RestoreIsAPrefix: after all nodes and disks are lost, a new cluster restores the archived part
//! of every topic, with the same messages at the same offsets and the same subscriptions.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::broker::replication::RestorePoint;
use sprawl_core::cluster::event::ControlResponse;
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::cluster::remote::RemotePartition;
use sprawl_core::ids::{Offset, PartitionId};
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_io::archive::ArchiveClient;
use sprawl_io::handle::NodeHandle;

use super::running_nodes;
use crate::invariants::{OffsetsById, OriginalPartition, wording};
use crate::worlds::cluster::machine::{Machine, MachineState};
use crate::worlds::cluster::observer::ClusterObserver;
use crate::worlds::cluster::world::World;

/// Time limit for a healthy object store to hold a restore point for all archived data. A failed
/// upload is retried within a minute.
const RESTORE_POINT_LIMIT: Duration = Duration::from_secs(120);
/// Time limit for the new cluster, or a restored topic, to serve requests.
const RESTORE_LIMIT: Duration = Duration::from_secs(30);

/// For each partition, its messages before the loss and the end offset of its archived part.
type ArchivedPartitions = BTreeMap<PartitionId, (OffsetsById, Offset)>;

/// Destroys all nodes, and restores the topics from the object store into a new cluster.
pub(super) async fn destroy_and_restore(world: &mut World) {
    let Some((_, node)) = running_nodes(world).into_iter().next() else { return };
    let Some(archive) = node.archive().cloned() else { return };
    let Some(archived) = read_archived(world, &node, &archive).await else { return };
    for machine in &world.machines {
        machine.set_state(MachineState::Gone);
        machine.kill(true);
    }
    let (observer, _) = world.observer.for_second_cluster("the restored cluster");
    let bootstrapper = world.bootstrap_machine(&observer);
    bootstrapper.start();
    let limit = world.began.elapsed() + RESTORE_LIMIT;
    while bootstrapper.handle().is_none() && world.began.elapsed() < limit {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let violation = match bootstrapper.handle() {
        Some(node) => restore_and_compare(world, &archive, &node, &archived).await,
        None => Some(match bootstrapper.exit() {
            Some(exit) => format!("the new cluster did not bootstrap, and exited: {}", exit.reason),
            None => format!("the new cluster did not bootstrap within {RESTORE_LIMIT:?}"),
        }),
    };
    bootstrapper.kill(false);
    world.outcome.restored = archived.len() as u64;
    world.observer.log_client(&format!(
        "restored {} partitions: {:?}",
        archived.len(),
        observer.chain()
    ));
    violation
        .into_iter()
        .for_each(|violation| world.findings.violated("RestoreIsAPrefix", violation));
}

/// Reads the partitions that have archived data, after waiting for restore points that cover it.
async fn read_archived(
    world: &World,
    node: &NodeHandle,
    archive: &ArchiveClient,
) -> Option<ArchivedPartitions> {
    let view = node.view();
    let mut archived = ArchivedPartitions::new();
    let mut ends: BTreeMap<PartitionId, Offset> = BTreeMap::new();
    for (_, node) in running_nodes(world) {
        let status = node.describe().await.unwrap_or_default();
        let held = status.iter().flat_map(|shard| &shard.partitions).filter(|held| held.serving);
        let held = held.filter(|held| held.archive.held.messages > 0);
        ends.extend(
            held.map(|held| (held.partition, Offset(held.start.0 + held.archive.held.messages))),
        );
    }
    let limit = world.began.elapsed() + RESTORE_POINT_LIMIT;
    for (id, end) in ends {
        let Some(Partition { topic, number, .. }) = view.partitions.get(&id).map(|one| &**one)
        else {
            continue;
        };
        if !topic.as_str().starts_with("mail.") {
            continue;
        }
        let home = RemotePartition { cluster: view.cluster?, partition: id };
        loop {
            let left = archive.find_restore_point(home, None).await;
            if let Ok(Some(left)) = &left
                && left.end >= end
                && segments_exist(archive, left).await
            {
                break;
            }
            if world.began.elapsed() >= limit {
                let problem = match &left {
                    Ok(Some(point)) => {
                        format!("ends earlier or lacks a segment; its end is {}", point.end)
                    }
                    Ok(None) => "does not exist".to_owned(),
                    Err(error) => format!("cannot be read: {error}"),
                };
                let detail = format!(
                    "'{topic}' is archived up to offset {end}, but its restore point {problem}"
                );
                world.findings.violated("RestoreIsAPrefix", detail);
                return None;
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        let Some(found) = world.messages.read(node, topic, *number, RESTORE_LIMIT).await else {
            let detail = format!("failed to read '{topic}' before destroying the cluster");
            world.findings.violated("EveryRequestResolves", detail);
            return None;
        };
        archived.insert(id, (found, end));
    }
    Some(archived)
}

/// Whether all segments of a restore point exist. A segment deleted by a fault is uploaded again
/// before it is evicted locally.
async fn segments_exist(archive: &ArchiveClient, left: &RestorePoint) -> bool {
    for (home, segment) in &left.segments {
        if archive.find(*home, *segment).await.is_err() {
            return false;
        }
    }
    true
}

/// Restores each topic, and describes the first difference from the original.
async fn restore_and_compare(
    world: &World,
    archive: &ArchiveClient,
    node: &NodeHandle,
    archived: &ArchivedPartitions,
) -> Option<String> {
    if !node.settled(RESTORE_LIMIT).await {
        return Some("the new cluster did not become ready".to_owned());
    }
    // A new cluster serves no data until it has raised its feature level.
    let limit = world.began.elapsed() + RESTORE_LIMIT;
    while node.view().level < OLDEST_LEVEL && world.began.elapsed() < limit {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let own = node.view().cluster;
    let clusters = match archive.clusters().await {
        Ok(clusters) => clusters,
        Err(error) => return Some(format!("failed to list the archived clusters: {error}")),
    };
    let before: Vec<_> = clusters.into_iter().filter(|id| Some(*id) != own).collect();
    let [before] = before[..] else {
        return Some(format!("expected one earlier cluster, found {}", wording::list(&before)));
    };
    let view: View = match archive.metadata(before).await {
        Ok(Some(view)) => view,
        Ok(None) => return Some(format!("the archive has no metadata of cluster {before}")),
        Err(error) => return Some(format!("failed to read the archived metadata: {error}")),
    };
    if let Some(id) = archived.keys().find(|id| !view.partitions.contains_key(*id)) {
        return Some(format!("partition {id} has a restore point, but no archived metadata"));
    }
    let is_workload = |name: &str| name.starts_with("mail.") || name.starts_with("groups.");
    for topic in view.topics.values().filter(|topic| is_workload(topic.name.as_str())) {
        let archived_topic = match archive.archived_topic(&view, topic).await {
            Ok(archived_topic) => archived_topic,
            Err(error) => return Some(error.to_string()),
        };
        let answer = node.control(archived_topic.request()).await;
        if answer != ControlResponse::Done {
            return Some(format!(
                "the request to restore '{}' got an unexpected response: {}",
                topic.name,
                wording::in_words(&answer)
            ));
        }
        let subscriptions = |view: &View| view.subscriptions.by_topic().get(&topic.name).cloned();
        if subscriptions(&view) != subscriptions(&node.view()) {
            return Some(format!("'{}' has different subscriptions after the restore", topic.name));
        }
        for (number, range) in (0..).zip(&topic.partitions) {
            let Some((found, end)) = archived.get(&range.partition) else { continue };
            let restored = world.messages.read(node, &topic.name, number, RESTORE_LIMIT).await;
            let Some(restored) = restored else {
                return Some(format!("failed to read '{}' in the new cluster", topic.name));
            };
            let is_trimmed = world.messages.may_remove(&topic.name);
            let original = OriginalPartition { found, end: *end, is_trimmed };
            let was_stored = |id: &str, at| {
                world.messages.may_be_stored_at(id, &(topic.name.clone(), number, at))
            };
            if let Some(how) = original.difference(&restored, was_stored) {
                return Some(format!("'{}' {how}", topic.name));
            }
        }
    }
    let tombstone_retention = Duration::from_millis(world.plan.bucket.as_ref()?.keep_ms);
    let compared = world.groups.as_ref()?.compare_restored(&view, tombstone_retention, node);
    let late = "failed to read and consume the restored topics of the groups workload";
    tokio::time::timeout(RESTORE_LIMIT * 4, compared).await.unwrap_or(Some(late.to_owned()))
}

impl World {
    /// Returns a machine that bootstraps a new cluster on the same object store.
    fn bootstrap_machine(&self, observer: &ClusterObserver) -> Machine {
        // The next free number was used by the clone in CopiesAreRefused.
        self.new_machine(self.machines.len() + 1, observer).bootstrapping()
    }
}
