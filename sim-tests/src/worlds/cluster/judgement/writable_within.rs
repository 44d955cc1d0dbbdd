//! WritableWithin: every partition accepts publishes soon after healing.

use std::time::Duration;

use sprawl_core::cluster::metadata::{Partition, View};

use super::{SETTLE_LIMIT, live, until};
use crate::worlds::cluster::mail;
use crate::worlds::cluster::mail::Probe;
use crate::worlds::cluster::world::World;

/// Time limit for every topic to accept a message.
const WRITABLE_LIMIT: Duration = Duration::from_secs(15);

/// Waits for the probe that started at healing. Returns whether it completed, even if late.
pub(super) async fn takes_messages(world: &mut World, probe: &Probe) -> bool {
    let limit = world.began.elapsed() + SETTLE_LIMIT;
    let took = until(world, limit, |_| probe.took()).await;
    if took.is_none_or(|took| took > WRITABLE_LIMIT) {
        let view = live(world).first().map(|(_, node)| node.view());
        let unled = |view: &View| {
            let mut all = view.partitions.values();
            all.find(|one| one.led_by().is_none()).map(|one| Partition::clone(one))
        };
        let stands = match view.and_then(|view| unled(&view)) {
            Some(partition) => mail::standing(&live(world), &partition).await,
            None => "every partition has a leader".to_owned(),
        };
        world.findings.violated("WritableWithin", format!("time until all topics were writable: {took:?}; {stands}"));
    }
    world.outcome.writable_after = took.unwrap_or(SETTLE_LIMIT);
    took.is_some()
}
