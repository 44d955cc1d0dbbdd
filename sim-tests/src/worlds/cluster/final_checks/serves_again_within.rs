//! ServesAgainWithin: after a third of the machines is killed at once, every partition with a
//! surviving ISR member accepts publishes again through the other machines.

use std::collections::BTreeSet;

use sprawl_core::cluster::metadata::Partition;
use sprawl_io::handle::NodeHandle;

use super::copies_are_made::await_full_replication;
use super::{CONVERGE_LIMIT, FAILOVER_LIMIT, backlog, converges, poll_until, running_nodes};
use crate::worlds::cluster::machine::{Machine, MachineState};
use crate::worlds::cluster::world::World;

pub(super) async fn kill_a_third(world: &mut World) {
    let all = running_nodes(world);
    if all.len() < 3 || !await_full_replication(world).await {
        return;
    }
    let victims = pick_victims(&all, world);
    let third = victims.len();
    let disks = victims.iter().filter_map(|one| Some(one.handle()?.identity().disk));
    let disks: Vec<_> = disks.collect();
    for machine in &victims {
        machine.set_state(MachineState::Faulted);
        machine.kill(true);
    }
    let lost = world.began.elapsed();
    let probe = world.messages.probe("third-died", world.plan.seed);
    let served = poll_until(world, lost + FAILOVER_LIMIT, |_| probe.took());
    if served.await.is_none() {
        let detail = format!(
            "not all topics were writable {FAILOVER_LIMIT:?} after {third} of {} machines were \
             killed",
            all.len()
        );
        world.findings.violated("ServesAgainWithin", detail);
    }
    world.outcome.served_again_after = Some(world.began.elapsed() - lost);
    backlog::grow(world, &disks).await;
    victims.iter().for_each(Machine::start);
    converges::within(world, CONVERGE_LIMIT, "restarting the killed machines").await;
}

/// Picks up to a third of the machines, starting at one chosen by the seed, so that each partition
/// keeps an uncorrupted ISR member. A partition that acknowledges early keeps its minimum ISR,
/// because its new replicas join the ISR only after their backfill.
fn pick_victims(all: &[(Machine, NodeHandle)], world: &World) -> Vec<Machine> {
    let view = all[0].1.view();
    let seed = world.plan.seed;
    let mut victims = Vec::new();
    let mut disks = BTreeSet::new();
    for at in 0..all.len() {
        let (machine, node) = &all[(seed as usize + at) % all.len()];
        disks.insert(node.identity().disk);
        let keeps = |partition: &Partition| {
            let kept = all.iter().filter(|(other, node)| {
                let disk = node.identity().disk;
                let in_isr = partition.member(disk).is_some() && !disks.contains(&disk);
                in_isr && !world.observer.is_corrupt(other.number, partition.id)
            });
            kept.count() >= if partition.early { partition.min_in_sync as usize } else { 1 }
        };
        if view.partitions.values().all(|partition| keeps(partition)) {
            victims.push(machine.clone());
        } else {
            disks.remove(&node.identity().disk);
        }
        if victims.len() == all.len() / 3 {
            break;
        }
    }
    victims
}
