//! JobsDrain: after healing, the jobs of a `--streams` plan process all of their input. Their
//! results and the connector's messages are then read back.

use std::time::Duration;

use super::drain::Drain;
use super::{CONVERGE_LIMIT, DRAIN_LIMIT, wait_until};
use crate::worlds::cluster::streams::StreamsWorkload;
use crate::worlds::cluster::world::World;

/// Time for which the workload goes on in the healed cluster.
const HEALED_ACTIVITY: Duration = Duration::from_secs(4);

pub(super) async fn stop_workload(world: &mut World) {
    let Some(streams) = world.streams.clone() else { return };
    if let Err(detail) = drain(world, &streams).await {
        world.findings.violated("JobsDrain", detail);
    }
    streams.finish();
}

async fn drain(world: &mut World, streams: &StreamsWorkload) -> Result<(), String> {
    // The response to a `CREATE` includes the job's status.
    streams.lengthen_timeouts();
    let limit = world.began.elapsed() + CONVERGE_LIMIT;
    wait_until(world, limit, |_| streams.uncreated_job().is_none()).await;
    if let Some(detail) = streams.uncreated_job() {
        return Err(detail);
    }
    super::keep_active(world, HEALED_ACTIVITY).await;
    streams.stop();
    let limit = world.began.elapsed() + DRAIN_LIMIT;
    if !wait_until(world, limit, |_| streams.is_idle()).await {
        return Err("a publisher cannot store its last event".to_owned());
    }
    let reader = streams.read_back(DRAIN_LIMIT);
    // The reader gives up first, because it can tell what is missing.
    let mut drain = Drain::new(world, DRAIN_LIMIT * 2);
    wait_until(world, drain.limit(), |world| {
        reader.is_finished() || drain.is_stuck(streams.advanced_at(), world)
    })
    .await;
    if !reader.is_finished() {
        return Err("the jobs cannot be read back and dropped".to_owned());
    }
    Ok(())
}
