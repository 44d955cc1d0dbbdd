//! `mirror`: simulates two clusters, and a mirror between them on a slow, lossy link.

use std::collections::BTreeSet;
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
use crate::worlds::cluster::mirror::{EVENTS, MirrorCounts, MirrorPlan};

/// The number of runs from which every event must have occurred.
const COVERAGE_RUNS_MIN: u64 = 20;
/// The number of failed runs at which a sweep stops.
const FAILURES_MAX: u64 = 20;

#[derive(Args)]
pub(super) struct MirrorArgs {
    /// First seed
    #[arg(long, visible_alias = "from", default_value_t = 0)]
    seed: u64,
    /// Number of seeds
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Print the faults, state changes and HTTP responses of the one seed; twice for every event
    #[arg(long, conflicts_with = "seeds", action = clap::ArgAction::Count)]
    log: u8,
    /// Start no more runs after this much real time
    #[arg(long, value_parser = parse_duration)]
    budget: Option<Duration>,
    /// Number of parallel runs [default: one per core]
    #[arg(long)]
    jobs: Option<usize>,
    #[command(flatten)]
    bug: BugArg,
}

impl MirrorArgs {
    pub(super) fn run(self) -> u8 {
        let started = Instant::now();
        let log = match self.log {
            0 => Verbosity::None,
            1 => Verbosity::Short,
            _ => Verbosity::Full,
        };
        let run = |seed| {
            let case = TestCase::Mirror(MirrorPlan::of_seed(seed));
            let options = RunOptions { log, ..RunOptions::quiet() };
            let RunResult::Mirror(outcome, events) = run_watched(&case, options, &self.bug) else {
                unreachable!("a result is of the world of its plan");
            };
            (outcome, events)
        };
        let command = format!("{} mirror{}", self.bug.tool(), self.bug.argument());
        let mut runs = 0;
        let mut failures = 0;
        let mut counts = MirrorCounts::new();
        let mut violated = BTreeSet::new();
        let seeds = self.seed..self.seed.saturating_add(self.seeds);
        run_parallel(seeds, self.jobs, self.budget, run, |seed, (outcome, events)| {
            runs += 1;
            events
                .into_iter()
                .for_each(|(event, count)| *counts.entry(event).or_default() += count);
            if !outcome.violations.is_empty() {
                failures += 1;
                println!("{command} --seed {seed} --log   # at commit {}", git_commit());
                report_plan(&self.bug, &TestCase::Mirror(MirrorPlan::of_seed(seed)));
            }
            for (invariant, detail) in outcome.violations {
                println!("  {invariant}: {detail}");
                violated.insert(invariant);
            }
            failures < FAILURES_MAX
        });
        println!("mirror: {runs} runs in {:.1} s", started.elapsed().as_secs_f64());
        summarize(runs, &counts, &Vec::from_iter(violated))
    }
}

/// Prints the counts and the violated invariants, and returns the exit code.
fn summarize(runs: u64, counts: &MirrorCounts, violated: &[&str]) -> u8 {
    let count = |event| counts.get(event).copied().unwrap_or(0);
    EVENTS.iter().for_each(|(event, label)| println!("{label:<42} {:>9}", count(event)));
    if !violated.is_empty() {
        println!("violated: {}", violated.join(", "));
        return exit::of_violations(violated.iter().copied());
    }
    println!("violated: none");
    let missing = EVENTS.iter().filter(|(event, _)| count(event) == 0);
    let missing: Vec<_> = missing.map(|(_, label)| *label).collect();
    if runs >= COVERAGE_RUNS_MIN && !missing.is_empty() {
        println!("never occurred: {}", missing.join("; "));
        return exit::COVERAGE;
    }
    0
}
