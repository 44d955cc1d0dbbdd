//! `shrink`: finds the smallest plan that still violates the same invariant.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::Value;

use super::failures::save_plan;
use super::select::RunSelector;
use super::{exit, parse_duration};
use crate::search::case::{RunResult, TestCase};
use crate::search::shrink::{Oracle, shrink};
use crate::trace::RunOptions;

#[derive(Args)]
pub(super) struct ShrinkArgs {
    #[command(flatten)]
    which: RunSelector,
    /// Invariant that must still be violated [default: the planted bug's, or else a violated one,
    /// preferring safety over liveness]
    #[arg(long)]
    invariant: Option<String>,
    /// Number of seeds to try per candidate, because removing part of a plan shifts all random
    /// choices
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    seeds: u64,
    /// Stop shrinking after this much real time
    #[arg(long, value_parser = parse_duration, default_value = "10m")]
    budget: Duration,
    /// Output file for the smallest plan [default: target/sim-failures/NAME-small.json]
    #[arg(short, long)]
    output: Option<PathBuf>,
}

impl ShrinkArgs {
    pub(super) fn run(self) -> u8 {
        self.try_run().unwrap_or_else(|code| code)
    }

    fn try_run(&self) -> Result<u8, u8> {
        let (case, plant) = (self.which.case()?, self.which.bug.plant());
        let result = case.run(RunOptions::quiet(), plant);
        let Some(invariant) = self.target_invariant(&result) else {
            let violated: Vec<_> = result.violations().keys().copied().collect();
            let violated =
                if violated.is_empty() { "none".to_owned() } else { violated.join(", ") };
            eprintln!(
                "nothing to shrink: the run has no matching violation (violated: {violated})"
            );
            return Err(exit::USAGE);
        };
        println!("{invariant}: {}", result.violations()[invariant]);
        let plan = serde_json::to_value(&case).expect("a plan serializes to JSON");
        let bar = ProgressBar::new_spinner().with_style(
            ProgressStyle::with_template("{spinner} {elapsed} {msg}")
                .expect("the template is valid"),
        );
        let mut oracle = ParallelOracle {
            invariant,
            plant,
            seeds: self.seeds,
            jobs: std::thread::available_parallelism().map_or(1, Into::into),
            deadline: Instant::now() + self.budget,
            runs: 0,
            bar,
        };
        let small = shrink(plan, case.parts(), &mut oracle);
        oracle.bar.finish_and_clear();
        let small: TestCase =
            serde_json::from_value(small).expect("the shrunk plan was run, so it is valid");
        let after = small.run(RunOptions::quiet(), plant);
        self.print_comparison((&case, &result), (&small, &after), oracle.runs);
        let path = match &self.output {
            Some(path) => {
                let text = serde_json::to_vec_pretty(&small).expect("a plan serializes to JSON");
                std::fs::write(path, text).map(|()| path.clone())
            }
            None => save_plan(&format!("{}-small", case.name()), &small),
        };
        let path = path.map_err(|error| {
            eprintln!("failed to save the plan: {error}");
            exit::USAGE
        })?;
        let bug = &self.which.bug;
        println!("{} replay {}{}", bug.tool(), path.display(), bug.argument());
        println!("  {invariant}: {}", after.violations()[invariant]);
        Ok(0)
    }

    /// Returns the invariant to reproduce, if the run violated it.
    fn target_invariant(&self, result: &RunResult) -> Option<&'static str> {
        let wanted = self.invariant.as_deref().or(self.which.bug.invariant());
        let violated = result.violations().keys().copied();
        match wanted {
            Some(wanted) => violated.clone().find(|&name| name == wanted),
            None => {
                let safety = |name: &&str| !crate::invariants::is_liveness(name);
                violated.clone().find(safety).or(violated.clone().next())
            }
        }
    }

    fn print_comparison(
        &self,
        before: (&TestCase, &RunResult),
        after: (&TestCase, &RunResult),
        runs: u64,
    ) {
        let sizes = |(case, result): (&TestCase, &RunResult)| {
            let (faults, nodes) = case.size();
            [faults as u64, nodes as u64, result.operations(), result.chain().1]
        };
        println!("{:<12} {:>10} {:>10} {:>8}", "", "before", "after", "left");
        let (before, after) = (sizes(before), sizes(after));
        for (what, (was, is)) in ["faults", "nodes", "operations", "events"]
            .into_iter()
            .zip(before.into_iter().zip(after))
        {
            let left = 100.0 * is as f64 / was.max(1) as f64;
            println!("{what:<12} {was:>10} {is:>10} {left:>6.1} %");
        }
        println!("after {runs} runs");
    }
}

/// An `Oracle` that runs candidate plans in parallel.
struct ParallelOracle<P> {
    invariant: &'static str,
    plant: P,
    seeds: u64,
    jobs: usize,
    deadline: Instant,
    runs: u64,
    bar: ProgressBar,
}

impl<P: Fn() + Sync + Copy> ParallelOracle<P> {
    /// Whether a run of the plan violates the invariant.
    fn violates(&self, case: &TestCase) -> bool {
        case.violates(self.invariant, self.plant)
    }

    /// Returns a candidate plan with its seed offset by `seed`, or `None` if the plan is invalid.
    fn reseeded(&self, plan: &Value, seed: u64) -> Option<TestCase> {
        let mut case: TestCase = serde_json::from_value(plan.clone()).ok()?;
        case.prune_faults();
        *case.seed_mut() = case.seed_mut().wrapping_add(seed);
        Some(case)
    }
}

impl<P: Fn() + Sync + Copy> Oracle for ParallelOracle<P> {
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

    fn is_exhausted(&self) -> bool {
        Instant::now() > self.deadline
    }
}
