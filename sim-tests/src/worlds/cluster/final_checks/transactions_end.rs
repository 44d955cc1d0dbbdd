//! TransactionsEnd: after healing, the coordinators end every transaction of a `--kafka` plan,
//! including the abandoned ones. The topics and offsets are then read back, and the extensions of
//! the workload make their checks of progress.

use std::time::Duration;

use super::drain::Drain;
use super::{CONVERGE_LIMIT, DRAIN_LIMIT, wait_until};
use crate::worlds::cluster::kafka_plan::KafkaPlan;
use crate::worlds::cluster::recovery;
use crate::worlds::cluster::world::World;

/// Time for which the workload goes on in the healed cluster.
const HEALED_ACTIVITY: Duration = Duration::from_secs(6);

pub(super) async fn stop_workload(world: &mut World) {
    let Some(kafka) = world.kafka.clone() else { return };
    let findings = world.findings.clone();
    let limit = world.began.elapsed() + CONVERGE_LIMIT;
    let is_set_up = wait_until(world, limit, |_| kafka.is_set_up()).await;
    super::keep_active(world, HEALED_ACTIVITY).await;
    recovery::transactions::take_snapshot(world);
    if world.plan.kafka.as_ref().is_some_and(KafkaPlan::has_deadlines) {
        world.make_links_reliable();
    }
    kafka.stop();
    if !is_set_up {
        let detail = "the Kafka topics, or their MQTT subscription, do not exist";
        return findings.violated("WritableWithin", detail.to_owned());
    }
    let limit = world.began.elapsed() + DRAIN_LIMIT;
    if !wait_until(world, limit, |_| kafka.is_idle()).await {
        return findings.violated("EveryRequestResolves", "a Kafka client is stuck".to_owned());
    }
    let reader = kafka.read_back();
    let mut drain = Drain::new(world, DRAIN_LIMIT);
    wait_until(world, drain.limit(), |world| {
        reader.is_finished() || drain.is_stuck(kafka.progress(), world)
    })
    .await;
    if !reader.is_finished() {
        let (invariant, detail) = kafka.awaited();
        findings.violated(invariant, detail);
    }
    // The later checks destroy the cluster, and some clients never end by themselves.
    kafka.finish();
}
