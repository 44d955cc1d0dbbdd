//! RestoreIsAPrefix: after all nodes and disks are lost, a new cluster restores the archived part
//! of every topic, with the same messages at the same offsets and the same subscriptions.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::broker::replication::Inheritance;
use sprawl_core::cluster::event::ControlResponse;
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::cluster::origin::Home;
use sprawl_core::ids::{Offset, PartitionId};
use sprawl_io::archive::Archivist;
use sprawl_io::handle::NodeHandle;

use super::live;
use crate::invariants::{Found, Original};
use crate::worlds::cluster::machine::{Machine, Standing};
use crate::worlds::cluster::watch::Watch;
use crate::worlds::cluster::world::World;

/// Time limit for a healthy object store to hold a restore point for all archived data. A failed
/// upload is retried within a minute.
const LEFT_LIMIT: Duration = Duration::from_secs(120);
/// Time limit for the new cluster, or a restored topic, to serve requests.
const BACK_LIMIT: Duration = Duration::from_secs(30);

/// For each partition, its messages before the loss and the end offset of its archived part.
type Archived = BTreeMap<PartitionId, (Found, Offset)>;

/// Destroys all nodes, and restores the topics from the object store into a new cluster.
pub(super) async fn lose_everything(world: &mut World) {
    let Some((_, node)) = live(world).into_iter().next() else { return };
    let Some(archivist) = node.archive().cloned() else { return };
    let Some(archived) = archived(world, &node, &archivist).await else { return };
    for machine in &world.machines {
        machine.stands(Standing::Gone);
        machine.kill(true);
    }
    let (watch, findings) = world.watch.beside();
    let founder = world.founder(&watch);
    founder.start();
    let limit = world.began.elapsed() + BACK_LIMIT;
    while founder.handle().is_none() && world.began.elapsed() < limit {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let broken = match founder.handle() {
        Some(node) => compare(world, &archivist, &node, &archived).await,
        None => Some(format!("the new cluster did not bootstrap: {:?}", founder.exit())),
    };
    founder.kill(false);
    world.outcome.restored = archived.len() as u64;
    world.watch.client(&format!("restored {} partitions: {:?}", archived.len(), watch.chain()));
    broken.into_iter().for_each(|broken| world.findings.violated("RestoreIsAPrefix", broken));
    for (invariant, detail) in findings.violations() {
        world.findings.violated(invariant, format!("in the restored cluster: {detail}"));
    }
}

/// Reads the partitions that have archived data, after waiting for restore points that cover it.
async fn archived(world: &World, node: &NodeHandle, archivist: &Archivist) -> Option<Archived> {
    let (view, mut archived) = (node.view(), Archived::new());
    let mut ends: BTreeMap<PartitionId, Offset> = BTreeMap::new();
    for (_, node) in live(world) {
        let status = node.describe().await.unwrap_or_default();
        let held = status.iter().flat_map(|shard| &shard.partitions).filter(|held| held.serving);
        let held = held.filter(|held| held.archive.held.messages > 0);
        ends.extend(
            held.map(|held| (held.partition, Offset(held.start.0 + held.archive.held.messages))),
        );
    }
    let limit = world.began.elapsed() + LEFT_LIMIT;
    for (id, end) in ends {
        let Some(Partition { topic, number, .. }) = view.partitions.get(&id).map(|one| &**one)
        else {
            continue;
        };
        if !topic.as_str().starts_with("mail.") {
            continue;
        }
        let home = Home { cluster: view.cluster?, partition: id };
        loop {
            let left = archivist.inheritance(home, None).await;
            if let Ok(Some(left)) = &left
                && left.end >= end
                && are_there(archivist, left).await
            {
                break;
            }
            if world.began.elapsed() >= limit {
                let detail = format!("'{topic}' is archived up to {end}, but its restore point is {left:?}");
                world.findings.violated("RestoreIsAPrefix", detail);
                return None;
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        let Some(found) = world.mail.read(node, topic, *number, BACK_LIMIT).await else {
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
async fn are_there(archivist: &Archivist, left: &Inheritance) -> bool {
    for (home, segment) in &left.segments {
        if archivist.find(*home, *segment).await.is_err() {
            return false;
        }
    }
    true
}

/// Restores each topic, and describes the first difference from the original.
async fn compare(
    world: &World,
    archivist: &Archivist,
    node: &NodeHandle,
    archived: &Archived,
) -> Option<String> {
    if !node.settled(BACK_LIMIT).await {
        return Some("the new cluster did not become ready".to_owned());
    }
    let own = node.view().cluster;
    let clusters = match archivist.clusters().await {
        Ok(clusters) => clusters,
        Err(error) => return Some(format!("failed to list the archived clusters: {error}")),
    };
    let before: Vec<_> = clusters.into_iter().filter(|id| Some(*id) != own).collect();
    let [before] = before[..] else { return Some(format!("expected one earlier cluster, found {before:?}")) };
    let view: View = match archivist.metadata(before).await {
        Ok(Some(view)) => view,
        other => return Some(format!("failed to read the archived metadata: {other:?}")),
    };
    for topic in view.topics.values().filter(|topic| topic.name.as_str().starts_with("mail.")) {
        let legacy = match archivist.legacy(&view, topic).await {
            Ok(legacy) => legacy,
            Err(error) => return Some(error.to_string()),
        };
        let answer = node.control(legacy.request()).await;
        if answer != ControlResponse::Done {
            return Some(format!("failed to restore '{}': {answer:?}", topic.name));
        }
        let goes_on = |view: &View| view.subscribers.get(&topic.name).cloned();
        if goes_on(&view) != goes_on(&node.view()) {
            return Some(format!("'{}' has different subscriptions after the restore", topic.name));
        }
        for (number, range) in (0..).zip(&topic.partitions) {
            let Some((found, end)) = archived.get(&range.partition) else { continue };
            let back = world.mail.read(node, &topic.name, number, BACK_LIMIT).await;
            let Some(back) = back else {
                return Some(format!("failed to read '{}' in the new cluster", topic.name));
            };
            let is_trimmed = world.mail.may_remove(&topic.name);
            let original = Original { found, end: *end, is_trimmed };
            let stood =
                |id: &str, at| world.mail.may_have_stood(id, &(topic.name.clone(), number, at));
            if let Some(how) = original.differs(&back, stood) {
                return Some(format!("'{}' {how}", topic.name));
            }
        }
    }
    None
}

impl World {
    /// Returns a machine that bootstraps a new cluster on the same object store.
    fn founder(&self, watch: &Watch) -> Machine {
        let around = (&self.net, &self.bucket, watch);
        // The next free number was used by the clone in CopiesAreRefused.
        Machine::new(self.machines.len() + 1, &self.plan, around, self.began).founds()
    }
}
