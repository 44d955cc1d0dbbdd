//! ServesOnWithin: a controlled shutdown completes, and every partition accepts publishes through
//! the other nodes right away.

use std::time::Duration;

use super::copies_are_made::has_copies;
use super::{SERVES_LIMIT, SETTLE_LIMIT, converges, live, until};
use crate::worlds::cluster::machine::Standing;
use crate::worlds::cluster::world::World;

/// Time limit from the shutdown request. It is short because no failure detection is needed.
const SERVES_ON_LIMIT: Duration = Duration::from_millis(1_200);

pub(super) async fn end_one(world: &mut World) {
    let all = live(world);
    let Some((machine, _)) = all.get((world.plan.seed as usize + 1) % all.len().max(1)) else {
        return;
    };
    if all.len() < 2 || !has_copies(world).await {
        return;
    }
    // Wait until recently started nodes are ready.
    for (_, node) in &all {
        node.settled(SERVES_LIMIT).await;
    }
    let told = world.began.elapsed();
    machine.stands(Standing::Struck);
    let ended = tokio::spawn({
        let machine = machine.clone();
        async move { machine.end().await }
    });
    let limit = world.began.elapsed() + SERVES_LIMIT;
    if until(world, limit, |_| ended.is_finished().then_some(())).await.is_none() {
        let detail = format!("machine {} did not shut down within {SERVES_LIMIT:?}", machine.number);
        world.findings.violated("ServesOnWithin", detail);
    }
    machine.kill(false);
    let probe = world.mail.probe("one-ended", world.plan.seed);
    let limit = world.began.elapsed() + SERVES_LIMIT;
    let served = until(world, limit, |_| probe.took());
    let is_served = served.await.is_some();
    let took = world.began.elapsed() - told;
    if !is_served || took > SERVES_ON_LIMIT {
        let detail = format!("waited {took:?} for all topics to be writable after machine {} began to shut down", machine.number);
        world.findings.violated("ServesOnWithin", detail);
    }
    world.outcome.served_on_after = Some(took);
    machine.start();
    converges::within(world, SETTLE_LIMIT, "restarting the stopped node").await;
}
