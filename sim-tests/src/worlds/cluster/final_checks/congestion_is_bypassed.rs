//! CongestionIsBypassed: both ends of a congested link use a relay, and stop when it has recovered.

use std::time::Duration;

use super::{running_nodes, wait_until};
use crate::worlds::cluster::congestion::{CONGESTED_US, set_latency};
use crate::worlds::cluster::world::World;

/// The time in which a node that has just started measures the usual latency.
const BASELINE_TIME: Duration = Duration::from_secs(10);
/// Time limit for each change of route. It outlasts the longest pause between two trials.
const CHANGE_LIMIT: Duration = Duration::from_secs(90);

pub(super) async fn congest_a_link(world: &mut World) {
    if !world.plan.routing {
        return;
    }
    world.make_links_reliable();
    world.run_until(world.began.elapsed() + BASELINE_TIME).await;
    let mut nodes = running_nodes(world);
    nodes.retain(|(_, node)| {
        node.view().nodes.get(&node.identity().disk).is_some_and(|own| own.takes_partitions())
    });
    // A node that dials plaintext cannot use a relay that dials TLS (rule C11). In this order, it
    // is an end of the link only if all relays dial plaintext too.
    if let Some(security) = &world.security {
        nodes.sort_by_key(|(machine, _)| security.lacks_relays(machine.number));
    }
    let [(one, near), (other, far), _, ..] = &nodes[..] else { return };
    for (latency_us, is_expected) in [(CONGESTED_US, true), (world.plan.link.latency_us, false)] {
        set_latency(&world.net, one.number, other.number, latency_us);
        let is_reached = |_: &World| {
            let is_bypassed = [(near, far), (far, near)]
                .map(|(from, to)| from.relays_by_peer().contains_key(&to.identity().disk));
            is_bypassed == [is_expected; 2]
        };
        let limit = world.began.elapsed() + CHANGE_LIMIT;
        if !wait_until(world, limit, is_reached).await {
            let state = if is_expected { "congested and in use" } else { "fast and bypassed" };
            let detail = format!(
                "after {CHANGE_LIMIT:?}, the link of machines {} and {} is {state}",
                one.number, other.number
            );
            world.findings.violated("CongestionIsBypassed", detail);
        }
    }
}
