//! RotationFinishes: after healing, every key rotation of a `--security` plan reaches all nodes.
//! The later checks, including the restore, then run without the old keys.

use std::time::Duration;

use super::{CONVERGE_LIMIT, wait_until};
use crate::worlds::cluster::world::World;

/// Time for which the workload goes on in the healed cluster.
const HEALED_ACTIVITY: Duration = Duration::from_secs(4);

pub(super) async fn stop_workload(world: &mut World) {
    let Some(security) = world.security.clone() else { return };
    super::keep_active(world, HEALED_ACTIVITY).await;
    security.stop();
    let reader = security.read_back();
    let limit = world.began.elapsed() + CONVERGE_LIMIT;
    let is_done = || reader.is_finished() && security.unfinished_rotation().is_none();
    wait_until(world, limit, |_| is_done()).await;
    if let Some(detail) = security.unfinished_rotation() {
        world.findings.violated("RotationFinishes", detail);
    }
    if !reader.is_finished() {
        let detail = "the administrator failed to read the topics of the security workload";
        world.findings.violated("EveryRequestResolves", detail.to_owned());
    }
}
