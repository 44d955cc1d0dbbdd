//! Arguments that select one run: a seed with its options or a plan file, and a bug to plant.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::bail;
use clap::{Args, ValueEnum};

use super::features::FeatureArgs;
use super::run::Profile;
use super::{exit, parse_duration};
use crate::search::case::{SeedSpec, TestCase, WorldKind};
use crate::worlds::cluster::Scenario;
use crate::worlds::cluster::partitions::TaskWorld;

/// The world in which a seed runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum WorldArg {
    /// A single node with all kinds of clients
    Node,
    /// A cluster with clients that change its metadata, publish and subscribe
    Cluster,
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
    /// Two clusters and a mirror between them, as in `mirror`
    Mirror,
    /// The segment store alone, as in `storage`
    Storage,
    /// The gossip protocol alone, as in `gossip --short`
    Gossip,
}

/// Options for expanding a seed to a plan.
#[derive(Args)]
pub(super) struct SeedOptions {
    /// World in which the seed runs
    #[arg(long, value_enum, default_value = "node")]
    world: WorldArg,
    /// Fault profile
    #[arg(long, value_enum, default_value = "swarm")]
    profile: Profile,
    /// Mass-failure scenario; with --world third [default: at-random]
    #[arg(long, value_enum)]
    scenario: Option<Scenario>,
    /// Initial cluster size [default: chosen by the seed]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=60))]
    nodes: Option<u16>,
    /// Duration of a cluster's fault phase, at most 40s [default: 40s]
    #[arg(long, value_parser = parse_duration)]
    chaos: Option<Duration>,
    /// Use short plans: 10s of dense faults, and three to five nodes in a cluster
    #[arg(long)]
    short: bool,
    #[command(flatten)]
    features: FeatureArgs,
}

impl SeedOptions {
    /// Returns the plan of a seed or file. If there is no valid plan, prints the error and returns
    /// the exit code.
    pub(super) fn case(&self, source: &str) -> Result<TestCase, u8> {
        self.find(source).map_err(|error| {
            eprintln!("{error}");
            exit::USAGE
        })
    }

    fn find(&self, source: &str) -> anyhow::Result<TestCase> {
        check_scenario(self.scenario, self.world == WorldArg::Third)?;
        let case = match source.parse() {
            Ok(seed) => self.seed_spec(seed).validated()?.case(),
            Err(_) => {
                let is_sized = self.nodes.is_some() || self.chaos.is_some() || self.short;
                if is_sized || self.features.0.is_some() || self.profile != Profile::Swarm {
                    eprintln!("warning: the options of a seed do not change the plan '{source}'");
                }
                super::failures::load_plan(source)?
            }
        };
        case.validate().map(|()| case)
    }

    fn seed_spec(&self, seed: u64) -> SeedSpec {
        let kind = match self.world {
            WorldArg::Node => WorldKind::Node,
            WorldArg::Cluster => WorldKind::Cluster,
            WorldArg::Http => WorldKind::Http,
            WorldArg::Protocols => WorldKind::Protocols,
            WorldArg::Partitions => WorldKind::Partitions,
            WorldArg::Coordinator => WorldKind::Tasks(TaskWorld::Coordinator),
            WorldArg::Sessions => WorldKind::Tasks(TaskWorld::Sessions),
            WorldArg::Job => WorldKind::Tasks(TaskWorld::Job),
            WorldArg::Ageing => WorldKind::Ageing,
            WorldArg::Mirror => WorldKind::Mirror,
            WorldArg::Storage => WorldKind::Storage,
            WorldArg::Gossip => WorldKind::Gossip,
            WorldArg::Third => WorldKind::Third(self.scenario.unwrap_or_default()),
        };
        let calm = self.profile == Profile::Calm;
        let Self { nodes, chaos, short, features: FeatureArgs(features), .. } = *self;
        SeedSpec { seed, kind, calm, nodes, chaos, short, features }
    }
}

/// Rejects `--scenario` outside the mass-failure world.
pub(super) fn check_scenario(scenario: Option<Scenario>, is_third: bool) -> anyhow::Result<()> {
    if scenario.is_some() && !is_third {
        bail!("--scenario requires --world third");
    }
    Ok(())
}

/// Arguments that select one run.
#[derive(Args)]
pub(super) struct RunSelector {
    /// Seed or plan file
    what: String,
    #[command(flatten)]
    expansion: SeedOptions,
    #[command(flatten)]
    pub(super) bug: BugArg,
}

impl RunSelector {
    /// Returns the plan. If there is no valid plan, prints the error and returns the exit code.
    pub(super) fn case(&self) -> Result<TestCase, u8> {
        self.expansion.case(&self.what)
    }

    /// Reports whether the plan comes from this file.
    pub(super) fn is_read_from(&self, file: &Path) -> bool {
        let source = Path::new(&self.what).canonicalize();
        source.is_ok_and(|source| file.canonicalize().is_ok_and(|file| file == source))
    }

    /// Reports whether seeds expand to short plans.
    pub(super) fn is_short(&self) -> bool {
        self.expansion.short
    }
}

impl fmt::Display for RunSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.what.parse() {
            Ok(seed) => self.expansion.seed_spec(seed).fmt(f)?,
            Err(_) => write!(f, "'{}'", self.what.replace('\'', r"'\''"))?,
        }
        f.write_str(&self.bug.argument())
    }
}

/// The `--bug` option.
#[derive(Args, Clone)]
pub(super) struct BugArg {
    /// Plant this bug (listed in docs/internals/invariants.md)
    #[cfg(zoo)]
    #[arg(long, value_parser = crate::search::zoo::find_bug)]
    bug: Option<&'static crate::search::zoo::PlantedBug>,
}

impl BugArg {
    /// Selects the bug with this name, or no bug.
    #[cfg(zoo)]
    pub(super) fn named(name: Option<&str>) -> Self {
        let bug = name.map(crate::search::zoo::find_bug).transpose();
        Self { bug: bug.expect("the name is that of a planted bug") }
    }

    /// Returns a function that plants the bug, if any, on the calling thread.
    pub(super) fn plant(&self) -> impl Fn() + Sync + Copy + use<> {
        #[cfg(zoo)]
        let planted = self.bug.map(|planted| planted.name);
        move || {
            #[cfg(zoo)]
            sprawl_core::zoo::plant_named(planted);
        }
    }

    /// Returns the invariant that the planted bug is expected to violate, if a bug is selected.
    pub(super) fn invariant(&self) -> Option<&'static str> {
        #[cfg(zoo)]
        return self.bug.map(|planted| planted.invariant);
        #[cfg(not(zoo))]
        None
    }

    /// After runs without a violation, prints where the planted bug, if any, would be caught.
    pub(super) fn print_where_caught(&self) {
        #[cfg(zoo)]
        if let Some(planted) = self.bug {
            println!("no violation found: {}", planted.where_caught());
        }
    }

    /// Returns the command for a build of the simulator that contains the bug.
    pub(super) fn tool(&self) -> &'static str {
        if self.argument().is_empty() { super::checkout::command() } else { "cargo sim-zoo" }
    }

    /// Returns the `--bug` argument with a leading space, or an empty string.
    pub(super) fn argument(&self) -> String {
        #[cfg(zoo)]
        return self.bug.map(|bug| format!(" --bug {}", bug.name)).unwrap_or_default();
        #[cfg(not(zoo))]
        String::new()
    }
}
