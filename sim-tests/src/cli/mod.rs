//! The commands of `sprawl-sim`.

mod checkout;
mod corpus;
mod coverage;
mod determinism;
mod diff;
mod explain;
mod failures;
mod features;
mod golden;
mod gossip;
mod mirror;
mod plan;
mod replay;
mod run;
mod select;
mod shrink;
mod soak;
mod storage;
mod summary;
mod sweep;
#[cfg(zoo)]
mod tables;
mod verify;
mod watchdog;
#[cfg(zoo)]
mod zoo;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use sprawl_server_formats::duration::parse as parse_duration;

/// Exit codes other than success.
pub(crate) mod exit {
    /// `verify` found that a layout does not survive the failure.
    pub(crate) const LAYOUT: u8 = 1;
    /// A safety invariant was violated.
    pub(crate) const SAFETY: u8 = 10;
    /// A liveness invariant was violated: progress was too slow after healing.
    pub(crate) const LIVENESS: u8 = 11;
    /// A run, or the simulator itself, panicked.
    pub(crate) const PANIC: u8 = 12;
    /// Two runs of the same seed differed.
    pub(crate) const NONDETERMINISM: u8 = 13;
    /// Runs were vacuous, or there were too few of them.
    pub(crate) const COVERAGE: u8 = 14;
    /// The command line was invalid.
    pub(crate) const USAGE: u8 = 2;

    /// Returns the exit code of the most severe violated invariant, or 0 if there is none.
    pub(super) fn of_violations<'a>(invariants: impl Iterator<Item = &'a str> + Clone) -> u8 {
        let safety = |name: &str| name != "NoPanic" && !crate::invariants::is_liveness(name);
        if invariants.clone().any(safety) {
            SAFETY
        } else if invariants.clone().any(|name| name == "NoPanic") {
            PANIC
        } else if invariants.count() > 0 {
            LIVENESS
        } else {
            0
        }
    }
}

#[derive(Parser)]
#[command(name = "sprawl-sim", bin_name = checkout::command(), version)]
#[command(about = "Deterministic simulation of Sprawl nodes")]
#[command(
    after_help = "Exit codes: 0 success, 10 safety violation, 11 liveness violation, 12 panic, 13 \
         nondeterminism, 14 vacuous or too few runs, 2 usage error."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Judge whether a real or planned cluster survives a failure, and simulate its recovery
    Verify(verify::VerifyArgs),
    /// Run a range of seeds
    Run(run::RunArgs),
    /// Replay one seed or plan file
    Replay(replay::ReplayArgs),
    /// Print the plan of a seed as JSON
    Plan(plan::PlanArgs),
    /// Find the smallest plan that still violates the same invariant
    Shrink(shrink::ShrinkArgs),
    /// Write an HTML page with a run's faults, leader changes, messages and violations
    Explain(explain::ExplainArgs),
    /// Find the first event that differs between two runs
    Diff(diff::DiffArgs),
    /// Run the regression corpus: every plan that once failed
    #[command(hide = !checkout::is_inside())]
    Corpus(corpus::CorpusArgs),
    /// Run new seeds and mutated plans for a given time
    Soak(soak::SoakArgs),
    /// Show which fault classes hit which protocol phases, and fail if a pair is missing
    Coverage(coverage::CoverageArgs),
    /// Run each seed twice in separate processes, and check that the traces are equal
    #[command(hide = !checkout::is_inside())]
    CheckDeterminism(determinism::DeterminismArgs),
    /// Simulate only the gossip protocol: one long run, or many short runs with faults
    Gossip(gossip::GossipArgs),
    /// Simulate only the segment store, with crashes, torn writes, full disks and corruption
    Storage(storage::StorageArgs),
    /// Simulate two clusters and a mirror between them, with faults and a promotion
    Mirror(mirror::MirrorArgs),
    /// Plant each known bug, and check that the expected invariant catches it
    #[cfg(zoo)]
    Zoo(zoo::ZooArgs),
    /// Print the tables of planted bugs, and check the manual's pages of faults and invariants
    #[cfg(zoo)]
    Tables(tables::TablesArgs),
    /// Explain how to build the simulator with planted bugs
    #[cfg(not(zoo))]
    #[command(hide = !checkout::is_inside())]
    Zoo,
}

/// Parses the command line and runs the command.
pub(crate) fn main() -> ExitCode {
    crate::panics::install_hook();
    let code = std::panic::catch_unwind(|| run_command(Cli::parse().command));
    // A panic on another thread may not have reached this one.
    if crate::panics::has_panicked() {
        return ExitCode::from(exit::PANIC);
    }
    ExitCode::from(code.unwrap_or(exit::PANIC))
}

fn run_command(command: Command) -> u8 {
    match command {
        Command::Corpus(_) | Command::CheckDeterminism(_) if !checkout::is_inside() => {
            eprintln!("this command reads files of Sprawl's sources; run it in a checkout");
            exit::USAGE
        }
        Command::Verify(command) => command.run(),
        Command::Run(command) => command.run(),
        Command::Replay(command) => command.run(),
        Command::Shrink(command) => command.run(),
        Command::Explain(command) => command.run(),
        Command::Plan(command) => command.run(),
        Command::Diff(command) => command.run(),
        Command::Corpus(command) => command.run(),
        Command::Soak(command) => command.run(),
        Command::Coverage(command) => command.run(),
        Command::CheckDeterminism(command) => command.run(),
        Command::Gossip(command) => command.run(),
        Command::Storage(command) => command.run(),
        Command::Mirror(command) => command.run(),
        #[cfg(zoo)]
        Command::Zoo(command) => command.run(),
        #[cfg(zoo)]
        Command::Tables(command) => command.run(),
        #[cfg(not(zoo))]
        Command::Zoo => {
            eprintln!("planted bugs need a separate build; run `cargo sim-zoo zoo`");
            exit::USAGE
        }
    }
}
