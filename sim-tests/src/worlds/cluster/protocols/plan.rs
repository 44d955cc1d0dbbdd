//! The plan of a run in the protocols world.

use anyhow::ensure;
use serde::{Deserialize, Serialize};

use crate::plan::{ShrinkableParts, SimRng, check_version};
use crate::worlds::cluster::small_limits::SmallLimits;

/// The plan format version.
const VERSION: u32 = 1;
/// RNG stream of the plan.
const STREAM: u64 = 46_000;
/// The most nodes. Every node then has a replica of each partition that has three.
const NODES_MAX: usize = 3;

/// The protocol whose requests a run draws.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Protocol {
    Kafka,
    Mqtt,
}

/// The nodes of a run, and its length. The client draws the steps from the seed as it goes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProtocolsPlan {
    pub(crate) version: u32,
    pub(crate) seed: u64,
    pub(crate) protocol: Protocol,
    pub(crate) nodes: usize,
    pub(crate) shards: u16,
    pub(crate) steps: u64,
    /// The steps before which a node is killed and started again.
    pub(crate) restarts: Vec<u64>,
    /// The limits of the nodes that are smaller than in production.
    #[serde(default, skip_serializing_if = "SmallLimits::is_empty")]
    pub(crate) limits: SmallLimits,
}

impl ProtocolsPlan {
    /// The parts of the plan that the shrinker may reduce.
    pub(crate) const PARTS: ShrinkableParts = ShrinkableParts {
        lists: &[("/restarts", 0), ("/limits", 0)],
        options: &[],
        numbers: &[("/steps", 1), ("/nodes", 1), ("/shards", 1)],
        magnitudes: &[],
        pauses: &[],
    };

    /// Returns the plan of a seed. Even seeds speak Kafka's protocol, and odd ones MQTT.
    pub(crate) fn of_seed(seed: u64) -> Self {
        let mut rng = SimRng::new(seed, STREAM);
        let protocol = if seed.is_multiple_of(2) { Protocol::Kafka } else { Protocol::Mqtt };
        let nodes = if rng.percent(15) { NODES_MAX } else { 1 };
        let steps = match protocol {
            Protocol::Kafka => 200,
            Protocol::Mqtt => 100,
        };
        let restarts = (0..rng.pick(&[0, 0, 1, 2])).map(|_| rng.range(steps / 4, steps)).collect();
        let limits = match rng.percent(40) {
            true => SmallLimits::of_protocols(seed),
            false => SmallLimits::default(),
        };
        let shards = rng.range(1, 2) as u16;
        Self { version: VERSION, seed, protocol, nodes, shards, steps, restarts, limits }
    }

    /// Checks that this build can run the plan.
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        ensure!((1..=NODES_MAX).contains(&self.nodes), "nodes must be from 1 to {NODES_MAX}");
        ensure!(self.shards > 0, "shards must be at least 1");
        check_version(self.version, VERSION)
    }
}
