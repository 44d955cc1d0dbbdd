//! DirectLinksReturn: soon after healing, no node reaches a peer through a relay.

use std::time::Duration;

use super::{running_nodes, wait_until};
use crate::worlds::cluster::world::World;

/// Time limit for several consecutive probes of a link that may be lossy.
const RETURN_LIMIT: Duration = Duration::from_secs(30);

pub(super) async fn wait(world: &mut World) {
    let limit = world.began.elapsed() + RETURN_LIMIT;
    wait_until(world, limit, |world| first_relayed(world).is_none()).await;
    if let Some(detail) = first_relayed(world) {
        world.findings.violated("DirectLinksReturn", format!("after {RETURN_LIMIT:?}, {detail}"));
    }
}

fn first_relayed(world: &World) -> Option<String> {
    running_nodes(world).into_iter().find_map(|(machine, node)| {
        let (to, relay) = node.broken_links().pop()?;
        Some(format!("machine {} still reaches {to} through {relay}", machine.number))
    })
}
