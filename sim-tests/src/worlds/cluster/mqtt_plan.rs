//! The part of a plan that `--mqtt` adds: publishers, subscribers and devices with wills.

use serde::{Deserialize, Serialize};

use super::plan::ClusterPlan;
use crate::plan::SimRng;

/// RNG streams of this part of the plan, and of its fleet.
const STREAM: u64 = 15_000;
const FLEET_STREAM: u64 = 15_001;

/// The MQTT clients of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MqttPlan {
    pub(crate) publishers: u64,
    /// Number of subscribers with a persistent session.
    pub(crate) subscribers: u64,
    /// Number of clients that compete for one client id.
    pub(crate) rivals: u64,
    /// Mean pause between two operations of a client.
    pub(crate) pause_ms: u64,
    /// Percentage of the packets from the broker at which a client loses its connection.
    pub(crate) lost_percent: u64,
    /// Percentage of connections during which a node is killed or paused.
    pub(crate) aimed_percent: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) fleet: Option<FleetPlan>,
}

/// The clients that `--mqtt-fleet` adds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FleetPlan {
    /// Number of sources of clients that connect once, and leave in some way.
    pub(crate) visitors: u64,
    /// Number of clients that keep changing their subscriptions.
    pub(crate) switchers: u64,
    /// Number of members of the shared subscription.
    pub(crate) workers: u64,
    /// Number of clients that retain messages and delete them over HTTP.
    pub(crate) operators: u64,
}

impl MqttPlan {
    /// Samples the clients of a seed.
    pub(super) fn of_seed(seed: u64, has_faults: bool) -> Self {
        let rng = &mut SimRng::new(seed, STREAM);
        Self {
            publishers: rng.range(2, 3),
            subscribers: rng.range(2, 3),
            rivals: rng.range(2, 3),
            pause_ms: rng.log_range(200, 600),
            lost_percent: rng.pick(&[2, 5]),
            aimed_percent: rng.pick(&[0, 2, 6]) * u64::from(has_faults),
            fleet: None,
        }
    }
}

impl ClusterPlan {
    /// Adds the fleet to the MQTT clients, and those too if the plan lacks them.
    pub(super) fn with_mqtt_fleet(self) -> Self {
        let mut plan = if self.mqtt.is_some() { self } else { self.with_mqtt() };
        let rng = &mut SimRng::new(plan.seed, FLEET_STREAM);
        let visitors = rng.range(1, 2);
        let switchers = rng.range(1, 2);
        let workers = rng.range(1, 2);
        let fleet = Some(FleetPlan { visitors, switchers, workers, operators: 1 });
        plan.mqtt = plan.mqtt.map(|mqtt| MqttPlan { fleet, ..mqtt });
        plan
    }
}
