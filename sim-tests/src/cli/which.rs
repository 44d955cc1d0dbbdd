//! Which run a command is about: a seed and what it is expanded to, or a plan from a file; and
//! which bug is planted in it.

use std::fmt;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::run::Profile;
use super::{exit, span};
use crate::search::case::{Case, Kind, Origin};
use crate::worlds::cluster::Scenario;

/// What a seed is expanded to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum World {
    /// One node, and clients of all kinds
    Node,
    /// A cluster, and who changes its metadata
    Cluster,
    /// A cluster that loses a third of its nodes
    Third,
}

/// What a seed stands for.
#[derive(Args)]
pub(super) struct Expansion {
    /// What a seed is expanded to
    #[arg(long, value_enum, default_value = "node")]
    world: World,
    /// Which faults a seed is given
    #[arg(long, value_enum, default_value = "swarm")]
    profile: Profile,
    /// Which third dies, and how; with --world third [default: at-random]
    #[arg(long, value_enum)]
    scenario: Option<Scenario>,
    /// How many nodes a seed's cluster has at first
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=60))]
    nodes: Option<u16>,
    /// For how long faults befall a cluster, 40s at most [default: 40s]
    #[arg(long, value_parser = span)]
    chaos: Option<Duration>,
    /// Use short plans: 10s of dense faults, and three to five nodes in a cluster
    #[arg(long)]
    short: bool,
}

impl Expansion {
    /// The plan of a seed, or that in a file; the exit code where there is none that this build
    /// runs, and that was said.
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

/// Refuses a scenario where no third dies.
pub(super) fn check_scenario(scenario: Option<Scenario>, is_third: bool) -> Result<(), String> {
    if scenario.is_some() && !is_third {
        return Err("--scenario is for --world third".to_owned());
    }
    Ok(())
}

/// One run.
#[derive(Args)]
pub(super) struct Which {
    /// A seed, or a file with a plan
    what: String,
    #[command(flatten)]
    expansion: Expansion,
    #[command(flatten)]
    pub(super) bug: Bug,
}

impl Which {
    /// The plan; the exit code where there is none that this build runs, and that was said.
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

/// Which bug is planted, if one is.
#[derive(Args, Clone)]
pub(super) struct Bug {
    /// Plant this bug (docs/simulation.md lists them)
    #[cfg(zoo)]
    #[arg(long, value_parser = crate::search::zoo::named)]
    bug: Option<&'static crate::search::zoo::Planted>,
}

impl Bug {
    /// What plants the bug, if there is one, on the thread of a run.
    pub(super) fn plant(&self) -> impl Fn() + Sync + Copy + use<> {
        #[cfg(zoo)]
        let planted = self.bug.map(|planted| planted.bug);
        move || {
            #[cfg(zoo)]
            sprawl_core::zoo::plant(planted);
        }
    }

    /// The invariant that it breaks.
    pub(super) fn invariant(&self) -> Option<&'static str> {
        #[cfg(zoo)]
        return self.bug.map(|planted| planted.invariant);
        #[cfg(not(zoo))]
        None
    }

    /// The command that builds and runs a simulator which has it.
    pub(super) fn tool(&self) -> &'static str {
        if self.argument().is_empty() { "cargo sim" } else { "cargo sim-zoo" }
    }

    /// How the command line names it.
    pub(super) fn argument(&self) -> String {
        #[cfg(zoo)]
        return self.bug.map(|bug| format!(" --bug {}", bug.id())).unwrap_or_default();
        #[cfg(not(zoo))]
        String::new()
    }
}
