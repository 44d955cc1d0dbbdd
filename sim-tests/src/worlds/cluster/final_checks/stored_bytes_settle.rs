//! StoredBytesSettle: under steady sizes, repeated rebalancing stops moving replicas, and no node
//! with too many bytes has a clearly useful exchange left.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{Partition, Pins, View};
use sprawl_core::cluster::placement::Move;
use sprawl_core::ids::{DiskId, PartitionId};

use super::copies_are_made::{first_moving, first_under_replicated};
use super::running_nodes;
use crate::worlds::cluster::size_reports::{REPORT_INTERVAL, steady_size};
use crate::worlds::cluster::world::World;

/// The time after a request to rebalance in which no replica may move.
const QUIET_PERIOD: Duration = REPORT_INTERVAL.saturating_mul(10);
/// Time limit for the end of the quiet period.
const SETTLE_LIMIT: Duration = Duration::from_secs(800);
/// The bytes, in percent of the mean, above which a node must have no useful exchange left.
const OVERLOAD_PERCENT: u64 = 115;

/// The replicas of one node.
struct Holdings<'a> {
    disk: DiskId,
    zone: &'a str,
    bytes: u64,
    /// The sizes of the replicas that may move alone. Traffic has placed the others, or they move
    /// with their whole copyset.
    movable: BTreeMap<PartitionId, u64>,
}

pub(super) async fn await_balance(world: &mut World) {
    let Some(reports) = world.size_reports.take() else { return };
    let has_settled = rebalance_until_quiet(world).await;
    reports.abort();
    if !has_settled {
        let detail = format!("replicas still move after {SETTLE_LIMIT:?} of steady sizes");
        return world.findings.violated("StoredBytesSettle", detail);
    }
    let view = world.observer.newest_view();
    // Repairs and decommissioning go first, and lost partitions can hold them up for good.
    let is_draining = view.nodes.values().any(|node| node.leaving.is_some());
    if !is_draining
        && first_under_replicated(world).is_none()
        && let Some(detail) =
            missed_exchange(&holdings(&view)).or_else(|| missed_set_exchange(&view))
    {
        world.findings.violated("StoredBytesSettle", detail);
    }
}

/// Requests a rebalance until one moves no replica. Returns whether that happened in time.
async fn rebalance_until_quiet(world: &mut World) -> bool {
    let limit = world.began.elapsed() + SETTLE_LIMIT;
    while world.began.elapsed() < limit {
        let before = replicas(world);
        for (_, node) in running_nodes(world) {
            node.control(ControlRequest::Rebalance).await;
        }
        world.run_until(world.began.elapsed() + QUIET_PERIOD).await;
        if replicas(world) == before && first_moving(world).is_none() {
            return true;
        }
    }
    false
}

fn replicas(world: &World) -> BTreeMap<PartitionId, Vec<DiskId>> {
    let view = world.observer.newest_view();
    view.partitions.values().map(|one| (one.id, one.replicas.clone())).collect()
}

fn holdings(view: &View) -> Vec<Holdings<'_>> {
    let pins = Pins::of(view);
    let moves_alone =
        |id: PartitionId| !pins.contains(id) && view.copysets_of(&view.partitions[&id]).is_empty();
    let mut all = Vec::new();
    for (&disk, node) in view.nodes.iter() {
        let sizes = || view.partitions.held_by(disk).map(|one| (one.id, steady_size(one.id)));
        all.push(Holdings {
            disk,
            zone: &node.zone,
            bytes: sizes().map(|(_, size)| size).sum(),
            movable: sizes().filter(|(id, _)| moves_alone(*id)).collect(),
        });
    }
    all
}

