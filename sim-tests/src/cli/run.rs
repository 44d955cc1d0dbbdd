//! `run`: runs a range of seeds in one world, or in the single-node and cluster worlds.

use std::time::Duration;

use anyhow::anyhow;
use clap::{Args, ValueEnum};

use super::failures::report;
use super::features::FeatureArgs;
use super::select::{BugArg, check_scenario};
use super::summary::Summary;
use super::sweep::Sweep;
use super::watchdog::run_watched;
use super::{exit, parse_duration};
use crate::search::case::{SeedSpec, WorldKind};
use crate::search::condition;
use crate::trace::RunOptions;
use crate::worlds::cluster::Scenario;
use crate::worlds::cluster::partitions::TaskWorld;

/// The fault profile of generated plans.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Profile {
    /// No faults
    Calm,
    /// Each seed enables a random subset of the fault classes
    Swarm,
}

/// The worlds in which each seed runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum WorldSelection {
    /// A single node with all kinds of clients
    Node,
    /// A cluster with clients that change its metadata, publish and subscribe
    Cluster,
    /// A single node, then a cluster
    Both,
    /// Drawn HTTP requests to healthy nodes, compared with a model of the manual
    Http,
    /// Drawn Kafka requests and MQTT packets to healthy nodes, compared with models
    Protocols,
    /// A cluster that loses a third of its nodes
    Third,
    /// Replicated partitions with their controller, repair and tiering, without drivers; very fast
    Partitions,
    /// The coordinators of groups and transactions, without drivers; very fast
    Coordinator,
    /// MQTT sessions, without drivers; very fast
    Sessions,
    /// A SQL job, without drivers; very fast
    Job,
    /// A year of one node, or three weeks with --short; checks what it costs
    Ageing,
}

impl WorldSelection {
    /// Returns the selected worlds.
    pub(super) fn kinds(self, scenario: Scenario) -> Vec<WorldKind> {
        match self {
            Self::Node => vec![WorldKind::Node],
            Self::Cluster => vec![WorldKind::Cluster],
            Self::Http => vec![WorldKind::Http],
            Self::Protocols => vec![WorldKind::Protocols],
            Self::Both => vec![WorldKind::Node, WorldKind::Cluster],
            Self::Ageing => vec![WorldKind::Ageing],
            Self::Partitions => vec![WorldKind::Partitions],
            Self::Coordinator => vec![WorldKind::Tasks(TaskWorld::Coordinator)],
            Self::Sessions => vec![WorldKind::Tasks(TaskWorld::Sessions)],
            Self::Job => vec![WorldKind::Tasks(TaskWorld::Job)],
            Self::Third => vec![WorldKind::Third(scenario)],
        }
    }
}

/// Maximum initial cluster size.
const NODES_MAX: u16 = 60;

/// A range of initial cluster sizes. Consecutive seeds cycle through it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeRange {
    min: u16,
    max: u16,
}

impl NodeRange {
    fn for_seed(self, seed: u64) -> u16 {
        let numbers = u64::from(self.max - self.min) + 1;
        self.min + (seed % numbers) as u16
    }
}

/// Parses `5` or `3-9`.
pub(super) fn nodes(text: &str) -> anyhow::Result<NodeRange> {
    let (min, max) = text.split_once('-').unwrap_or((text, text));
    match (min.parse(), max.parse()) {
        (Ok(min), Ok(max)) if 0 < min && min <= max && max <= NODES_MAX => {
            Ok(NodeRange { min, max })
        }
        _ => Err(anyhow!("expected a number from 1 to {NODES_MAX}, or a range such as 3-9")),
    }
}

