//! ServesAgainWithin: after a third of the machines is killed at once, every partition with a
//! surviving ISR member accepts publishes again through the other machines.

use std::collections::BTreeSet;

use sprawl_core::cluster::metadata::Partition;
use sprawl_io::handle::NodeHandle;

use super::copies_are_made::has_copies;
use super::{SERVES_LIMIT, SETTLE_LIMIT, backlog, converges, live, until};
use crate::worlds::cluster::machine::{Machine, Standing};
use crate::worlds::cluster::world::World;

pub(super) async fn lose_a_third(world: &mut World) {
    let all = live(world);
    if all.len() < 3 || !has_copies(world).await {
        return;
    }
    let struck = a_third(&all, world);
    let third = struck.len();
    let disks = struck.iter().filter_map(|one| Some(one.handle()?.identity().disk));
    let disks: Vec<_> = disks.collect();
    for machine in &struck {
        machine.stands(Standing::Struck);
        machine.kill(true);
    }
    let (lost, probe) = (world.began.elapsed(), world.mail.probe("third-died", world.plan.seed));
    let served = until(world, lost + SERVES_LIMIT, |_| probe.took());
    if served.await.is_none() {
        let detail = format!("not all topics were writable {SERVES_LIMIT:?} after {third} of {} machines were killed", all.len());
        world.findings.violated("ServesAgainWithin", detail);
    }
    world.outcome.served_again_after = Some(world.began.elapsed() - lost);
    backlog::grow(world, &disks).await;
    struck.iter().for_each(Machine::start);
    converges::within(world, SETTLE_LIMIT, "restarting the killed machines").await;
}

/// Picks up to a third of the machines, starting at one chosen by the seed, so that each partition
/// keeps an uncorrupted ISR member. A partition that acknowledges early keeps its minimum ISR,
/// because its new replicas join the ISR only after their backfill.
fn a_third(all: &[(Machine, NodeHandle)], world: &World) -> Vec<Machine> {
    let (view, seed) = (all[0].1.view(), world.plan.seed);
    let (mut struck, mut disks) = (Vec::new(), BTreeSet::new());
    for at in 0..all.len() {
        let (machine, node) = &all[(seed as usize + at) % all.len()];
        disks.insert(node.identity().disk);
        let keeps = |partition: &Partition| {
            let kept = all.iter().filter(|(other, node)| {
                let disk = node.identity().disk;
                let counts = partition.member(disk).is_some() && !disks.contains(&disk);
                counts && !world.watch.is_harmed(other.number, partition.id)
            });
            kept.count() >= if partition.early { partition.min_in_sync as usize } else { 1 }
        };
        if view.partitions.values().all(|partition| keeps(partition)) {
            struck.push(machine.clone());
        } else {
            disks.remove(&node.identity().disk);
        }
        if struck.len() == all.len() / 3 {
            break;
        }
    }
    struck
}
