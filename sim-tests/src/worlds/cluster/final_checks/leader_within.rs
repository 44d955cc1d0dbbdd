//! LeaderWithin: the metadata Raft group has a leader soon after healing, and soon after its leader
//! crashes.

use std::time::Duration;

use super::{CONVERGE_LIMIT, converges, running_nodes, wait_until};
use crate::worlds::cluster::machine::MachineState;
use crate::worlds::cluster::world::World;

/// Time limit for electing a leader.
pub(super) const LEADER_LIMIT: Duration = Duration::from_secs(10);

/// Waits for a metadata leader, and returns how long that took. `after` names the preceding event
/// in the violation.
pub(super) async fn wait(world: &mut World, after: &str) -> Duration {
    let since = world.began.elapsed();
    let leads =
        |world: &World| running_nodes(world).iter().any(|(_, node)| node.group().is_leader_ready);
    if !wait_until(world, since + LEADER_LIMIT, leads).await {
        let detail = format!("no metadata leader {LEADER_LIMIT:?} after {after}");
        world.findings.violated("LeaderWithin", detail);
    }
    world.began.elapsed() - since
}

/// Kills the metadata leader of a healthy cluster, and waits for the others to elect a new one.
pub(super) async fn kill_leader(world: &mut World) {
    let all = running_nodes(world);
    let leader = all.into_iter().find(|(_, node)| node.group().is_leader_ready);
    let Some((leader, node)) = leader else { return };
    if node.group().voters.len() < 3 {
        return;
    }
    leader.set_state(MachineState::Faulted);
    leader.kill(false);
    let after = format!("killing machine {}", leader.number);
    world.outcome.reelected_after = Some(wait(world, &after).await);
    leader.start();
    converges::within(world, CONVERGE_LIMIT, "restarting the leader").await;
}
