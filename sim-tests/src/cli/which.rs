//! Arguments that select one run: a seed with its options or a plan file, and a bug to plant.

use std::fmt;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::run::Profile;
use super::{exit, span};
use crate::search::case::{Case, Kind, Origin};
use crate::worlds::cluster::Scenario;

/// The world in which a seed runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum World {
    /// A single node with all kinds of clients
    Node,
    /// A cluster with clients that change its metadata, publish and subscribe
    Cluster,
    /// A cluster that loses a third of its nodes
    Third,
}

/// Options for expanding a seed to a plan.
#[derive(Args)]
pub(super) struct Expansion {
    /// World in which the seed runs
    #[arg(long, value_enum, default_value = "node")]
    world: World,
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
    #[arg(long, value_parser = span)]
    chaos: Option<Duration>,
    /// Use short plans: 10s of dense faults, and three to five nodes in a cluster
    #[arg(long)]
    short: bool,
}

impl Expansion {
    /// Returns the plan of a seed or file. If there is no valid plan, prints the error and returns
    /// the exit code.
    pub(super) fn case(&self, what: &str) -> Result<Case, u8> {
        self.find(what).map_err(|why| {
            eprintln!("{why}");
            exit::USAGE
        })
    }

    fn find(&self, what: &str) -> Result<Case, String> {
        check_scenario(self.scenario, self.world == World::Third)?;
        let case = match what.parse() {
            Ok(seed) => self.origin(seed).checked()?.case(),
            Err(_) => super::failures::kept(what)?,
        };
        case.is_run().map(|()| case)
    }

    fn origin(&self, seed: u64) -> Origin {
        let kind = match self.world {
            World::Node => Kind::Node,
            World::Cluster => Kind::Cluster,
            World::Third => Kind::Third(self.scenario.unwrap_or_default()),
        };
        let calm = self.profile == Profile::Calm;
        Origin { seed, kind, calm, nodes: self.nodes, chaos: self.chaos, short: self.short }
    }
}

/// Rejects `--scenario` outside the mass-failure world.
pub(super) fn check_scenario(scenario: Option<Scenario>, is_third: bool) -> Result<(), String> {
    if scenario.is_some() && !is_third {
        return Err("--scenario requires --world third".to_owned());
    }
    Ok(())
}

/// Arguments that select one run.
#[derive(Args)]
pub(super) struct Which {
    /// Seed or plan file
    what: String,
    #[command(flatten)]
    expansion: Expansion,
    #[command(flatten)]
    pub(super) bug: Bug,
}

impl Which {
    /// Returns the plan. If there is no valid plan, prints the error and returns the exit code.
    pub(super) fn case(&self) -> Result<Case, u8> {
        self.expansion.case(&self.what)
    }

    /// Reports whether seeds expand to short plans.
    pub(super) fn is_short(&self) -> bool {
        self.expansion.short
    }
}

impl fmt::Display for Which {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.what.parse() {
            Ok(seed) => self.expansion.origin(seed).fmt(f)?,
            Err(_) => f.write_str(&self.what)?,
        }
        f.write_str(&self.bug.argument())
    }
}

/// The `--bug` option.
#[derive(Args, Clone)]
pub(super) struct Bug {
    /// Plant this bug (listed in docs/invariants.md)
    #[cfg(zoo)]
    #[arg(long, value_parser = crate::search::zoo::named)]
    bug: Option<&'static crate::search::zoo::Planted>,
}

impl Bug {
    /// Returns a function that plants the bug, if any, on the calling thread.
    pub(super) fn plant(&self) -> impl Fn() + Sync + Copy + use<> {
        #[cfg(zoo)]
        let planted = self.bug.map(|planted| planted.bug);
        move || {
            #[cfg(zoo)]
            sprawl_core::zoo::plant(planted);
        }
    }

    /// Returns the invariant that the bug violates.
    pub(super) fn invariant(&self) -> Option<&'static str> {
        #[cfg(zoo)]
        return self.bug.map(|planted| planted.invariant);
        #[cfg(not(zoo))]
        None
    }

    /// Returns the cargo command for a build of the simulator that contains the bug.
    pub(super) fn tool(&self) -> &'static str {
        if self.argument().is_empty() { "cargo sim" } else { "cargo sim-zoo" }
    }

    /// Returns the `--bug` argument with a leading space, or an empty string.
    pub(super) fn argument(&self) -> String {
        #[cfg(zoo)]
        return self.bug.map(|bug| format!(" --bug {}", bug.id())).unwrap_or_default();
        #[cfg(not(zoo))]
        String::new()
    }
}
