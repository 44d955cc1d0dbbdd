//! `storage`: simulates only the segment store, on a volume with crashes and corruption.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::Args;

use super::failures::{git_commit, report_plan};
use super::select::BugArg;
use super::sweep::run_parallel;
use super::watchdog::run_watched;
use super::{exit, parse_duration};
use crate::event_log::Verbosity;
use crate::search::case::{RunResult, TestCase};
use crate::trace::RunOptions;
use crate::worlds::storage::{EVENTS, Outcome, StorageEvent, StoragePlan};

/// The number of runs from which every event must have occurred.
const COVERAGE_RUNS_MIN: u64 = 500;
/// The number of failed runs at which a sweep stops.
const FAILURES_MAX: usize = 20;

#[derive(Args)]
pub(super) struct StorageArgs {
    /// First seed
    #[arg(long, visible_alias = "from", default_value_t = 0)]
    seed: u64,
    /// Number of seeds
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Print each batch, fault and event of the one seed
    #[arg(long, conflicts_with = "seeds")]
    log: bool,
    /// Start no more runs after this much real time
    #[arg(long, value_parser = parse_duration)]
    budget: Option<Duration>,
    /// Number of parallel runs [default: one per core]
    #[arg(long)]
    jobs: Option<usize>,
    #[command(flatten)]
    bug: BugArg,
}

impl StorageArgs {
    pub(super) fn run(self) -> u8 {
        let started = Instant::now();
        let log = if self.log { Verbosity::Short } else { Verbosity::None };
        let command = format!("{} storage{}", self.bug.tool(), self.bug.argument());
        let run = |seed| {
            let case = TestCase::Storage(StoragePlan::of_seed(seed));
            let options = RunOptions { log, ..RunOptions::quiet() };
            let RunResult::Storage(outcome) = run_watched(&case, options, &self.bug) else {
                unreachable!("a result is of the world of its plan");
            };
            outcome
        };
        let mut summary = StorageSummary::default();
        let seeds = self.seed..self.seed.saturating_add(self.seeds);
        run_parallel(seeds, self.jobs, self.budget, run, |seed, outcome| {
            if !outcome.violations.is_empty() {
                println!("{command} --seed {seed} --log   # at commit {}", git_commit());
                report_plan(&self.bug, &TestCase::Storage(StoragePlan::of_seed(seed)));
            }
            summary.add(outcome);
            summary.violated.len() < FAILURES_MAX
        });
        summary.finish(started.elapsed())
    }
}

/// Statistics summed over all runs.
#[derive(Default)]
struct StorageSummary {
    runs: u64,
    counts: BTreeMap<StorageEvent, u64>,
    /// The invariants that the failed runs have violated.
    violated: Vec<&'static str>,
}

impl StorageSummary {
    fn add(&mut self, outcome: Outcome) {
        self.runs += 1;
        for (event, count) in outcome.counts {
            *self.counts.entry(event).or_default() += count;
        }
        for (invariant, detail) in outcome.violations {
            println!("  {invariant}: {detail}");
            self.violated.push(invariant);
        }
    }

    /// Prints the summary, and returns the exit code.
    fn finish(mut self, elapsed: Duration) -> u8 {
        println!("storage: {} runs in {:.1} s", self.runs, elapsed.as_secs_f64());
        let mut missing = Vec::new();
        for (event, label) in EVENTS {
            let count = self.counts.get(event).copied().unwrap_or(0);
            println!("{label:<42} {count:>9}");
            missing.extend((count == 0).then_some(*label));
        }
        self.violated.sort_unstable();
        self.violated.dedup();
        if !self.violated.is_empty() {
            println!("violated: {}", self.violated.join(", "));
            return exit::of_violations(self.violated.iter().copied());
        }
        println!("violated: none");
        if self.runs >= COVERAGE_RUNS_MIN && !missing.is_empty() {
            println!("never occurred: {}", missing.join("; "));
            return exit::COVERAGE;
        }
        0
    }
}
