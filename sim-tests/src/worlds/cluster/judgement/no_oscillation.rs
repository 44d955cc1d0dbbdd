//! NoOscillation: in an idle cluster with reliable links, no node is marked down or up, even if the
//! metadata leader's wall clock jumps.

use std::time::Duration;

use super::live;
use crate::worlds::cluster::world::World;

const CALM: Duration = Duration::from_secs(8);

pub(super) async fn stay_calm(world: &mut World) {
    world.calm_links();
    // Let delayed packets arrive and their effects pass.
    world.pass_until(world.began.elapsed() + CALM).await;
    let before = world.watch.verdicts();
    let jumps: Vec<i64> = world.plan.faults.iter().filter_map(|fault| fault.what.jump()).collect();
    for by_ms in jumps {
        let leader = live(world).into_iter().find(|(_, node)| node.group().is_leader_ready);
        leader.iter().for_each(|(machine, _)| machine.jump(by_ms));
        world.pass_until(world.began.elapsed() + CALM / 4).await;
    }
    world.pass_until(world.began.elapsed() + CALM).await;
    let verdicts = world.watch.verdicts() - before;
    if verdicts > 0 {
        let detail = format!("{verdicts} liveness changes in a healthy cluster");
        world.findings.violated("NoOscillation", detail);
    }
}
