//! `coverage`: reports which fault classes have hit which protocol phases.

use clap::Args;

use super::exit;
use super::run::{NodeRange, RunArgs, WorldSelection, nodes};
use super::select::BugArg;
use super::sweep::Sweep;

#[derive(Args)]
pub(super) struct CoverageArgs {
    #[command(flatten)]
    sweep: Sweep,
    /// World in which each seed runs
    #[arg(long, value_enum, default_value = "both")]
    world: WorldSelection,
    /// Initial cluster size: a number such as 5, or a range such as 3-9 to cycle through [default:
    /// chosen by the seed]
    #[arg(long, value_parser = nodes)]
    nodes: Option<NodeRange>,
    #[command(flatten)]
    bug: BugArg,
}

impl CoverageArgs {
    pub(super) fn run(self) -> u8 {
        if self.world == WorldSelection::Third {
            eprintln!("--world third has no fault classes; use --world node, cluster or both");
            return exit::USAGE;
        }
        RunArgs::for_coverage(self.sweep, self.world, self.nodes, self.bug).run()
    }
}
