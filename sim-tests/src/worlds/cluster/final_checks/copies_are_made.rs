//! CopiesAreMade: each partition has exactly its configured number of replicas.
//!
//! CopiesAreSpread: no zone has two more replicas of a partition than a zone that could take
//! another, and each partition is on one of its copysets. With a single zone, the replica counts of
//! any two nodes differ by at most one; with copysets, none is far above the mean. Partitions that
//! are placed by load do not count.

use std::sync::Arc;

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{Partition, Pins, View};
use sprawl_core::cluster::placement::{COPYSET_NODES_MIN, Candidates};
use sprawl_core::ids::DiskId;
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;

use super::{CONVERGE_LIMIT, running_nodes, wait_until};
use crate::invariants::wording;
use crate::worlds::cluster::messaging;
use crate::worlds::cluster::world::World;

/// With copysets, the most replicas of users' topics on a node: a percentage of the mean, and a few
/// more, because a partition moves to several nodes at once.
const SKEW_PERCENT_MAX: usize = 120;
const ROUNDING_REPLICAS: usize = 2;

/// Waits until CopiesAreMade and CopiesAreSpread hold. Returns whether all partitions are fully
/// replicated.
pub(super) async fn await_full_replication(world: &mut World) -> bool {
    let was_any_disk_full = !world.observer.disks_once_full().is_empty();
    if world.plan.zones <= 1 && was_any_disk_full && imbalance(world).is_some() {
        // The replicas on such a disk stay out of the balance for an hour, or until this request.
        for (_, node) in running_nodes(world) {
            node.control(ControlRequest::Rebalance).await;
        }
    }
    await_replicas(world, imbalance).await
}

/// Waits for CopiesAreMade alone. A disk that was full gets no new replicas for an hour.
pub(super) async fn await_replica_counts(world: &mut World) -> bool {
    await_replicas(world, |_| None).await
}

async fn await_replicas(world: &mut World, imbalance: fn(&World) -> Option<String>) -> bool {
    let limit = world.began.elapsed() + CONVERGE_LIMIT;
    let unsettled = |world: &World| first_under_replicated(world).or_else(|| first_moving(world));
    let ready = |world: &World| unsettled(world).is_none() && imbalance(world).is_none();
    wait_until(world, limit, ready).await;
    if let Some(partition) = unsettled(world) {
        let stands = messaging::describe_partition(&running_nodes(world), &partition).await;
        world.findings.violated(
            "CopiesAreMade",
            format!("wrong replica count after {CONVERGE_LIMIT:?}: {stands}"),
        );
        return false;
    }
    if let Some(held) = imbalance(world) {
        world
            .findings
            .violated("CopiesAreSpread", format!("unbalanced after {CONVERGE_LIMIT:?}: {held}"));
    }
    true
}

/// Describes the imbalance in replica placement, if there is one.
fn imbalance(world: &World) -> Option<String> {
    let all = running_nodes(world);
    let view = all.first()?.1.view();
    let pins = Pins::of(&view);
    let unpinned =
        |disk: &DiskId| view.partitions.held_by(*disk).filter(|one| !pins.contains(one.id)).count();
    let held: Vec<usize> = view.nodes.keys().map(unpinned).collect();
    if let Some(detail) = copyset_violation(world, &view) {
        return Some(detail);
    }
    if world.plan.zones > 1 {
        let places = Candidates::of(&view);
        let once_full = world.observer.disks_once_full();
        return view.partitions.values().find_map(|one| {
            let mut usable = places.nodes().to_vec();
            usable.retain(|node| {
                one.replicas.contains(&node.disk) || !once_full.contains(&node.disk)
            });
            let usable = Candidates::new(usable);
            let (zone, has, most) = usable.neglected(&one.replicas)?;
            let id = one.id;
            let topic = &one.topic;
            Some(format!(
                "'{topic}' ({id}) has {has} replicas in zone '{zone}' and {most} in another"
            ))
        });
    }
    let uneven = if view.settings.copysets().is_empty() {
        held.iter().max()? - held.iter().min()? > 1
    } else {
        let limit = held.iter().sum::<usize>() * SKEW_PERCENT_MAX / 100 / held.len();
        view.nodes.keys().any(|disk| {
            let counted = view.partitions.held_by(*disk).filter(|one| !pins.contains(one.id));
            counted.filter(|one| !one.topic.is_internal()).count() > limit + ROUNDING_REPLICAS
        })
    };
    uneven.then(|| format!("the nodes hold {} replicas", wording::list(&held)))
}

/// Describes missing copysets, or a partition that could be on one of its sets and is not.
fn copyset_violation(world: &World, view: &View) -> Option<String> {
    let nodes = view.nodes.values().filter(|node| node.takes_partitions()).count();
    let is_due = nodes >= COPYSET_NODES_MIN && view.level >= SAFE_DEFAULTS_LEVEL;
    if is_due && view.settings.copysets().is_empty() {
        return Some(format!("{nodes} nodes have no copysets"));
    }
    let once_full = world.observer.disks_once_full();
    let has_space = |disks: &[DiskId]| !disks.iter().any(|disk| once_full.contains(disk));
    let stray = view.partitions.values().find(|one| {
        let sets = view.copysets_of(one);
        let is_blocked = |disk: &DiskId| {
            let mut own = sets.iter().filter(|set| set.contains(disk)).peekable();
            own.peek().is_some() && !own.any(|set| has_space(set))
        };
        view.is_outside_copysets(one)
            && has_space(&one.replicas)
            && sets.iter().any(|set| has_space(set))
            && !one.replicas.iter().any(is_blocked)
    })?;
    let replicas = wording::list(&stray.replicas);
    Some(format!("'{}' ({}) is on {replicas}, which is no copyset", stray.topic, stray.id))
}

pub(super) fn first_under_replicated(world: &World) -> Option<Partition> {
    let view = running_nodes(world).first()?.1.view();
    under_replicated(&view).next().map(|one| Partition::clone(one))
}

/// Returns a partition that is being moved, and so still has an extra replica.
pub(super) fn first_moving(world: &World) -> Option<Partition> {
    let view = running_nodes(world).first()?.1.view();
    let moves = |one: &&Arc<Partition>| one.replicas.len() > view.replicas_wanted(&one.config);
    view.partitions.values().find(moves).map(|one| Partition::clone(one))
}

/// Returns the partitions that are under-replicated or below their minimum ISR.
pub(crate) fn under_replicated(view: &View) -> impl Iterator<Item = &Arc<Partition>> {
    view.partitions.values().filter(|one| one.frozen || view.is_under_replicated(one))
}
