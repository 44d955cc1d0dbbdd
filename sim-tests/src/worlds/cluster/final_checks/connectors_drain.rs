//! ConnectorsDrain: after healing, the destinations of a `--connectors` plan get every change of
//! the source, without anyone resuming a connector.

use std::time::Duration;

use super::drain::Drain;
use super::{CONVERGE_LIMIT, DRAIN_LIMIT, wait_until};
use crate::worlds::cluster::world::World;

/// Time for which the workload goes on in the healed cluster.
const HEALED_ACTIVITY: Duration = Duration::from_secs(4);

pub(super) async fn stop_workload(world: &mut World) {
    let Some(connectors) = world.connectors.clone() else { return };
    let limit = world.began.elapsed() + CONVERGE_LIMIT;
    if !wait_until(world, limit, |_| connectors.is_set_up()).await {
        world.findings.violated("ConnectorsDrain", "a connector cannot be created".to_owned());
    }
    super::keep_active(world, HEALED_ACTIVITY).await;
    // A worker may be at its longest backoff, which is half of the usual limit.
    let mut drain = Drain::new(world, DRAIN_LIMIT * 2);
    let client = connectors.drain();
    wait_until(world, drain.limit(), |world| {
        let is_done = client.is_finished() && connectors.is_database_checked();
        is_done || drain.is_stuck(connectors.progress(), world)
    })
    .await;
    if !client.is_finished() {
        let detail = connectors.missing().unwrap_or("a connector cannot be deleted".to_owned());
        world.findings.violated("ConnectorsDrain", detail);
    }
    if !connectors.is_database_checked() {
        let detail = "the source of the truncated table does not reach the end of its log";
        world.findings.violated("ConnectorsDrain", detail.to_owned());
    }
    connectors.finish();
}
