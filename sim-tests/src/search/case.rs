//! A test case: the plan of a run in any world. It is expanded from a seed, saved when it fails,
//! replayed and shrunk.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::Hasher;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{anyhow, bail};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sprawl_core::digest::Digest;

use crate::coverage::CoverageCounts;
use crate::invariants::costs::Peaks;
use crate::plan::{NodePlan, SegmentsPlan, ShrinkableParts};
use crate::trace::RunOptions;
use crate::worlds::cluster::mirror::{self, MirrorCounts, MirrorEvent, MirrorPlan};
use crate::worlds::cluster::partitions::ageing::{self, AgeingPlan};
use crate::worlds::cluster::partitions::{self, PartitionsPlan, TaskWorld};
use crate::worlds::cluster::protocols::{self, ProtocolsPlan};
use crate::worlds::cluster::{
    ADAPTIVE, ClusterPlan, FeatureSet, HttpOptions, MEMORY, MassFailurePlan, MassFailureStats,
    SEGMENTS, Scenario,
};
use crate::worlds::gossip::{self, GossipPlan};
use crate::worlds::storage::{self, StorageEvent, StoragePlan};
use crate::worlds::{cluster, on_new_thread, single_node};

/// The world in which a seed runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorldKind {
    /// A single node with all kinds of clients.
    Node,
    /// A cluster with clients that change its metadata, publish and subscribe.
    Cluster,
    /// A healthy cluster with one client, which draws HTTP requests.
    Http,
    /// Healthy nodes with one client, which draws Kafka requests or MQTT packets.
    Protocols,
    /// A cluster that loses a third of its nodes.
    Third(Scenario),
    /// Replicated partitions on the state machines alone.
    Partitions,
    /// Tasks of one kind, on the nodes of the partitions world.
    Tasks(TaskWorld),
    /// One node of the partitions world, for a year.
    Ageing,
    /// Two clusters, and a mirror between them.
    Mirror,
    /// The segment store alone.
    Storage,
    /// The gossip protocol alone, in a short run.
    Gossip,
}

/// A seed and the options with which it expands to a plan. It displays as the arguments of
/// `replay`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SeedSpec {
    pub(crate) seed: u64,
    pub(crate) kind: WorldKind,
    /// Whether to leave all faults out.
    pub(crate) calm: bool,
    /// Initial number of nodes, overriding the number sampled from the seed.
    pub(crate) nodes: Option<u16>,
    /// Duration of a cluster's fault phase, overriding the default.
    pub(crate) chaos: Option<Duration>,
    /// Whether the seed expands to its short plan.
    pub(crate) short: bool,
    /// The optional features, overriding those that the seed chooses.
    pub(crate) features: Option<FeatureSet>,
}

/// Default number of nodes in a mass-failure run.
const MASS_FAILURE_NODES: u16 = 9;
/// Maximum duration of a cluster's fault phase.
const CHAOS_MAX: Duration = Duration::from_millis(cluster::CHAOS_MS);

impl SeedSpec {
    /// Selects a seed's full plan, with faults and default options.
    pub(crate) fn new(seed: u64, kind: WorldKind) -> Self {
        Self { seed, kind, calm: false, nodes: None, chaos: None, short: false, features: None }
    }

