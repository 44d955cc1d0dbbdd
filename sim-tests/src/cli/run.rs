//! `run`: runs a range of seeds in the single-node, cluster or mass-failure world.

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::failures::report;
use super::sums::Sums;
use super::sweep::Sweep;
use super::which::{Bug, check_scenario};
use super::{exit, span};
use crate::search::case::{Kind, Origin};
use crate::search::condition;
use crate::trace::Watch;
use crate::worlds::cluster::Scenario;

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
pub(super) enum World {
    /// A single node with all kinds of clients
    Node,
    /// A cluster with clients that change its metadata, publish and subscribe
    Cluster,
    /// A single node, then a cluster
    Both,
    /// A cluster that loses a third of its nodes
    Third,
}

impl World {
    /// Returns the selected worlds.
    pub(super) fn kinds(self, scenario: Scenario) -> Vec<Kind> {
        match self {
            Self::Node => vec![Kind::Node],
            Self::Cluster => vec![Kind::Cluster],
            Self::Both => vec![Kind::Node, Kind::Cluster],
            Self::Third => vec![Kind::Third(scenario)],
        }
    }
}

/// Maximum initial cluster size.
const NODES_MAX: u16 = 60;

/// A range of initial cluster sizes. Consecutive seeds cycle through it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Nodes {
    least: u16,
    most: u16,
}

impl Nodes {
    fn of(self, seed: u64) -> u16 {
        let numbers = u64::from(self.most - self.least) + 1;
        self.least + (seed % numbers) as u16
    }
}

/// Parses `5` or `3-9`.
pub(super) fn nodes(text: &str) -> Result<Nodes, String> {
    let (least, most) = text.split_once('-').unwrap_or((text, text));
    match (least.parse(), most.parse()) {
        (Ok(least), Ok(most)) if 0 < least && least <= most && most <= NODES_MAX => {
            Ok(Nodes { least, most })
        }
        _ => Err(format!("expected a number from 1 to {NODES_MAX}, or a range such as 3-9")),
    }
}

#[derive(Args)]
pub(super) struct Run {
    #[command(flatten)]
    sweep: Sweep,
    /// Fault profile
    #[arg(long, value_enum, default_value = "swarm")]
    profile: Profile,
    /// World in which each seed runs
    #[arg(long, value_enum, default_value = "both")]
    world: World,
    /// Mass-failure scenario; with --world third [default: at-random]
    #[arg(long, value_enum)]
    scenario: Option<Scenario>,
    /// Initial cluster size: a number such as 5, or a range such as 3-9 to cycle through [default:
    /// chosen by the seed, or 9 with --world third]
    #[arg(long, value_parser = nodes)]
    nodes: Option<Nodes>,
    /// Duration of the fault phase, at most 40s; with --world cluster [default: 40s]
    #[arg(long, value_parser = span)]
    chaos: Option<Duration>,
    /// Use short plans: 10s of dense faults, and three to five nodes in a cluster
    #[arg(long)]
    short: bool,
    /// Run only seeds whose plans meet these conditions, such as object-store or clock-jump
    #[arg(long, value_name = "CONDITION", value_delimiter = ',', value_parser = condition::named)]
    with: Vec<String>,
    #[command(flatten)]
    bug: Bug,
    /// Whether to print the coverage matrix, and require it to be complete.
    #[arg(skip)]
    is_measured: bool,
}

impl Run {
    /// Returns the arguments for `coverage`: default plans, with full coverage required.
    pub(super) fn measured(sweep: Sweep, world: World, nodes: Option<Nodes>, bug: Bug) -> Self {
        let (profile, scenario) = (Profile::Swarm, None);
        let (with, chaos, short) = (Vec::new(), None, false);
        Self { sweep, profile, world, scenario, nodes, chaos, short, with, bug, is_measured: true }
    }

    pub(super) fn run(self) -> u8 {
        self.try_run().unwrap_or_else(|code| code)
    }

    fn try_run(&self) -> Result<u8, u8> {
        let plant = self.bug.plant();
        self.check().map_err(|why| {
            eprintln!("{why}");
            exit::USAGE
        })?;
        let mut sums = Sums::new();
        let live = |seed| {
            let run = |origin: Origin| {
                let case = origin.case();
                self.with.iter().all(|name| case.has(name)).then(|| {
                    let ran = case.run(Watch::none(), plant);
                    (origin, case, ran)
                })
            };
            self.origins(seed).into_iter().filter_map(run).collect::<Vec<_>>()
        };
        self.sweep.run(live, |_, all| {
            for (origin, case, ran) in all {
                report(Some(&origin.to_string()), &self.bug, &case, &ran);
                sums.add(&ran);
            }
        });
        let code = sums.conclude();
        // The lowest nonzero code is the most severe.
        Ok([code, sums.measure(self.is_measured)]
            .into_iter()
            .filter(|code| *code != 0)
            .min()
            .unwrap_or(0))
    }

    /// Checks that the arguments can be combined.
    fn check(&self) -> Result<(), String> {
        check_scenario(self.scenario, self.world == World::Third)?;
        self.origins(self.sweep.from).into_iter().try_for_each(|origin| origin.checked().map(drop))
    }

    /// Returns a seed's specification in each selected world.
    fn origins(&self, seed: u64) -> Vec<Origin> {
        let kinds = self.world.kinds(self.scenario.unwrap_or_default());
        let nodes = self.nodes.map(|nodes| nodes.of(seed));
        let (calm, chaos) = (self.profile == Profile::Calm, self.chaos);
        // With `--world both`, `--nodes` applies only to the cluster.
        let nodes = |kind| nodes.filter(|_| kind != Kind::Node || self.world == World::Node);
        let origin =
            |kind| Origin { seed, kind, calm, nodes: nodes(kind), chaos, short: self.short };
        kinds.into_iter().map(origin).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_have_one_number_of_nodes_after_the_other() {
        let of = |text| nodes(text).map(|nodes| [0, 1, 6, 7].map(|seed| nodes.of(seed)));
        assert_eq!(of("5"), Ok([5; 4]));
        assert_eq!(of("3-9"), Ok([3, 4, 9, 3]));
        for wrong in ["", "0", "9-3", "3-61", "3-", "three"] {
            assert!(of(wrong).is_err(), "{wrong}");
        }
    }
}