/// Describes an exchange that would clearly relieve a node, with the emptiest one of its zone. With
/// few partitions, the mean is not always within reach. All simulated nodes have the same capacity.
fn missed_exchange(nodes: &[Holdings<'_>]) -> Option<String> {
    uneven_pairs(nodes).find_map(|[from, to]| {
        let (small, small_size) = only_on(to, from).min_by_key(|(_, size)| *size)?;
        let useful = 2 * small_size..=(from.bytes - to.bytes) / 2;
        let (large, large_size) = only_on(from, to).find(|(_, size)| useful.contains(size))?;
        Some(format!(
            "{} ({} B) should give partition {large} ({large_size} B) to {} ({} B) for partition \
             {small} ({small_size} B)",
            from.disk, from.bytes, to.disk, to.bytes
        ))
    })
}

/// Describes two partitions that would clearly relieve a node by exchanging their copysets.
fn missed_set_exchange(view: &View) -> Option<String> {
    let pins = Pins::of(view);
    let nodes = holdings(view);
    let bytes = |disk| nodes.iter().find(|node| node.disk == disk).map_or(0, |node| node.bytes);
    let only_on = |node: DiskId, other: DiskId| {
        let held = view.partitions.held_by(node).filter(|one| !one.replicas.contains(&other));
        let in_sets =
            held.filter(|it| !view.copysets_of(it).is_empty() && !view.is_outside_copysets(it));
        Vec::from_iter(in_sets.filter(|one| !pins.contains(one.id)))
    };
    let kind = |one: &Partition| view.copyset_kind(&one.topic, &one.config);
    for [from, to] in uneven_pairs(&nodes) {
        for large in only_on(from.disk, to.disk) {
            for small in only_on(to.disk, from.disk) {
                let moves = Move::between(large.id, &large.replicas, &small.replicas);
                let source = moves.iter().map(|step| bytes(step.from)).min().unwrap_or(0);
                let target = moves.iter().map(|step| bytes(step.to)).max().unwrap_or(0);
                let useful = 2 * steady_size(small.id)..=source.saturating_sub(target) / 2;
                if kind(large) == kind(small) && useful.contains(&steady_size(large.id)) {
                    return Some(format!(
                        "partition {} on {} ({} B) should exchange its copyset with partition {} \
                         on {} ({} B)",
                        large.id, from.disk, from.bytes, small.id, to.disk, to.bytes
                    ));
                }
            }
        }
    }
    None
}

/// Returns each overloaded node with the emptiest one of its zone, if that is below the mean.
fn uneven_pairs<'a>(nodes: &'a [Holdings<'a>]) -> impl Iterator<Item = [&'a Holdings<'a>; 2]> {
    let mean = nodes.iter().map(|node| node.bytes).sum::<u64>() / nodes.len().max(1) as u64;
    let overloaded = nodes.iter().filter(move |node| node.bytes * 100 > mean * OVERLOAD_PERCENT);
    overloaded.filter_map(move |from| {
        let neighbours = nodes.iter().filter(|node| node.zone == from.zone && node.bytes < mean);
        Some([from, neighbours.min_by_key(|node| node.bytes)?])
    })
}

/// Returns the movable replicas that one node has and another lacks, with their sizes.
fn only_on<'a>(
    node: &'a Holdings<'_>,
    other: &'a Holdings<'_>,
) -> impl Iterator<Item = (PartitionId, u64)> + 'a {
    let all = node.movable.iter().map(|(id, size)| (*id, *size));
    all.filter(|(id, _)| !other.movable.contains_key(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(disk: u128, zone: &'static str, replicas: &[(u64, u64)]) -> Holdings<'static> {
        let movable = replicas.iter().map(|(id, size)| (PartitionId(*id), *size)).collect();
        let bytes = replicas.iter().map(|(_, size)| size).sum();
        Holdings { disk: DiskId(disk), zone, bytes, movable }
    }

    #[test]
    fn exchange_is_missed_only_if_it_narrows_the_difference_within_a_zone() {
        let full = || node(1, "a", &[(1, 100), (2, 100), (3, 100)]);
        let small = [(4, 1), (5, 1), (6, 1)];
        assert!(missed_exchange(&[full(), node(2, "a", &small)]).is_some());
        assert_eq!(missed_exchange(&[full(), node(2, "b", &small)]), None);
        let one_large = node(1, "a", &[(1, 300), (2, 1), (3, 1)]);
        assert_eq!(missed_exchange(&[one_large, node(2, "a", &small)]), None);
    }
}
