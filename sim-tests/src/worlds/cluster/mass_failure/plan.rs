//! The plan of a mass-failure run, expanded from its seed: which machines fail, whether they
//! restart, and the link quality.

use anyhow::anyhow;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::placement::{COPYSETS_PER_NODE_DEFAULT, COPYSETS_PER_NODE_MAX};
use sprawl_core::cluster::topic::ConfigPatch;

use super::probes::PROBES_MAX;
use crate::plan::{SegmentsPlan, ShrinkableParts, SimRng};
use crate::worlds::cluster::plan;
use crate::worlds::cluster::plan::{ClusterPlan, LinkPlan};

/// The way in which a third of the machines fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Scenario {
    /// One zone fails, and its disks are lost
    ByZone,
    /// A random third fails, and its disks are lost
    #[default]
    AtRandom,
    /// A random third loses power and restarts
    Restarts,
}

impl Scenario {
    /// Returns the name used on the command line.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

/// The RNG streams of a plan.
#[repr(u64)]
enum RngStream {
    Victims = 50_000,
    Links = 50_001,
    Disk = 50_002,
    Knobs = 50_003,
    Stack = 50_004,
    Topics = 50_005,
}

/// Number of partitions that are written to.
const PARTITIONS: u64 = 60;
/// Interval between two messages to each partition.
const PAUSE_MS: u64 = 100;
/// The longest such interval. More partitions are written to less often, to limit a run's cost.
const PAUSE_MS_MAX: u64 = 250;
/// Duration of writing before the failure.
const BEFORE_MS: u64 = 10_000;
/// Highest one-way latency of a link.
const LATENCY_US_MAX: u64 = 5_000;
/// Packet loss in half of the seeds: 1 %.
const LOSS_PERMILLE: u64 = 10;

/// Percentage of seeds whose nodes run the production segment store.
const SEGMENTS_PERCENT: u64 = 50;
/// Percentage of seeds whose topics have a minimum ISR of 1. Their last copies go on committing, so
/// only rule C14 repairs them at once.
const ALONE_PERCENT: u64 = 25;
/// Most shards of a node.
const SHARDS_MAX: u64 = 4;

/// The shape of a cluster and of its topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    /// The number of nodes in each zone.
    pub(crate) zone_sizes: Vec<usize>,
    pub(crate) copysets_per_node: u32,
    pub(crate) replication: u32,
    pub(crate) min_in_sync: u32,
    pub(crate) partitions: u64,
}

impl Layout {
    pub(crate) fn nodes(&self) -> usize {
        self.zone_sizes.iter().sum()
    }
}

/// Returns the sizes of zones that share the nodes evenly.
pub(crate) fn even_zones(nodes: usize, zones: usize) -> Vec<usize> {
    (0..zones).map(|zone| (zone..nodes).step_by(zones).count()).collect()
}

/// Returns the zone of each machine. The zones take turns until they are full, so the first
/// machines are spread as the controller spreads its voters.
pub(crate) fn machine_zones(zone_sizes: &[usize]) -> Vec<usize> {
    let largest = zone_sizes.iter().copied().max().unwrap_or(0);
    let mut zones = Vec::new();
    for turn in 0..largest {
        zones.extend((0..zone_sizes.len()).filter(|zone| zone_sizes[*zone] > turn));
    }
    zones
}

/// The plan of a mass-failure run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MassFailurePlan {
    pub(crate) scenario: Scenario,
    /// The machines, links and disks. Has no faults or clients of its own.
    pub(crate) cluster: ClusterPlan,
    /// Number of partitions. Each has one writer.
    pub(crate) partitions: u64,
    /// The replication factor and the minimum ISR of all topics but the cluster's own, unless they
    /// are the defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replication: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) min_in_sync: Option<u32>,
    /// The number of copysets that each node is in, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) copysets_per_node: Option<u32>,
    /// Number of probes of each feature other than publishing.
    #[serde(default)]
    pub(crate) probes: u32,
    /// Interval at which each writer's messages become due, regardless of earlier outcomes.
    pub(crate) pause_ms: u64,
    pub(crate) before_ms: u64,
    /// The machines that fail, each with its downtime in milliseconds if it restarts.
    pub(crate) struck: Vec<(usize, u64)>,
    /// Whether the nodes are only the state machines of `core`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) core_only: bool,
}

impl MassFailurePlan {
    /// Returns the plan of a seed for a cluster of `nodes` nodes.
    pub(crate) fn of_seed(seed: u64, scenario: Scenario, nodes: usize) -> Self {
        let zones = if scenario == Scenario::ByZone { 3 } else { 1 };
        let layout = Layout {
            zone_sizes: even_zones(nodes, zones),
            copysets_per_node: COPYSETS_PER_NODE_DEFAULT,
            replication: 3,
            min_in_sync: 2,
            partitions: PARTITIONS,
        };
        let is_alone = SimRng::new(seed, RngStream::Topics as u64).percent(ALONE_PERCENT);
        let plan = Self::of_layout(seed, scenario, &layout, nodes / 3);
        Self { replication: None, min_in_sync: is_alone.then_some(1), ..plan }
    }

