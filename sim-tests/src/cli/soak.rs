//! `soak`: runs new seeds, and mutations of the plans that reached new coverage, for a given time.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use clap::Args;

use super::failures::report;
use super::parse_duration;
use super::run::WorldSelection;
use super::select::BugArg;
use super::summary::Summary;
use super::sweep::Sweep;
use super::watchdog::run_watched;
use crate::search::case::{SeedSpec, TestCase, WorldKind};
use crate::search::mutate::PlanPool;
use crate::trace::RunOptions;
use crate::worlds::cluster::Scenario;

#[derive(Args)]
pub(super) struct SoakArgs {
    /// Start no more seeds after this much real time
    #[arg(long = "for", value_parser = parse_duration)]
    lasts: Duration,
    /// World in which each seed runs
    #[arg(long, value_enum, default_value = "both")]
    world: WorldSelection,
    /// First seed [default: derived from the current time]
    #[arg(long)]
    from: Option<u64>,
    #[command(flatten)]
    bug: BugArg,
}

/// Multiplier from Unix time in seconds to the default first seed. It exceeds the seeds run per
/// second, so that successive soaks do not repeat seeds.
const STRIDE: u64 = 1_000_000;

/// A world, and the pool of its plans that reached new coverage.
type WorldPool = (WorldKind, Mutex<PlanPool>);

/// Counts of plans that were run, and of plans that reached new coverage.
#[derive(Clone, Copy, Default)]
struct PlanCounts {
    runs: u64,
    new: u64,
}

impl SoakArgs {
    pub(super) fn run(self) -> u8 {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let from = self.from.unwrap_or(now.as_secs() * STRIDE);
        println!("starting at seed {from}");
        let kinds = self.world.kinds(Scenario::default());
        let pools: Vec<WorldPool> =
            kinds.into_iter().map(|kind| (kind, Mutex::default())).collect();
        let run_seed = |seed: u64| {
            let run = |(kind, pool): &WorldPool| {
                let (spec, case) = next_case(*kind, pool, seed);
                let result = run_watched(&case, RunOptions::quiet(), &self.bug);
                (spec, case, result)
            };
            pools.iter().map(run).collect::<Vec<_>>()
        };
        let mut summary = Summary::new();
        summary.require_marks();
        let mut seeded = PlanCounts::default();
        let mut mutated = PlanCounts::default();
        Sweep::endless(from, self.lasts).run(run_seed, |_, results| {
            for ((_, pool), (spec, case, result)) in pools.iter().zip(results) {
                let name = spec.map(|spec| spec.to_string());
                report(name.as_deref(), &self.bug, &case, &result);
                let counts = if spec.is_some() { &mut seeded } else { &mut mutated };
                counts.runs += 1;
                counts.new += u64::from(lock(pool).add_if_new(&case, result.coverage()));
                summary.add(&result);
            }
        });
        let code = summary.report();
        for (what, PlanCounts { runs, new }) in [("from seeds", seeded), ("from mutation", mutated)]
        {
            println!("plans {what}: {runs}, of which {new} reached new coverage");
        }
        code
    }
}

/// Returns the next plan: a mutation for odd seeds if the pool has a plan, and otherwise the seed's
/// own plan.
fn next_case(kind: WorldKind, pool: &Mutex<PlanPool>, seed: u64) -> (Option<SeedSpec>, TestCase) {
    if seed % 2 == 1
        && let Some(case) = lock(pool).mutate(seed)
    {
        return (None, case);
    }
    let spec = SeedSpec::new(seed, kind);
    (Some(spec), spec.case())
}

fn lock(pool: &Mutex<PlanPool>) -> MutexGuard<'_, PlanPool> {
    pool.lock().unwrap_or_else(PoisonError::into_inner)
}