    /// Checks that the options can be combined.
    pub(crate) fn validated(self) -> anyhow::Result<Self> {
        for feature in self.features.unwrap_or_default().iter() {
            match (self.kind, feature.name) {
                (WorldKind::Cluster, _) | (WorldKind::Node, ADAPTIVE | MEMORY | SEGMENTS) => {}
                (_, name @ (ADAPTIVE | MEMORY | SEGMENTS)) => {
                    bail!("--{name} requires --world node or cluster");
                }
                (_, name) => bail!("--{name} requires --world cluster"),
            }
        }
        match (self.kind, self.nodes) {
            (
                WorldKind::Mirror | WorldKind::Protocols | WorldKind::Storage | WorldKind::Gossip,
                _,
            ) => match self.short || self.calm || self.nodes.is_some() || self.chaos.is_some() {
                true => Err(anyhow!("this world takes no --short, --profile, --nodes or --chaos")),
                false => Ok(self),
            },
            (WorldKind::Http, _) if self.short || self.chaos.is_some() => {
                Err(anyhow!("--world http takes no --short or --chaos"))
            }
            (WorldKind::Http, _) => self.case().validate().map(|()| self),
            (WorldKind::Ageing, None) if self.chaos.is_none() => Ok(self),
            (WorldKind::Ageing, _) => Err(anyhow!("--world ageing takes no --nodes or --chaos")),
            (WorldKind::Third(_), Some(nodes)) if nodes < 3 => {
                Err(anyhow!("--world third needs at least 3 nodes, but --nodes is {nodes}"))
            }
            (WorldKind::Partitions, Some(nodes)) if usize::from(nodes) < partitions::NODES_MIN => {
                Err(anyhow!("--world partitions needs at least 3 nodes, but --nodes is {nodes}"))
            }
            (WorldKind::Tasks(world), Some(nodes))
                if usize::from(nodes) < partitions::NODES_MIN =>
            {
                let name = world.name();
                Err(anyhow!("--world {name} needs at least 3 nodes, but --nodes is {nodes}"))
            }
            (WorldKind::Third(_) | WorldKind::Partitions | WorldKind::Tasks(_), _)
                if self.short =>
            {
                Err(anyhow!("--short requires --world node, cluster or ageing"))
            }
            _ if self.short && self.chaos.is_some() => {
                Err(anyhow!("--chaos cannot be combined with --short"))
            }
            (
                WorldKind::Third(_) | WorldKind::Node | WorldKind::Partitions | WorldKind::Tasks(_),
                _,
            ) if self.chaos.is_some() => Err(anyhow!("--chaos requires --world cluster")),
            (WorldKind::Cluster, _) if self.chaos.is_some_and(|duration| duration > CHAOS_MAX) => {
                Err(anyhow!("--chaos must be at most {CHAOS_MAX:?}"))
            }
            (WorldKind::Third(_), _) if self.calm => {
                Err(anyhow!("--world third cannot be combined with --profile calm"))
            }
            (WorldKind::Node, Some(_)) => {
                Err(anyhow!("--nodes cannot be combined with --world node"))
            }
            (
                WorldKind::Third(_)
                | WorldKind::Cluster
                | WorldKind::Node
                | WorldKind::Partitions
                | WorldKind::Tasks(_),
                _,
            ) => Ok(self),
        }
    }

    /// Expands the seed to its plan.
    pub(crate) fn case(self) -> TestCase {
        let Self { seed, kind, calm, nodes, chaos, short, features } = self;
        match kind {
            WorldKind::Node => {
                let of_seed = if short { NodePlan::short_of_seed } else { NodePlan::of_seed };
                let mut plan = of_seed(seed, calm);
                plan.knobs.adaptive |= features.is_some_and(|set| set.contains(ADAPTIVE));
                let has_segments = features.is_some_and(|set| set.contains(SEGMENTS));
                plan.segments = has_segments.then(|| SegmentsPlan::of_seed(seed));
                if features.unwrap_or_else(|| FeatureSet::of_seed(seed)).contains(MEMORY) {
                    plan = plan.with_memory_pressure(calm);
                }
                TestCase::Node(plan)
            }
            WorldKind::Cluster => {
                let of_seed = if short { ClusterPlan::short_of_seed } else { ClusterPlan::of_seed };
                let basic = of_seed(seed, nodes.map(u32::from), calm);
                let plan = match features {
                    Some(named) => basic.with_features(named),
                    None => basic.with_features(FeatureSet::of_seed(seed)).with_one_ending(),
                };
                TestCase::Cluster(match chaos {
                    Some(duration) => plan.healed_after(duration),
                    None => plan,
                })
            }
            WorldKind::Http => {
                TestCase::Cluster(ClusterPlan::of_http_seed(seed, nodes.map(u32::from)))
            }
            WorldKind::Partitions => {
                let plan = PartitionsPlan::of_seed(seed, nodes.map(usize::from), calm);
                TestCase::Partitions(plan.varied())
            }
            WorldKind::Tasks(world) => {
                TestCase::Partitions(world.plan(seed, nodes.map(usize::from), calm))
            }
            WorldKind::Ageing => TestCase::Ageing(AgeingPlan::of_seed(seed, short, calm)),
            WorldKind::Mirror => TestCase::Mirror(MirrorPlan::of_seed(seed)),
            WorldKind::Protocols => TestCase::Protocols(ProtocolsPlan::of_seed(seed)),
            WorldKind::Storage => TestCase::Storage(StoragePlan::of_seed(seed)),
            WorldKind::Gossip => TestCase::Gossip(GossipPlan::new(gossip::Settings::of_seed(seed))),
            WorldKind::Third(scenario) => {
                let nodes = usize::from(nodes.unwrap_or(MASS_FAILURE_NODES));
                TestCase::Third(MassFailurePlan::of_seed(seed, scenario, nodes))
            }
        }
    }
}