    /// Returns the plan of a seed for a given layout. Unless a zone fails, `victims` nodes do.
    pub(crate) fn of_layout(
        seed: u64,
        scenario: Scenario,
        layout: &Layout,
        victims: usize,
    ) -> Self {
        let Layout { copysets_per_node, replication, min_in_sync, partitions, .. } = *layout;
        let nodes = layout.nodes();
        let zones = layout.zone_sizes.len();
        let zone_of = machine_zones(&layout.zone_sizes);
        let is_even = layout.zone_sizes == even_zones(nodes, zones);
        let mut rng = SimRng::new(seed, RngStream::Victims as u64);
        let struck: Vec<usize> = match scenario {
            Scenario::ByZone => {
                let zone = rng.range(0, zones as u64 - 1) as usize;
                (0..nodes).filter(|number| zone_of[*number] == zone).collect()
            }
            Scenario::AtRandom | Scenario::Restarts => sample_distinct(victims, nodes, &mut rng),
        };
        let struck = struck.into_iter().map(|number| (number, rng.log_range(200, 5_000)));
        let struck = struck.collect();
        let mut links = SimRng::new(seed, RngStream::Links as u64);
        let longest = links.log_range(500, LATENCY_US_MAX);
        let link = LinkPlan {
            latency_us: (links.log_range(50, longest), longest),
            loss_permille: links.pick(&[0, LOSS_PERMILLE]),
            tail_permille: 0,
            tail_us_max: 0,
            duplicate_permille: 0,
        };
        let mut knobs = SimRng::new(seed, RngStream::Knobs as u64);
        let mut stack = SimRng::new(seed, RngStream::Stack as u64);
        let cluster = ClusterPlan {
            segments: stack.percent(SEGMENTS_PERCENT).then(|| SegmentsPlan::of_seed(seed)),
            shards: stack.range(1, SHARDS_MAX) as u16,
            starts_ms: vec![0; nodes],
            zones: zones as u32,
            machine_zones: if is_even { Vec::new() } else { zone_of },
            link,
            disk: plan::disk_latency(&mut SimRng::new(seed, RngStream::Disk as u64)),
            bucket: None,
            clients: 0,
            age_ms: 0,
            early: 0,
            alone: 0,
            subscribers: Vec::new(),
            workload: Default::default(),
            cache_bytes: plan::CACHE_BYTES,
            checkpoint_entries: 4_096,
            newest_first_bytes: knobs.pick(&plan::NEWEST_FIRST_BYTES),
            older_bytes: plan::BACKFILL_BYTES as u32,
            older_rate: 0,
            // The workloads of these features open the listeners, and are never started.
            ..ClusterPlan::of_seed(seed, Some(nodes as u32), true).with_kafka().with_mqtt()
        };
        Self {
            scenario,
            cluster,
            partitions,
            replication: Some(replication),
            min_in_sync: Some(min_in_sync),
            copysets_per_node: (copysets_per_node != COPYSETS_PER_NODE_DEFAULT)
                .then_some(copysets_per_node),
            probes: PROBES_MAX,
            pause_ms: (PAUSE_MS * partitions / PARTITIONS).clamp(PAUSE_MS, PAUSE_MS_MAX),
            before_ms: BEFORE_MS,
            struck,
            core_only: false,
        }
    }

    /// Returns the same failure for nodes that are only the state machines of `core`.
    pub(crate) fn on_core_only(self) -> Self {
        // The logs are tiny, but a new replica starts from a snapshot as if they were large.
        let cluster =
            ClusterPlan { segments: None, shards: 1, newest_first_bytes: 0, ..self.cluster };
        Self { cluster, probes: 0, before_ms: 0, core_only: true, ..self }
    }
}

impl MassFailurePlan {
    /// The parts of the plan that the shrinker may reduce.
    pub(crate) const PARTS: ShrinkableParts = ShrinkableParts {
        lists: &[("/struck", 1), ("/cluster/starts_ms", 3)],
        options: &["/cluster/segments"],
        numbers: &[
            ("/probes", 0),
            ("/cluster/shards", 1),
            ("/partitions", 1),
            ("/before_ms", 0),
            ("/cluster/link/loss_permille", 0),
        ],
        magnitudes: &[],
        pauses: &["/pause_ms"],
    };

