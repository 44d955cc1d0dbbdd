//! RegistryServes: after healing, the schema registry accepts changes, and returns every schema
//! that it has acknowledged.

use std::time::Duration;

use super::{CONVERGE_LIMIT, wait_until};
use crate::worlds::cluster::world::World;

/// Time for which the workload goes on in the healed cluster.
const HEALED_ACTIVITY: Duration = Duration::from_secs(2);

pub(super) async fn stop_workload(world: &mut World) {
    let Some(schemas) = world.schemas.clone() else { return };
    super::keep_active(world, HEALED_ACTIVITY).await;
    let reader = schemas.read_back();
    let limit = world.began.elapsed() + CONVERGE_LIMIT;
    if !wait_until(world, limit, |_| reader.is_finished()).await {
        let detail = "the registry accepts no change, or does not return an acknowledged schema";
        world.findings.violated("RegistryServes", detail.to_owned());
    }
    schemas.finish();
}
