//! Converges: all nodes are running, are registered with their current boot, and have the same
//! view, at the highest feature level that all registered nodes support.

use std::time::Duration;

use sprawl_io::handle::NodeHandle;

use super::{running_nodes, wait_until};
use crate::worlds::cluster::machine::MachineState;
use crate::worlds::cluster::world::World;

/// Waits for the nodes to converge, and returns whether they did. `after` names the preceding event
/// in the violation.
pub(super) async fn within(world: &mut World, span: Duration, after: &str) -> bool {
    let limit = world.began.elapsed() + span;
    wait_until(world, limit, |world| divergence(world).is_none()).await;
    let Some(why) = divergence(world) else { return true };
    world.findings.violated("Converges", format!("not converged {span:.0?} after {after}: {why}"));
    false
}

/// Returns the reason why the nodes have not converged, if any.
pub(crate) fn divergence(world: &World) -> Option<String> {
    let staying: Vec<_> =
        world.machines.iter().filter(|machine| machine.state() != MachineState::Gone).collect();
    let live = running_nodes(world);
    if live.len() < staying.len() {
        let missing = staying.iter().find(|machine| machine.handle().is_none())?;
        return Some(format!("machine {} is not running", missing.number));
    }
    let newest = live.iter().map(|(_, node)| node.view().version).max()?;
    for (machine, node) in &live {
        let view = node.view();
        let number = machine.number;
        if let Some(why) = node.waits() {
            return Some(format!("machine {number} is waiting: {why}"));
        }
        if view.version != newest {
            return Some(format!(
                "machine {number} has view {}; the newest is {newest}",
                view.version
            ));
        }
        let supported = view.nodes.values().map(|known| known.level).min();
        if supported.is_some_and(|supported| supported > view.level) {
            return Some(format!("the feature level has not risen from {}", view.level));
        }
        let identity = node.identity();
        match view.nodes.get(&identity.disk) {
            None => return Some(format!("machine {number} is not registered")),
            Some(known) if known.boot != identity.boot => {
                return Some(format!("machine {number} is registered with a different boot"));
            }
            Some(known) if known.down.is_some() => {
                return Some(format!("machine {number} is marked down"));
            }
            Some(known) if known.leaving.is_some() && all_have_leaders(node) => {
                return Some(format!("machine {number} has not finished decommissioning"));
            }
            Some(_) => {}
        }
    }
    None
}

/// Whether every partition has a leader.
fn all_have_leaders(node: &NodeHandle) -> bool {
    node.view().partitions.values().all(|partition| partition.led_by().is_some())
}
