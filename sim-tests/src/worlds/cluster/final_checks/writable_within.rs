//! WritableWithin: every partition accepts publishes soon after healing.

use std::time::Duration;

use sprawl_core::cluster::metadata::{Partition, View};

use super::{CONVERGE_LIMIT, poll_until, running_nodes};
use crate::worlds::cluster::messaging;
use crate::worlds::cluster::messaging::Probe;
use crate::worlds::cluster::world::World;

/// Time limit for every topic to accept a message.
const WRITABLE_LIMIT: Duration = Duration::from_secs(15);

/// Waits for the writability probe that started at healing. Returns whether every topic accepted
/// its message, even if after the time limit.
pub(super) async fn await_probe(world: &mut World, probe: &Probe) -> bool {
    let limit = world.began.elapsed() + CONVERGE_LIMIT;
    let took = poll_until(world, limit, |_| probe.took()).await;
    if took.is_none_or(|took| took > WRITABLE_LIMIT) {
        let view = running_nodes(world).first().map(|(_, node)| node.view());
        let leaderless = |view: &View| {
            let mut all = view.partitions.values();
            all.find(|one| one.led_by().is_none()).map(|one| Partition::clone(one))
        };
        let stands = match view.and_then(|view| leaderless(&view)) {
            Some(partition) => {
                messaging::describe_partition(&running_nodes(world), &partition).await
            }
            None => "every partition has a leader".to_owned(),
        };
        let outcome = match took {
            Some(took) => format!("that took {took:?}"),
            None => format!("some were not after {CONVERGE_LIMIT:?}"),
        };
        world.findings.violated(
            "WritableWithin",
            format!(
                "all topics must be writable within {WRITABLE_LIMIT:?}, but {outcome}; {stands}"
            ),
        );
    }
    world.outcome.writable_after = took.unwrap_or(CONVERGE_LIMIT);
    took.is_some()
}
