//! `corpus`: replays every plan that once failed.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;

use super::exit;
use super::failures::{load_plan, report};
use super::select::BugArg;
use super::summary::Summary;
use super::sweep::run_parallel;
use super::watchdog::run_watched;
use crate::search::case::TestCase;
use crate::trace::RunOptions;

/// The directory of the corpus.
const CORPUS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus");
/// The real time from which a plan is reported. The gate repeats it, so it is worth shrinking.
const SLOW_PLAN: Duration = Duration::from_secs(5);
/// The longest period of faults that a short plan has.
const SHORT_CHAOS_MS: u64 = 10_000;

#[derive(Args)]
pub(super) struct CorpusArgs {
    /// Number of parallel runs [default: one per core]
    #[arg(long)]
    jobs: Option<usize>,
    /// Leave out the plans of clusters with more than 10 s of faults, which take most of the time
    #[arg(long)]
    short: bool,
    #[command(flatten)]
    bug: BugArg,
}

impl CorpusArgs {
    pub(super) fn run(self) -> u8 {
        self.try_run().unwrap_or_else(|code| code)
    }

    fn try_run(&self) -> Result<u8, u8> {
        let plans = plans().map_err(|error| {
            eprintln!("{CORPUS_DIR}: {error}");
            exit::USAGE
        })?;
        let mut cases = Vec::new();
        for path in &plans {
            let name = path.display().to_string();
            let case = load_plan(&name).and_then(|case| case.validate().map(|()| case));
            let case = case.map_err(|why| {
                eprintln!("{name}: {why}");
                exit::USAGE
            })?;
            let is_long =
                matches!(&case, TestCase::Cluster(plan) if plan.chaos_ms > SHORT_CHAOS_MS);
            if !(self.short && is_long) {
                cases.push((name, case));
            }
        }
        let mut summary = Summary::new();
        let all = 0..cases.len() as u64;
        let run = |at: u64| {
            let started = Instant::now();
            let result = run_watched(&cases[at as usize].1, RunOptions::quiet(), &self.bug);
            (result, started.elapsed())
        };
        run_parallel(all, self.jobs, None, run, |at, (result, took)| {
            let (name, case) = &cases[at as usize];
            if took >= SLOW_PLAN {
                let file = Path::new(name).file_name().unwrap_or_default().display();
                println!("slow plan: {:.1} s for {file}", took.as_secs_f64());
            }
            report(Some(name), &self.bug, case, &result);
            summary.add(&result);
            true
        });
        Ok(summary.report())
    }
}

/// Returns the plan files, sorted by name.
fn plans() -> std::io::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for file in Path::new(CORPUS_DIR).read_dir()? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "json") {
            all.push(path);
        }
    }
    all.sort();
    Ok(all)
}
