//! ServesOnWithin: a controlled shutdown completes, and every partition accepts publishes through
//! the other nodes right away.

use std::time::Duration;

use super::copies_are_made::await_full_replication;
use super::{CONVERGE_LIMIT, FAILOVER_LIMIT, converges, poll_until, running_nodes, wait_until};
use crate::worlds::cluster::machine::MachineState;
use crate::worlds::cluster::world::World;

/// Time limit from the shutdown request. It is short because no failure detection is needed.
const HANDOVER_LIMIT: Duration = Duration::from_millis(1_200);

pub(super) async fn shut_down_one(world: &mut World) {
    let all = running_nodes(world);
    let Some((machine, _)) = all.get((world.plan.seed as usize + 1) % all.len().max(1)) else {
        return;
    };
    if all.len() < 2 || !await_full_replication(world).await {
        return;
    }
    // Wait until recently started nodes are ready.
    for (_, node) in &all {
        node.settled(FAILOVER_LIMIT).await;
    }
    let requested = world.began.elapsed();
    machine.set_state(MachineState::Faulted);
    let shutdown = tokio::spawn({
        let machine = machine.clone();
        async move { machine.shut_down().await }
    });
    let limit = world.began.elapsed() + FAILOVER_LIMIT;
    if !wait_until(world, limit, |_| shutdown.is_finished()).await {
        let detail =
            format!("machine {} did not shut down within {FAILOVER_LIMIT:?}", machine.number);
        world.findings.violated("ServesOnWithin", detail);
    }
    machine.kill(false);
    let probe = world.messages.probe("one-ended", world.plan.seed);
    let limit = world.began.elapsed() + FAILOVER_LIMIT;
    let served = poll_until(world, limit, |_| probe.took());
    let is_served = served.await.is_some();
    let took = world.began.elapsed() - requested;
    if !is_served || took > HANDOVER_LIMIT {
        let detail = format!(
            "waited {took:?} for all topics to be writable after machine {} began to shut down",
            machine.number
        );
        world.findings.violated("ServesOnWithin", detail);
    }
    world.outcome.served_on_after = Some(took);
    machine.start();
    converges::within(world, CONVERGE_LIMIT, "restarting the stopped node").await;
}