    /// Checks that this build can run the plan.
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        let has_listeners = self.cluster.kafka.is_some() && self.cluster.mqtt.is_some();
        let nodes = self.cluster.starts_ms.len();
        if let Some((number, _)) = self.struck.iter().find(|(number, _)| *number >= nodes) {
            Err(anyhow!("struck names machine {number}, but there are only {nodes} machines"))
        } else if self.core_only
            && (self.probes > 0 || self.cluster.shards > 1 || self.cluster.segments.is_some())
        {
            Err(anyhow!("a plan with core_only takes one shard, no probes and no segments"))
        } else if self.probes > PROBES_MAX {
            Err(anyhow!("probes is {}; it must be at most {PROBES_MAX}", self.probes))
        } else if self.probes > 0 && !has_listeners {
            Err(anyhow!("probes need cluster.kafka and cluster.mqtt"))
        } else if self.copysets_per_node.is_some_and(|count| count > COPYSETS_PER_NODE_MAX) {
            Err(anyhow!("copysets_per_node must be at most {COPYSETS_PER_NODE_MAX}"))
        } else if self.partitions == 0 || self.pause_ms == 0 {
            Err(anyhow!("partitions and pause_ms must be at least 1"))
        } else {
            self.cluster.validate()
        }
    }

    /// Adds the plan's replication to the settings of a topic.
    pub(super) fn replicated(&self, patch: ConfigPatch) -> ConfigPatch {
        ConfigPatch {
            replication: self.replication,
            min_in_sync: self.min_in_sync.map(Some),
            ..patch
        }
    }

    /// Returns the number of machines that run in the end.
    pub(super) fn remaining(&self) -> usize {
        let gone = if self.is_permanent() { self.struck.len() } else { 0 };
        self.cluster.starts_ms.len() - gone
    }

    /// Whether the failed machines never restart.
    pub(crate) fn is_permanent(&self) -> bool {
        match self.scenario {
            Scenario::ByZone | Scenario::AtRandom => true,
            Scenario::Restarts => false,
        }
    }
}

/// Samples `count` distinct numbers below `all`, uniformly.
fn sample_distinct(count: usize, all: usize, rng: &mut SimRng) -> Vec<usize> {
    let mut left: Vec<usize> = (0..all).collect();
    let sampled =
        (0..count).map(|_| left.swap_remove(rng.range(0, left.len() as u64 - 1) as usize));
    sampled.collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn victims_are_a_third_of_the_nodes_or_one_whole_zone() {
        for seed in 0..50 {
            for (nodes, third) in [(3, 1), (6, 2), (9, 3), (15, 5)] {
                for scenario in [Scenario::ByZone, Scenario::AtRandom, Scenario::Restarts] {
                    let plan = MassFailurePlan::of_seed(seed, scenario, nodes);
                    let struck: BTreeSet<usize> = plan.struck.iter().map(|one| one.0).collect();
                    assert_eq!(struck.len(), third);
                    assert!(struck.iter().all(|&number| number < nodes));
                    let zones: BTreeSet<usize> =
                        struck.iter().map(|number| plan.cluster.zone_of(*number)).collect();
                    assert_eq!(zones.len(), 1, "all victims are in one zone");
                }
            }
        }
    }

    #[test]
    fn uneven_zone_fails_as_a_whole() {
        let layout = Layout {
            zone_sizes: vec![1, 4, 2],
            copysets_per_node: 1,
            replication: 3,
            min_in_sync: 2,
            partitions: 1,
        };
        assert_eq!(machine_zones(&layout.zone_sizes), [0, 1, 2, 1, 2, 1, 1]);
        for seed in 0..10 {
            let plan = MassFailurePlan::of_layout(seed, Scenario::ByZone, &layout, 0);
            let zone = plan.cluster.zone_of(plan.struck[0].0);
            assert!(plan.struck.iter().all(|one| plan.cluster.zone_of(one.0) == zone));
            assert_eq!(plan.struck.len(), layout.zone_sizes[zone]);
            assert_eq!(plan.copysets_per_node, Some(1));
        }
    }

    #[test]
    fn plan_without_the_later_fields_has_no_probes() {
        let plan = MassFailurePlan::of_seed(7, Scenario::Restarts, 9);
        let mut stored = serde_json::to_value(&plan).expect("a plan serializes");
        stored.as_object_mut().expect("a plan is an object").remove("probes");
        let parsed: MassFailurePlan = serde_json::from_value(stored).expect("the plan parses");
        assert_eq!(parsed, MassFailurePlan { probes: 0, ..plan });
    }

    #[test]
    fn plan_round_trips_through_json() {
        let plan = MassFailurePlan::of_seed(7, Scenario::Restarts, 9);
        let text = serde_json::to_string(&plan).expect("a plan serializes");
        assert_eq!(
            serde_json::from_str::<MassFailurePlan>(&text).expect("a serialized plan parses"),
            plan
        );
    }
}
