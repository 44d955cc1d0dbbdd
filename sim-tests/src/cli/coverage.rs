//! `coverage`: which faults have met which phases of the protocol, and which have not.

use clap::Args;

use super::exit;
use super::run::{Nodes, Run, World, nodes};
use super::sweep::Sweep;
use super::which::Bug;

#[derive(Args)]
pub(super) struct Coverage {
    #[command(flatten)]
    sweep: Sweep,
    /// What each seed is expanded to
    #[arg(long, value_enum, default_value = "both")]
    world: World,
    /// How many nodes a cluster has at first: 5, or 3-9 for one after the other [default: as the
    /// seed says]
    #[arg(long, value_parser = nodes)]
    nodes: Option<Nodes>,
    #[command(flatten)]
    bug: Bug,
}

impl Coverage {
    pub(super) fn run(self) -> u8 {
        if self.world == World::Third {
            eprintln!(
                "a third's death has no classes of faults: name --world node, cluster or both"
            );
            return exit::USAGE;
        }
        Run::measured(self.sweep, self.world, self.nodes, self.bug).run()
    }
}
