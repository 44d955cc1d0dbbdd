//! A test case: the plan of a run in any world. It is expanded from a seed, saved when it fails,
//! replayed and shrunk.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::coverage::CoverageCounts;
use crate::plan::{NodePlan, SegmentsPlan, ShrinkableParts};
use crate::trace::RunOptions;
use crate::until::StopCondition;
use crate::worlds::cluster::{
    ADAPTIVE, ClusterPlan, FeatureSet, MassFailurePlan, MassFailureStats, SEGMENTS, Scenario,
};
use crate::worlds::{cluster, on_new_thread, single_node};

/// The world in which a seed runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorldKind {
    /// A single node with all kinds of clients.
    Node,
    /// A cluster with clients that change its metadata, publish and subscribe.
    Cluster,
    /// A cluster that loses a third of its nodes.
    Third(Scenario),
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
    pub(crate) fn validated(self) -> Result<Self, String> {
        for feature in self.features.unwrap_or_default().iter() {
            match (self.kind, feature.name) {
                (WorldKind::Cluster, _) | (WorldKind::Node, ADAPTIVE | SEGMENTS) => {}
                (_, name @ (ADAPTIVE | SEGMENTS)) => {
                    return Err(format!("--{name} requires --world node or cluster"));
                }
                (_, name) => return Err(format!("--{name} requires --world cluster")),
            }
        }
        match (self.kind, self.nodes) {
            (WorldKind::Third(_), Some(nodes)) if nodes < 3 => {
                Err(format!("--world third needs at least 3 nodes, but --nodes is {nodes}"))
            }
            (WorldKind::Third(_), _) if self.short => {
                Err("--short requires --world node or cluster".to_owned())
            }
            _ if self.short && self.chaos.is_some() => {
                Err("--chaos cannot be combined with --short".to_owned())
            }
            (WorldKind::Third(_) | WorldKind::Node, _) if self.chaos.is_some() => {
                Err("--chaos requires --world cluster".to_owned())
            }
            (WorldKind::Cluster, _) if self.chaos.is_some_and(|duration| duration > CHAOS_MAX) => {
                Err(format!("--chaos must be at most {CHAOS_MAX:?}"))
            }
            (WorldKind::Third(_), _) if self.calm => {
                Err("--world third cannot be combined with --profile calm".to_owned())
            }
            (WorldKind::Node, Some(_)) => {
                Err("--nodes requires --world cluster or third".to_owned())
            }
            (WorldKind::Third(_) | WorldKind::Cluster | WorldKind::Node, _) => Ok(self),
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
                TestCase::Node(plan)
            }
            WorldKind::Cluster => {
                let of_seed = if short { ClusterPlan::short_of_seed } else { ClusterPlan::of_seed };
                let features = features.unwrap_or_else(|| FeatureSet::of_seed(seed));
                let plan = of_seed(seed, nodes.map(u32::from), calm).with_features(features);
                TestCase::Cluster(match chaos {
                    Some(duration) => plan.healed_after(duration),
                    None => plan,
                })
            }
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
}

/// The result of running a `TestCase`.
pub(crate) enum RunResult {
    Node(single_node::Outcome),
    Cluster(cluster::Outcome),
    Third(cluster::Outcome, MassFailureStats),
}

impl TestCase {
    /// Runs the case on a new thread, after calling `plant` on that thread.
    pub(crate) fn run(&self, options: RunOptions, plant: impl Fn() + Sync) -> RunResult {
        on_new_thread(|| {
            plant();
            match self {
                Self::Node(plan) => RunResult::Node(single_node::run(plan, options)),
                Self::Cluster(plan) => RunResult::Cluster(cluster::run(plan, options)),
                Self::Third(plan) => {
                    let (outcome, stats) = cluster::run_mass_failure(plan, options);
                    RunResult::Third(outcome, stats)
                }
            }
        })
    }

    /// Whether a run violates `invariant`. The run stops at the first such violation.
    pub(crate) fn violates(&self, invariant: &'static str, plant: impl Fn() + Sync) -> bool {
        let until = StopCondition { time: None, violated: Some(invariant) };
        self.run(RunOptions { until, ..RunOptions::quiet() }, plant)
            .violations()
            .contains_key(invariant)
    }

    /// Checks that this build supports the plan.
    pub(crate) fn validate(&self) -> Result<(), String> {
        match self {
            Self::Node(plan) => plan.validate(),
            Self::Cluster(plan) => plan.validate(),
            Self::Third(plan) => plan.validate(),
        }
    }

    /// Returns the parts of the plan that may be shrunk.
    pub(crate) fn parts(&self) -> &'static ShrinkableParts {
        match self {
            Self::Node(_) => &NodePlan::PARTS,
            Self::Cluster(_) => &ClusterPlan::PARTS,
            Self::Third(_) => &MassFailurePlan::PARTS,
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
        }
    }

    /// Returns the numbers of faults and of nodes.
    pub(crate) fn size(&self) -> (usize, usize) {
        match self {
            Self::Node(plan) => (plan.faults.len(), 1),
            Self::Cluster(plan) => (plan.faults.len(), plan.starts_ms.len()),
            Self::Third(plan) => (plan.struck.len(), plan.cluster.starts_ms.len()),
        }
    }

    /// Returns the seed, which drives all randomness that the plan does not fix.
    pub(crate) fn seed_mut(&mut self) -> &mut u64 {
        match self {
            Self::Node(plan) => &mut plan.seed,
            Self::Cluster(plan) => &mut plan.seed,
            Self::Third(plan) => &mut plan.cluster.seed,
        }
    }

    /// Returns the name under which the plan is saved, without an extension.
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Node(plan) => format!("node-{}", plan.seed),
            Self::Cluster(plan) => format!("cluster-{}", plan.seed),
            Self::Third(plan) => {
                let nodes = plan.cluster.starts_ms.len();
                format!("third-{}-{nodes}-{}", plan.scenario.name(), plan.cluster.seed)
            }
        }
    }
}

impl RunResult {
    /// Returns the violated invariants, each with its first violation.
    pub(crate) fn violations(&self) -> &BTreeMap<&'static str, String> {
        match self {
            Self::Node(outcome) => &outcome.violations,
            Self::Cluster(outcome) | Self::Third(outcome, _) => &outcome.violations,
        }
    }

    /// Returns the number of client operations before the faults were healed.
    pub(crate) fn operations(&self) -> u64 {
        match self {
            Self::Node(outcome) => outcome.operations,
            Self::Cluster(outcome) => outcome.operations,
            Self::Third(_, stats) => stats.acknowledged,
        }
    }

    /// Returns the reason why the run proves nothing, if it is vacuous.
    pub(crate) fn vacuous(&self) -> Option<&str> {
        match self {
            Self::Node(outcome) => outcome.vacuous.as_deref(),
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
        match self {
            Self::Node(outcome) => &outcome.reached,
            Self::Cluster(outcome) | Self::Third(outcome, _) => &outcome.reached,
        }
    }

    /// Returns the chain hash over all events, and the number of events.
    pub(crate) fn chain(&self) -> (u64, u64) {
        match self {
            Self::Node(outcome) => (outcome.chain, outcome.events),
            Self::Cluster(outcome) | Self::Third(outcome, _) => (outcome.chain, outcome.events),
        }
    }
}
