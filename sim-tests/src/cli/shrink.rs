//! `shrink`: finds the smallest plan that still violates the same invariant.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::Value;

use super::failures::save_plan;
use super::select::{BugArg, RunSelector};
use super::watchdog::run_watched;
use super::{exit, parse_duration};
use crate::invariants::catalog::AREAS;
use crate::search::case::{RunResult, TestCase};
use crate::search::shrink::{Oracle, Shrunk, shrink};
use crate::trace::RunOptions;
use crate::until::StopCondition;

/// Default number of seeds per candidate.
const SEEDS: u64 = 3;
/// The same for a storage plan. Its runs are fast, and any change alters all later operations.
const STORAGE_SEEDS: u64 = 100;

#[derive(Args)]
pub(super) struct ShrinkArgs {
    #[command(flatten)]
    which: RunSelector,
    /// Invariant that must still be violated [default: the planted bug's, or else a violated one,
    /// preferring safety over liveness]
    #[arg(long, value_parser = parse_invariant)]
    invariant: Option<String>,
    /// Number of seeds to try per candidate, because removing part of a plan shifts all random
    /// choices [default: 3, or 100 in the storage world]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=100))]
    seeds: Option<u64>,
    /// Number of parallel runs [default: one per core]
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Stop shrinking after this much real time
    #[arg(long, value_parser = parse_duration, default_value = "10m")]
    budget: Duration,
    /// Output file for the smallest plan [default: NAME-small.json, beside the failed plans]
    #[arg(short, long)]
    output: Option<PathBuf>,
}

impl ShrinkArgs {
    pub(super) fn run(self) -> u8 {
        self.try_run().unwrap_or_else(|code| code)
    }

    fn try_run(&self) -> Result<u8, u8> {
        let case = self.which.case()?;
        let bug = &self.which.bug;
        let result = run_watched(&case, RunOptions::quiet(), bug);
        let Some(invariant) = self.target_invariant(&result) else {
            let violated: Vec<_> = result.violations().keys().copied().collect();
            match &self.invariant {
                Some(wanted) if !violated.is_empty() => {
                    let violated = violated.join(", ");
                    eprintln!("nothing to shrink: the run violates {violated}, but not {wanted}");
                }
                _ => eprintln!("nothing to shrink: the run violates no invariant"),
            }
            return Err(exit::USAGE);
        };
        println!("{invariant}: {}", result.violations()[invariant]);
        let plan = serde_json::to_value(&case).expect("a plan serializes to JSON");
        let bar = ProgressBar::new_spinner().with_style(
            ProgressStyle::with_template("{spinner} {elapsed} {msg}")
                .expect("the template is valid"),
        );
        let seeds = if matches!(case, TestCase::Storage(_)) { STORAGE_SEEDS } else { SEEDS };
        let mut oracle = ParallelOracle {
            invariant,
            panic_place: panic_place(&result.violations()[invariant]).map(str::to_owned),
            bug,
            seeds: self.seeds.unwrap_or(seeds),
            jobs: self.jobs.or(std::thread::available_parallelism().ok()).map_or(1, Into::into),
            deadline: Instant::now() + self.budget,
            runs: 0,
            bar,
        };
        let Shrunk { plan: small, dropped, interrupted_at } =
            shrink(plan, case.parts(), &mut oracle);
        oracle.bar.finish_and_clear();
        let small: TestCase =
            serde_json::from_value(small).expect("the shrunk plan was run, so it is valid");
        let after = run_watched(&small, RunOptions::quiet(), bug);
        print_comparison(sizes(&case, &result), sizes(&small, &after));
        if !dropped.is_empty() {
            println!("dropped: {}", Vec::from_iter(dropped).join(", "));
        }
        self.print_stop(interrupted_at, oracle.runs, oracle.seeds);
        let path = match &self.output {
            Some(path) => {
                let text = serde_json::to_vec_pretty(&small).expect("a plan serializes to JSON");
                std::fs::write(path, text).map(|()| path.clone())
            }
            None => save_plan(&format!("{}-small", small.name()), &small),
        };
        let path = path.map_err(|error| {
            eprintln!("failed to save the plan, so it follows on standard output: {error}");
            println!("{}", serde_json::to_string(&small).expect("a plan serializes to JSON"));
            exit::USAGE
        })?;
        println!("{} replay {}{}", bug.tool(), path.display(), bug.argument());
        println!("  {invariant}: {}", after.violations()[invariant]);
        Ok(0)
    }

    /// Returns the invariant to reproduce, if the run violated it.
    fn target_invariant(&self, result: &RunResult) -> Option<&'static str> {
        let planted =
            self.which.bug.invariant().filter(|name| result.violations().contains_key(name));
        let wanted = self.invariant.as_deref().or(planted);
        let violated = result.violations().keys().copied();
        match wanted {
            Some(wanted) => violated.clone().find(|&name| name == wanted),
            None => {
                let safety = |name: &&str| !crate::invariants::is_liveness(name);
                violated.clone().find(safety).or(violated.clone().next())
            }
        }
    }

    fn print_stop(&self, interrupted_at: Option<String>, runs: u64, seeds: u64) {
        match interrupted_at {
            Some(part) => println!(
                "stopped after {runs} runs: the budget of {:?} ran out at {part}; to go on, shrink \
                 the saved plan",
                self.budget
            ),
            None => println!(
                "stopped after {runs} runs: no further step keeps the violation, with {seeds} \
                 seeds each"
            ),
        }
    }
}