#[derive(Args)]
pub(super) struct RunArgs {
    #[command(flatten)]
    sweep: Sweep,
    /// Fault profile
    #[arg(long, value_enum, default_value = "swarm")]
    profile: Profile,
    /// World in which each seed runs
    #[arg(long, value_enum, default_value = "both")]
    world: WorldSelection,
    /// Mass-failure scenario; with --world third [default: at-random]
    #[arg(long, value_enum)]
    scenario: Option<Scenario>,
    /// Initial cluster size: a number such as 5, or a range such as 3-9 to cycle through [default:
    /// chosen by the seed, or 9 with --world third]
    #[arg(long, value_parser = nodes)]
    nodes: Option<NodeRange>,
    /// Duration of the fault phase, at most 40s; with --world cluster [default: 40s]
    #[arg(long, value_parser = parse_duration)]
    chaos: Option<Duration>,
    /// Use short plans: 10s of dense faults, and three to five nodes in a cluster
    #[arg(long)]
    short: bool,
    #[command(flatten)]
    features: FeatureArgs,
    /// Run only seeds whose plans meet these conditions, such as object-store or clock-jump
    #[arg(long, value_name = "CONDITION", value_delimiter = ',', value_parser = condition::parse)]
    with: Vec<String>,
    #[command(flatten)]
    bug: BugArg,
    /// Whether to print the coverage matrix, and require it to be complete.
    #[arg(skip)]
    is_measured: bool,
}

impl RunArgs {
    /// Returns the arguments for `coverage`: default plans, with full coverage required.
    pub(super) fn for_coverage(
        sweep: Sweep,
        world: WorldSelection,
        nodes: Option<NodeRange>,
        bug: BugArg,
    ) -> Self {
        Self {
            sweep,
            profile: Profile::Swarm,
            world,
            scenario: None,
            nodes,
            chaos: None,
            short: false,
            features: FeatureArgs::default(),
            with: Vec::new(),
            bug,
            is_measured: true,
        }
    }

    pub(super) fn run(self) -> u8 {
        self.try_run().unwrap_or_else(|code| code)
    }

    fn try_run(&self) -> Result<u8, u8> {
        self.check().map_err(|error| {
            eprintln!("{error}");
            exit::USAGE
        })?;
        let mut summary = Summary::new();
        let mut has_violations = false;
        let run_seed = |seed| {
            let run = |spec: SeedSpec| {
                let case = spec.case();
                self.with.iter().all(|name| case.has(name)).then(|| {
                    let result = run_watched(&case, RunOptions::quiet(), &self.bug);
                    (spec, case, result)
                })
            };
            self.seed_specs(seed).into_iter().filter_map(run).collect::<Vec<_>>()
        };
        self.sweep.run(run_seed, |_, all| {
            for (spec, case, result) in all {
                report(Some(&spec.to_string()), &self.bug, &case, &result);
                summary.add(&result);
                has_violations |= !result.violations().is_empty();
            }
        });
        if self.features.0.is_none() && self.with.is_empty() && self.nodes.is_none() {
            summary.require_marks();
        }
        let code = summary.report();
        let coverage_code = summary.report_coverage(self.is_measured);
        if !has_violations {
            self.bug.print_where_caught();
        }
        // The lowest nonzero code is the most severe.
        Ok([code, coverage_code].into_iter().filter(|code| *code != 0).min().unwrap_or(0))
    }

    /// Checks that the arguments can be combined.
    fn check(&self) -> anyhow::Result<()> {
        check_scenario(self.scenario, self.world == WorldSelection::Third)?;
        self.seed_specs(self.sweep.from).into_iter().try_for_each(|spec| spec.validated().map(drop))
    }

    /// Returns a seed's specification in each selected world.
    fn seed_specs(&self, seed: u64) -> Vec<SeedSpec> {
        let kinds = self.world.kinds(self.scenario.unwrap_or_default());
        let nodes = self.nodes.map(|nodes| nodes.for_seed(seed));
        let calm = self.profile == Profile::Calm;
        let chaos = self.chaos;
        // With `--world both`, `--nodes` applies only to the cluster.
        let nodes = |kind| {
            let applies = kind != WorldKind::Node || self.world == WorldSelection::Node;
            if applies { nodes } else { None }
        };
        let spec = |kind| SeedSpec {
            seed,
            kind,
            calm,
            nodes: nodes(kind),
            chaos,
            short: self.short,
            features: self.features.0,
        };
        kinds.into_iter().map(spec).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_seeds_cycle_through_cluster_sizes() {
        let of = |text| nodes(text).map(|nodes| [0, 1, 6, 7].map(|seed| nodes.for_seed(seed)));
        assert_eq!(of("5").ok(), Some([5; 4]));
        assert_eq!(of("3-9").ok(), Some([3, 4, 9, 3]));
        for invalid in ["", "0", "9-3", "3-61", "3-", "three"] {
            assert!(of(invalid).is_err(), "{invalid}");
        }
    }
}
