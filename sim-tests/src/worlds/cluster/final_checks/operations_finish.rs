//! OperationsFinish: the clients of a `--lifecycle` plan finish what they began during the faults,
//! and the cluster finishes or drops what they abandoned.

use super::{DRAIN_LIMIT, wait_until};
use crate::worlds::cluster::world::World;

/// Waits for the episodes that the faults have held up.
pub(super) async fn await_clients(world: &mut World) {
    let Some(lifecycle) = world.lifecycle.clone() else { return };
    let limit = world.began.elapsed() + DRAIN_LIMIT;
    wait_until(world, limit, |_| lifecycle.unfinished().is_none()).await;
    if let Some(detail) = lifecycle.unfinished() {
        world.findings.violated("OperationsFinish", detail);
        world.outcome.lifecycle = lifecycle.finish();
        world.lifecycle = None;
    }
}

/// Runs the episodes with their time limits. The links must be reliable.
pub(super) async fn play_calm_round(world: &mut World) {
    if let Some(lifecycle) = &world.lifecycle {
        lifecycle.start_calm_round();
    }
    await_clients(world).await;
}