impl fmt::Display for SeedSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.seed)?;
        match self.kind {
            WorldKind::Node => {}
            WorldKind::Cluster => f.write_str(" --world cluster")?,
            WorldKind::Http => f.write_str(" --world http")?,
            WorldKind::Protocols => f.write_str(" --world protocols")?,
            WorldKind::Partitions => f.write_str(" --world partitions")?,
            WorldKind::Tasks(world) => write!(f, " --world {}", world.name())?,
            WorldKind::Ageing => f.write_str(" --world ageing")?,
            WorldKind::Mirror => f.write_str(" --world mirror")?,
            WorldKind::Storage => f.write_str(" --world storage")?,
            WorldKind::Gossip => f.write_str(" --world gossip")?,
            WorldKind::Third(scenario) => {
                write!(f, " --world third --scenario {}", scenario.name())?
            }
        }
        if let Some(nodes) = self.nodes {
            write!(f, " --nodes {nodes}")?;
        }
        if let Some(duration) = self.chaos {
            write!(f, " --chaos {}s", duration.as_secs())?;
        }
        if self.short {
            f.write_str(" --short")?;
        }
        if self.features == Some(FeatureSet::default()) {
            f.write_str(" --basic")?;
        }
        for feature in self.features.unwrap_or_default().iter() {
            write!(f, " --{}", feature.name)?;
        }
        if self.calm {
            f.write_str(" --profile calm")?;
        }
        Ok(())
    }
}

/// The plan of a run in any world.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "world", rename_all = "snake_case")]
pub(crate) enum TestCase {
    Node(NodePlan),
    Cluster(ClusterPlan),
    Third(MassFailurePlan),
    Partitions(PartitionsPlan),
    Ageing(AgeingPlan),
    Mirror(MirrorPlan),
    Protocols(ProtocolsPlan),
    Storage(StoragePlan),
    Gossip(GossipPlan),
}

/// The result of running a `TestCase`.
pub(crate) enum RunResult {
    Node(single_node::Outcome),
    Cluster(cluster::Outcome),
    Http(cluster::Outcome, HttpOptions),
    Protocols(cluster::Outcome),
    Third(cluster::Outcome, MassFailureStats),
    Partitions(cluster::Outcome),
    Tasks(cluster::Outcome, TaskWorld),
    Ageing(cluster::Outcome, Peaks),
    Mirror(cluster::Outcome, MirrorCounts),
    Storage(storage::Outcome),
    Gossip(gossip::Outcome),
}

impl TestCase {
    /// Parses a plan. An error names the path of the invalid field, such as `faults[0].at_ms`.
    pub(crate) fn from_json(text: &str) -> anyhow::Result<Self> {
        serde_json::from_str(text).map_err(|error| match locate_error(text) {
            Some(located) => anyhow::Error::msg(located),
            None => anyhow::Error::new(error),
        })
    }

    /// Runs the case on a new thread, after calling `plant` on that thread.
    pub(crate) fn run(&self, options: RunOptions, plant: impl Fn() + Sync) -> RunResult {
        on_new_thread(|| {
            plant();
            match self {
                Self::Node(plan) => RunResult::Node(single_node::run(plan, options)),
                Self::Cluster(plan) if plan.http.is_some() => {
                    let (outcome, drawn) = cluster::run_http(plan, options);
                    RunResult::Http(outcome, drawn)
                }
                Self::Cluster(plan) => RunResult::Cluster(cluster::run(plan, options)),
                Self::Third(plan) => {
                    let (outcome, stats) = cluster::run_mass_failure(plan, options);
                    RunResult::Third(outcome, stats)
                }
                Self::Mirror(plan) => {
                    let (outcome, counts) = mirror::run(plan, options);
                    RunResult::Mirror(outcome, counts)
                }
                Self::Partitions(plan) => {
                    let outcome = partitions::run(plan, options);
                    match &plan.tasks {
                        Some(tasks) => RunResult::Tasks(outcome, tasks.world()),
                        None => RunResult::Partitions(outcome),
                    }
                }
                Self::Ageing(plan) => {
                    let (outcome, peaks) = ageing::run(plan, options);
                    RunResult::Ageing(outcome, peaks)
                }
                Self::Protocols(plan) => RunResult::Protocols(protocols::run(plan, options)),
                Self::Storage(plan) => RunResult::Storage(storage::run(plan, options)),
                Self::Gossip(plan) => RunResult::Gossip(gossip::run(plan, options)),
            }
        })
    }

