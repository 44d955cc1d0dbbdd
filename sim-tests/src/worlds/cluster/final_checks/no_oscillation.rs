//! NoOscillation: in an idle cluster with reliable links, no node is marked down or up, even if the
//! metadata leader's wall clock jumps.

use std::time::Duration;

use super::running_nodes;
use crate::worlds::cluster::world::World;

const QUIET_PERIOD: Duration = Duration::from_secs(8);

/// Makes the links reliable, and lets delayed packets arrive and their effects pass.
pub(super) async fn settle(world: &mut World) {
    world.make_links_reliable();
    world.run_until(world.began.elapsed() + QUIET_PERIOD).await;
}

pub(super) async fn stay_idle(world: &mut World) {
    let before = world.observer.liveness_changes();
    let jumps: Vec<i64> =
        world.plan.faults.iter().filter_map(|fault| fault.what.clock_jump_ms()).collect();
    for by_ms in jumps {
        let leader =
            running_nodes(world).into_iter().find(|(_, node)| node.group().is_leader_ready);
        leader.iter().for_each(|(machine, _)| machine.jump_clock(by_ms));
        world.run_until(world.began.elapsed() + QUIET_PERIOD / 4).await;
    }
    world.run_until(world.began.elapsed() + QUIET_PERIOD).await;
    let verdicts = world.observer.liveness_changes() - before;
    if verdicts > 0 {
        let detail = format!("{verdicts} liveness changes in a healthy cluster");
        world.findings.violated("NoOscillation", detail);
    }
}
