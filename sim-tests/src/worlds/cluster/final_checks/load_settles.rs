//! LoadSettles: under steady load reports, leaders and replicas stop moving, no overloaded node has
//! a clearly useful move left, and nothing moves back when the reports stop.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::cluster::controller::{
    LOAD_REPLICA_COOLDOWN, LOAD_STALE_AFTER, SLOW_NODE_COOLDOWN,
};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::cluster::placement::Move;
use sprawl_core::ids::{DiskId, PartitionId};

use super::copies_are_made::first_under_replicated;
use super::{running_nodes, wait_until};
use crate::invariants::wording;
use crate::worlds::cluster::load_reports::steady_rate;
use crate::worlds::cluster::world::World;

/// The time without moves that counts as settled. It outlasts the cooldowns of partitions.
const QUIET_PERIOD: Duration = LOAD_REPLICA_COOLDOWN.saturating_add(Duration::from_secs(20));
/// Time limit for the end of the quiet period.
const SETTLE_LIMIT: Duration = Duration::from_secs(800);
/// The load, in percent of the mean, above which a node must have no useful move left.
const OVERLOAD_PERCENT: u64 = 115;

type Placement = BTreeMap<PartitionId, (DiskId, Vec<DiskId>)>;

pub(super) async fn await_balance(world: &mut World) {
    let Some(reports) = world.load_reports.take() else { return };
    // Nodes whose disks were full become targets again.
    for (_, node) in running_nodes(world) {
        node.control(ControlRequest::Rebalance).await;
    }
    let began = world.began.elapsed();
    let mut last = placement(world);
    let mut moved_at = began;
    let is_quiet = |world: &World| {
        let now = world.began.elapsed();
        let current = placement(world);
        if current != last {
            last = current;
            moved_at = now;
        }
        // A node that was slow during the faults gets leaderships again only after its cooldown.
        let has_cooled = now - began >= SLOW_NODE_COOLDOWN + LOAD_STALE_AFTER;
        has_cooled && now - moved_at >= QUIET_PERIOD
    };
    let has_settled = wait_until(world, began + SETTLE_LIMIT, is_quiet).await;
    reports.abort();
    if !has_settled {
        let detail = format!("partitions still move after {SETTLE_LIMIT:?} of steady load");
        return world.findings.violated("LoadSettles", detail);
    }
    let view = world.observer.newest_view();
    // Repairs and decommissioning go first, and lost partitions can hold them up for good.
    let is_draining = view.nodes.values().any(|node| node.leaving.is_some());
    if !is_draining
        && first_under_replicated(world).is_none()
        && let Some(detail) = missed_move(&view)
    {
        world.findings.violated("LoadSettles", detail);
    }
    world.run_until(world.began.elapsed() + 2 * LOAD_STALE_AFTER).await;
    if placement(world) != last {
        world.findings.violated("LoadSettles", "partitions moved after the last report".to_owned());
    }
}

fn placement(world: &World) -> Placement {
    let view = world.observer.newest_view();
    view.partitions.values().map(|one| (one.id, (one.leader, one.replicas.clone()))).collect()
}

/// Describes a move that would clearly relieve an overloaded node. With few partitions, one of them
/// can exceed a node's share, so the mean is not always within reach.
fn missed_move(view: &View) -> Option<String> {
    let zone = |disk: &DiskId| view.nodes.get(disk).map(|node| &node.zone);
    let step = |one: &Partition, from, to| vec![Move { partition: one.id, from, to }];
    let transfers =
        |one: &Partition| one.replicas.iter().map(|to| step(one, one.leader, *to)).collect();
    let replica_moves = |one: &Partition| {
        let sets = view.copysets_of(one);
        if !sets.is_empty() {
            let with_leader = sets.iter().filter(|set| set.contains(&one.leader));
            return with_leader.map(|set| Move::between(one.id, &one.replicas, set)).collect();
        }
        let followers = one.replicas.iter().filter(|disk| **disk != one.leader);
        let moves = followers.flat_map(|from| view.nodes.keys().map(move |to| (*from, *to)));
        let moves = moves.filter(|(from, to)| !one.replicas.contains(to) && zone(from) == zone(to));
        moves.map(|(from, to)| step(one, from, to)).collect()
    };
    useful_move(view, "led", &|one| vec![one.leader], &transfers)
        .or_else(|| useful_move(view, "replicated", &|one| one.replicas.clone(), &replica_moves))
}

/// Searches `moves` for a group that relieves an overloaded node, and leaves all of its targets
/// well below where any of its sources was. All simulated nodes have the same capacity.
fn useful_move(
    view: &View,
    kind: &str,
    carriers: &dyn Fn(&Partition) -> Vec<DiskId>,
    moves: &dyn Fn(&Partition) -> Vec<Vec<Move>>,
) -> Option<String> {
    let mut loads: BTreeMap<DiskId, u64> = view.nodes.keys().map(|disk| (*disk, 0)).collect();
    for partition in view.partitions.values() {
        for disk in carriers(partition) {
            *loads.entry(disk).or_default() += steady_rate(partition.id);
        }
    }
    let mean = loads.values().sum::<u64>() / loads.len().max(1) as u64;
    view.partitions.values().find_map(|partition| {
        let id = partition.id;
        let rate = steady_rate(partition.id);
        let load = |disk: &DiskId| loads.get(disk).copied().unwrap_or(0);
        let is_useful = |moves: &Vec<Move>| {
            let sources = || moves.iter().map(|step| load(&step.from));
            let target = moves.iter().map(|step| load(&step.to)).max().unwrap_or(0);
            sources().any(|source| source * 100 > mean * OVERLOAD_PERCENT)
                && sources().all(|source| target + rate + (rate / 5).max(mean / 20) < source)
        };
        let moves = moves(partition).into_iter().find(is_useful)?;
        let from = wording::list(moves.iter().map(|step| step.from));
        let to = wording::list(moves.iter().map(|step| step.to));
        let all = wording::list(loads.iter().map(|(disk, load)| format!("{load} B/s on {disk}")));
        Some(format!(
            "partition {id} ({rate} B/s) should move from {from} to {to}; the {kind} load is {all}"
        ))
    })
}
