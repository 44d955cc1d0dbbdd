//! GroupsSettle and MovesFinish: after healing, the workload of a `--groups` plan comes to rest,
//! with every message stored and consumed.

use std::cmp::Reverse;
use std::time::Duration;

use super::drain::Drain;
use super::{CONVERGE_LIMIT, DRAIN_LIMIT, wait_until};
use crate::worlds::cluster::groups::Stage;
use crate::worlds::cluster::world::World;

/// Time for which the workload goes on in the healed cluster.
const HEALED_ACTIVITY: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn drain_workload(world: &mut World) {
    let Some(groups) = world.groups.clone() else { return };
    let findings = world.findings.clone();
    let limit = world.began.elapsed() + CONVERGE_LIMIT;
    if !wait_until(world, limit, |_| groups.is_set_up()).await {
        findings.violated("GroupsSettle", "the groups were never created".to_owned());
        return groups.enter(Stage::Finished);
    }
    super::keep_active(world, HEALED_ACTIVITY).await;
    groups.enter(Stage::Draining);
    let mut drain = Drain::new(world, DRAIN_LIMIT);
    loop {
        world.run_until(world.began.elapsed() + POLL_INTERVAL).await;
        let unsettled = groups.unsettled_group(world.plan.seed).await;
        let moving = groups.pending_move();
        let stuck = groups.stuck_producer();
        let (outstanding, count) = groups.outstanding_messages().unzip();
        let is_late = drain.is_stuck(Reverse(count), world);
        if is_late || [&unsettled, &moving, &stuck, &outstanding].iter().all(|one| one.is_none()) {
            unsettled.into_iter().for_each(|detail| findings.violated("GroupsSettle", detail));
            moving.into_iter().for_each(|detail| findings.violated("MovesFinish", detail));
            stuck.into_iter().for_each(|detail| findings.violated("WritableWithin", detail));
            outstanding.into_iter().for_each(|detail| findings.violated("AtLeastOnce", detail));
            return groups.enter(Stage::Finished);
        }
    }
}
