//! MqttAtLeastOnce, WillIsPublished, ReplacedConnectionCloses, RetainedConverges and
//! SessionExpires: after healing, the clients of an `--mqtt` plan receive everything that is due,
//! and the sessions of those that never return end.

use std::time::Duration;

use super::{CONVERGE_LIMIT, DRAIN_LIMIT, running_nodes, wait_until};
use crate::invariants::Findings;
use crate::worlds::cluster::mqtt::MqttWorkload;
use crate::worlds::cluster::world::World;

/// Time for which the workload goes on in the healed cluster.
const HEALED_ACTIVITY: Duration = Duration::from_secs(6);
/// Time for which drained subscribers wait for duplicates and unwanted wills.
const LINGER: Duration = Duration::from_secs(3);

pub(super) async fn stop_workload(world: &mut World) {
    let Some(mqtt) = world.mqtt.clone() else { return };
    drain(world, &mqtt).await;
    // The later checks destroy the cluster, and with it the sessions.
    mqtt.finish();
}

async fn drain(world: &mut World, mqtt: &MqttWorkload) {
    mqtt.on_recovered();
    let limit = world.began.elapsed() + CONVERGE_LIMIT;
    if !wait_until(world, limit, |_| mqtt.is_set_up()).await {
        let detail = "an MQTT client cannot subscribe".to_owned();
        return world.findings.violated("EveryRequestResolves", detail);
    }
    super::keep_active(world, HEALED_ACTIVITY).await;
    mqtt.stop();
    let limit = world.began.elapsed() + DRAIN_LIMIT;
    if !wait_until(world, limit, |_| mqtt.is_idle()).await {
        return mqtt.report_stuck();
    }
    mqtt.take_inventories();
    running_nodes(world).iter().for_each(|(machine, _)| mqtt.read_retained(machine.number));
    let is_drained = |_: &World| {
        let pending = Findings::default();
        mqtt.check_drained(&pending);
        pending.violations().is_empty()
    };
    let limit = world.began.elapsed() + DRAIN_LIMIT;
    wait_until(world, limit, is_drained).await;
    world.run_until(world.began.elapsed() + LINGER).await;
    wait_until(world, limit, is_drained).await;
    mqtt.check_drained(&world.findings);
}
