//! `coverage`: reports which fault classes have hit which protocol phases.

use clap::Args;

use super::exit;
use super::run::{Nodes, Run, World, nodes};
use super::sweep::Sweep;
use super::which::Bug;

#[derive(Args)]
pub(super) struct Coverage {
    #[command(flatten)]
    sweep: Sweep,
    /// World in which each seed runs
    #[arg(long, value_enum, default_value = "both")]
    world: World,
    /// Initial cluster size: a number such as 5, or a range such as 3-9 to cycle through [default:
    /// chosen by the seed]
    #[arg(long, value_parser = nodes)]
    nodes: Option<Nodes>,
    #[command(flatten)]
    bug: Bug,
}

impl Coverage {
    pub(super) fn run(self) -> u8 {
        if self.world == World::Third {
            eprintln!(
                "--world third has no fault classes; use --world node, cluster or both"
            );
            return exit::USAGE;
        }
        Run::measured(self.sweep, self.world, self.nodes, self.bug).run()
    }
}