    /// Checks that this build supports the plan.
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        match self {
            Self::Node(plan) => plan.validate(),
            Self::Cluster(plan) => plan.validate(),
            Self::Partitions(plan) => plan.validate(),
            Self::Ageing(plan) => plan.validate(),
            Self::Mirror(plan) => plan.validate(),
            Self::Protocols(plan) => plan.validate(),
            Self::Storage(plan) => plan.validate(),
            Self::Gossip(plan) => plan.validate(),
            Self::Third(plan) => plan.validate(),
        }
    }

    /// Returns the parts of the plan that may be shrunk.
    pub(crate) fn parts(&self) -> &'static ShrinkableParts {
        match self {
            Self::Node(_) => &NodePlan::PARTS,
            Self::Cluster(_) => &ClusterPlan::PARTS,
            Self::Third(_) => &MassFailurePlan::PARTS,
            Self::Partitions(plan) if plan.tasks.is_some() => &partitions::TASK_PARTS,
            Self::Partitions(_) => &PartitionsPlan::PARTS,
            Self::Ageing(_) => &AgeingPlan::PARTS,
            Self::Mirror(_) => &MirrorPlan::PARTS,
            Self::Protocols(_) => &ProtocolsPlan::PARTS,
            Self::Storage(_) => &StoragePlan::PARTS,
            Self::Gossip(_) => &GossipPlan::PARTS,
        }
    }

    /// Puts the faults of an edited plan in the order in which a run injects them.
    pub(crate) fn sort_faults(&mut self) {
        match self {
            Self::Node(plan) => plan.faults.sort_by_key(|fault| fault.at_ms),
            Self::Cluster(plan) => plan.faults.sort_by_key(|fault| fault.at_ms),
            Self::Partitions(plan) => plan.faults.sort_by_key(|fault| fault.at_ms),
            Self::Third(_)
            | Self::Ageing(_)
            | Self::Mirror(_)
            | Self::Protocols(_)
            | Self::Storage(_)
            | Self::Gossip(_) => {}
        }
    }

    /// Removes faults that come after the fault phase, and victims that are not in the cluster.
    pub(crate) fn prune_faults(&mut self) {
        match self {
            Self::Node(plan) => plan.faults.retain(|fault| fault.at_ms <= plan.chaos_ms),
            Self::Cluster(plan) => plan.faults.retain(|fault| fault.at_ms <= plan.chaos_ms),
            Self::Third(plan) => {
                let nodes = plan.cluster.starts_ms.len();
                plan.struck.retain(|&(number, _)| number < nodes);
            }
            Self::Partitions(plan) => plan.faults.retain(|fault| fault.at_ms <= plan.chaos_ms),
            Self::Gossip(plan) => plan.prune_faults(),
            Self::Ageing(_) | Self::Mirror(_) | Self::Protocols(_) | Self::Storage(_) => {}
        }
    }

    /// Returns the numbers of planned faults and of nodes.
    pub(crate) fn size(&self) -> (usize, usize) {
        match self {
            Self::Node(plan) => (plan.faults.len(), 1),
            Self::Cluster(plan) => (plan.faults.len(), plan.starts_ms.len()),
            Self::Third(plan) => (plan.struck.len(), plan.cluster.starts_ms.len()),
            Self::Mirror(plan) => (plan.faults.len(), 2 * mirror::NODES),
            Self::Protocols(plan) => (plan.restarts.len(), plan.nodes),
            Self::Partitions(plan) => (plan.faults.len(), plan.nodes),
            Self::Ageing(_) | Self::Storage(_) => (0, 1),
            Self::Gossip(plan) => plan.size(),
        }
    }

    /// Returns the seed, which drives all randomness that the plan does not fix.
    pub(crate) fn seed_mut(&mut self) -> &mut u64 {
        match self {
            Self::Node(plan) => &mut plan.seed,
            Self::Cluster(plan) => &mut plan.seed,
            Self::Third(plan) => &mut plan.cluster.seed,
            Self::Partitions(plan) => &mut plan.seed,
            Self::Ageing(plan) => &mut plan.seed,
            Self::Mirror(plan) => &mut plan.seed,
            Self::Protocols(plan) => &mut plan.seed,
            Self::Storage(plan) => &mut plan.seed,
            Self::Gossip(plan) => &mut plan.settings.seed,
        }
    }

    /// Returns the name under which the plan is saved, without an extension. It ends with a hash
    /// of the plan, because one seed has a different plan for each set of flags.
    pub(crate) fn name(&self) -> String {
        let mut hash = Digest::default();
        hash.write(&serde_json::to_vec(self).expect("a plan serializes to JSON"));
        format!("{}-{:08x}", self.world_and_seed(), hash.finish() as u32)
    }

    pub(crate) fn world_and_seed(&self) -> String {
        match self {
            Self::Partitions(plan) => {
                let world = plan.tasks.as_ref().map_or("partitions", |tasks| tasks.world().name());
                format!("{world}-{}", plan.seed)
            }
            Self::Ageing(plan) => format!("ageing-{}", plan.seed),
            Self::Mirror(plan) => format!("mirror-{}", plan.seed),
            Self::Protocols(plan) => format!("protocols-{}", plan.seed),
            Self::Storage(plan) => format!("storage-{}", plan.seed),
            Self::Gossip(plan) => format!("gossip-{}", plan.settings.seed),
            Self::Node(plan) => format!("node-{}", plan.seed),
            Self::Cluster(plan) if plan.http.is_some() => format!("http-{}", plan.seed),
            Self::Cluster(plan) => format!("cluster-{}", plan.seed),
            Self::Third(plan) => {
                let nodes = plan.cluster.starts_ms.len();
                format!("third-{}-{nodes}-{}", plan.scenario.name(), plan.cluster.seed)
            }
        }
    }
}