/// Accepts only the name of an invariant in the catalog.
fn parse_invariant(name: &str) -> anyhow::Result<String> {
    let mut all = AREAS.iter().flat_map(|(_, invariants)| invariants.iter());
    if !all.any(|invariant| invariant.name == name) {
        bail!("unknown invariant; docs/internals/invariants.md lists the valid names");
    }
    Ok(name.to_owned())
}

/// Returns the numbers of faults, nodes, operations and events of a run.
fn sizes(case: &TestCase, result: &RunResult) -> [u64; 4] {
    let (faults, nodes) = case.size();
    let faults = result.drawn_faults().unwrap_or(faults as u64);
    [faults, nodes as u64, result.operations(), result.chain().1]
}

fn print_comparison(before: [u64; 4], after: [u64; 4]) {
    println!("{:<12} {:>10} {:>10} {:>8}", "", "before", "after", "left");
    let rows = before.into_iter().zip(after);
    for (what, (was, is)) in ["faults", "nodes", "operations", "events"].into_iter().zip(rows) {
        if was > 0 {
            println!("{what:<12} {was:>10} {is:>10} {:>6.1} %", 100.0 * is as f64 / was as f64);
        }
    }
}

/// Returns the source location in the detail of a `NoPanic` violation.
fn panic_place(detail: &str) -> Option<&str> {
    detail.split_once("panicked at ")?.1.split(": ").next()
}

/// An `Oracle` that runs candidate plans in parallel.
struct ParallelOracle<'a> {
    invariant: &'static str,
    /// The location of the expected panic. A reduced plan may cause an unrelated panic.
    panic_place: Option<String>,
    bug: &'a BugArg,
    seeds: u64,
    jobs: usize,
    deadline: Instant,
    runs: u64,
    bar: ProgressBar,
}

impl ParallelOracle<'_> {
    /// Whether a run of the plan violates the invariant.
    fn violates(&self, case: &TestCase) -> bool {
        let until = StopCondition { time: None, violated: Some(self.invariant) };
        let result = run_watched(case, RunOptions { until, ..RunOptions::quiet() }, self.bug);
        let detail = result.violations().get(self.invariant);
        detail.is_some_and(|detail| panic_place(detail) == self.panic_place.as_deref())
    }

    /// Returns a candidate plan with its seed offset by `seed`, or `None` if the plan is invalid.
    fn reseeded(&self, plan: &Value, seed: u64) -> Option<TestCase> {
        let mut case: TestCase = serde_json::from_value(plan.clone()).ok()?;
        case.prune_faults();
        case.sort_faults();
        *case.seed_mut() = case.seed_mut().wrapping_add(seed);
        case.validate().is_ok().then_some(case)
    }
}

impl Oracle for ParallelOracle<'_> {
    fn first_failing(&mut self, plans: Vec<Value>) -> Option<Value> {
        let numbers = 0..self.seeds;
        let all = numbers.flat_map(|seed| plans.iter().map(move |plan| (plan, seed)));
        let cases: Vec<TestCase> =
            all.filter_map(|(plan, seed)| self.reseeded(plan, seed)).collect();
        for chunk in cases.chunks(self.jobs) {
            if self.is_exhausted() {
                return None;
            }
            self.runs += chunk.len() as u64;
            let violated: Vec<bool> = std::thread::scope(|scope| {
                let runs: Vec<_> =
                    chunk.iter().map(|case| scope.spawn(|| self.violates(case))).collect();
                runs.into_iter().map(|run| run.join().unwrap_or(false)).collect()
            });
            if let Some((case, _)) = chunk.iter().zip(violated).find(|(_, violated)| *violated) {
                let (faults, nodes) = case.size();
                let runs = self.runs;
                self.bar.set_message(format!("{faults} faults, {nodes} nodes, {runs} runs"));
                self.bar.tick();
                return Some(serde_json::to_value(case).expect("a plan serializes to JSON"));
            }
        }
        None
    }

    fn complete(&self, plan: &Value) -> Option<Value> {
        let case: TestCase = serde_json::from_value(plan.clone()).ok()?;
        case.validate().ok().and_then(|()| serde_json::to_value(case).ok())
    }

    fn is_exhausted(&self) -> bool {
        Instant::now() > self.deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_invariant_is_refused() {
        assert!(parse_invariant("NothingAckedIsLost").is_ok());
        assert!(parse_invariant("NoPanic").is_ok());
        assert!(parse_invariant("Nope").is_err());
    }
}