/// Returns the error of an invalid plan with its path. Serde buffers the content of a tagged enum
/// and loses the path, so this parses the plan again as the type that its tag names.
fn locate_error(text: &str) -> Option<String> {
    fn error_of<Plan: DeserializeOwned>(plan: Value) -> Option<String> {
        let parsed: Result<Plan, _> = serde_path_to_error::deserialize(plan);
        parsed.err().map(|error| error.to_string())
    }
    let mut plan: Value = serde_json::from_str(text).ok()?;
    let world = plan.as_object_mut()?.remove("world")?;
    match world.as_str()? {
        "node" => error_of::<NodePlan>(plan),
        "cluster" => error_of::<ClusterPlan>(plan),
        "third" => error_of::<MassFailurePlan>(plan),
        "partitions" => error_of::<PartitionsPlan>(plan),
        "ageing" => error_of::<AgeingPlan>(plan),
        "mirror" => error_of::<MirrorPlan>(plan),
        "protocols" => error_of::<ProtocolsPlan>(plan),
        "storage" => error_of::<StoragePlan>(plan),
        "gossip" => error_of::<GossipPlan>(plan),
        _ => None,
    }
}

impl RunResult {
    /// Returns the violated invariants, each with its first violation.
    pub(crate) fn violations(&self) -> &BTreeMap<&'static str, String> {
        match self {
            Self::Node(outcome) => &outcome.violations,
            Self::Cluster(outcome)
            | Self::Third(outcome, _)
            | Self::Partitions(outcome)
            | Self::Tasks(outcome, _)
            | Self::Http(outcome, _)
            | Self::Protocols(outcome)
            | Self::Ageing(outcome, _)
            | Self::Mirror(outcome, _) => &outcome.violations,
            Self::Storage(outcome) => &outcome.violations,
            Self::Gossip(outcome) => &outcome.violations,
        }
    }

    /// Returns the number of faults, in a world that draws them during the run.
    pub(crate) fn drawn_faults(&self) -> Option<u64> {
        use MirrorEvent::{LinkCut, SourceFault, TargetFault};
        use StorageEvent::{PowerLoss, ProcessCrash};
        match self {
            Self::Mirror(_, counts) => Some(
                [LinkCut, SourceFault, TargetFault].iter().filter_map(|one| counts.get(one)).sum(),
            ),
            Self::Storage(outcome) => Some(
                [PowerLoss, ProcessCrash].iter().filter_map(|one| outcome.counts.get(one)).sum(),
            ),
            Self::Node(_)
            | Self::Cluster(_)
            | Self::Third(..)
            | Self::Partitions(_)
            | Self::Tasks(..)
            | Self::Http(..)
            | Self::Protocols(_)
            | Self::Ageing(..)
            | Self::Gossip(_) => None,
        }
    }

    /// Returns the number of planned faults that had no target, or exceeded the fault budget.
    pub(crate) fn withheld_faults(&self) -> u64 {
        match self {
            Self::Cluster(outcome) | Self::Partitions(outcome) | Self::Tasks(outcome, _) => {
                outcome.faults_rejected
            }
            Self::Node(_)
            | Self::Third(..)
            | Self::Http(..)
            | Self::Protocols(_)
            | Self::Ageing(..)
            | Self::Mirror(..)
            | Self::Storage(_)
            | Self::Gossip(_) => 0,
        }
    }

    /// Returns the number of client operations before the faults were healed.
    pub(crate) fn operations(&self) -> u64 {
        match self {
            Self::Node(outcome) => outcome.operations,
            Self::Cluster(outcome)
            | Self::Partitions(outcome)
            | Self::Tasks(outcome, _)
            | Self::Http(outcome, _)
            | Self::Protocols(outcome)
            | Self::Ageing(outcome, _)
            | Self::Mirror(outcome, _) => outcome.operations,
            Self::Storage(outcome) => outcome.steps,
            Self::Gossip(_) => 0,
            Self::Third(_, stats) => stats.acknowledged,
        }
    }

    /// Returns the reason why the run proves nothing, if it is vacuous.
    pub(crate) fn vacuous(&self) -> Option<&str> {
        match self {
            Self::Node(outcome) => outcome.vacuous.as_deref(),
            // The sweeps of these worlds check their events over many runs.
            Self::Partitions(_)
            | Self::Tasks(..)
            | Self::Http(..)
            | Self::Protocols(_)
            | Self::Ageing(..)
            | Self::Mirror(..)
            | Self::Storage(_)
            | Self::Gossip(_) => None,
            Self::Cluster(outcome) => {
                outcome.is_vacuous().then_some("too few messages were read back")
            }
            Self::Third(_, stats) => {
                stats.is_vacuous().then_some("too few messages were acknowledged")
            }
        }
    }

    /// Returns the protocol phases that the faults coincided with.
    pub(crate) fn coverage(&self) -> &CoverageCounts {
        static NONE: LazyLock<CoverageCounts> = LazyLock::new(CoverageCounts::default);
        match self {
            Self::Node(outcome) => &outcome.reached,
            Self::Cluster(outcome)
            | Self::Third(outcome, _)
            | Self::Partitions(outcome)
            | Self::Tasks(outcome, _)
            | Self::Http(outcome, _)
            | Self::Protocols(outcome)
            | Self::Ageing(outcome, _)
            | Self::Mirror(outcome, _) => &outcome.reached,
            Self::Storage(_) | Self::Gossip(_) => &NONE,
        }
    }

    /// Returns the chain hash over all events, and the number of events.
    pub(crate) fn chain(&self) -> (u64, u64) {
        match self {
            Self::Node(outcome) => (outcome.chain, outcome.events),
            Self::Cluster(outcome)
            | Self::Third(outcome, _)
            | Self::Partitions(outcome)
            | Self::Tasks(outcome, _)
            | Self::Http(outcome, _)
            | Self::Protocols(outcome)
            | Self::Ageing(outcome, _)
            | Self::Mirror(outcome, _) => (outcome.chain, outcome.events),
            Self::Storage(outcome) => outcome.chain,
            Self::Gossip(outcome) => (outcome.chain, outcome.steps),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_of_every_world_are_valid_and_round_trip_through_json() {
        use WorldKind::{Ageing, Cluster, Gossip, Mirror, Node, Partitions, Storage, Third};
        let kinds = [
            Node,
            Cluster,
            WorldKind::Http,
            WorldKind::Protocols,
            Third(Scenario::default()),
            Partitions,
            Ageing,
            Mirror,
            Storage,
            Gossip,
        ];
        for kind in kinds.into_iter().chain(TaskWorld::ALL.map(WorldKind::Tasks)) {
            for case in (0..6).map(|seed| SeedSpec::new(seed, kind).case()) {
                case.validate().expect("the plan is valid");
                let text = serde_json::to_string(&case).expect("a plan serializes");
                assert_eq!(serde_json::from_str::<TestCase>(&text).ok(), Some(case));
            }
        }
    }

    #[test]
    fn plans_of_one_seed_with_different_flags_have_different_names() {
        let full = SeedSpec::new(17, WorldKind::Cluster);
        let [one, other] = [full, SeedSpec { short: true, ..full }].map(|spec| spec.case().name());
        assert!(one.starts_with("cluster-17-") && other.starts_with("cluster-17-"));
        assert_ne!(one, other);
    }
}
