//! `soak`: runs new seeds, and mutations of the plans that reached new coverage, for a given time.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use clap::Args;

use super::failures::report;
use super::run::World;
use super::span;
use super::sums::Sums;
use super::sweep::Sweep;
use super::which::Bug;
use crate::search::case::{Case, Kind, Origin};
use crate::search::mutate::Pool;
use crate::trace::Watch;
use crate::worlds::cluster::Scenario;

#[derive(Args)]
pub(super) struct Soak {
    /// Start no more seeds after this much real time
    #[arg(long = "for", value_parser = span)]
    lasts: Duration,
    /// World in which each seed runs
    #[arg(long, value_enum, default_value = "both")]
    world: World,
    /// First seed [default: derived from the current time]
    #[arg(long)]
    from: Option<u64>,
    #[command(flatten)]
    bug: Bug,
}

/// Seeds reserved per second of the clock; more than can be run in a second.
const STRIDE: u64 = 1_000_000;

/// A world, and the pool of its plans that reached new coverage.
type Shared = (Kind, Mutex<Pool>);

/// The number of plans run, and of those that reached new coverage.
#[derive(Clone, Copy, Default)]
struct Tally {
    runs: u64,
    new: u64,
}

impl Soak {
    pub(super) fn run(self) -> u8 {
        let plant = self.bug.plant();
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let from = self.from.unwrap_or(now.as_secs() * STRIDE);
        println!("starting at seed {from}");
        let kinds = self.world.kinds(Scenario::default());
        let pools: Vec<Shared> = kinds.into_iter().map(|kind| (kind, Mutex::default())).collect();
        let live = |seed: u64| {
            let run = |shared: &Shared| {
                let (origin, case) = next(shared, seed);
                let ran = case.run(Watch::none(), plant);
                (origin, case, ran)
            };
            pools.iter().map(run).collect::<Vec<_>>()
        };
        let (mut sums, mut sown, mut bred) = (Sums::new(), Tally::default(), Tally::default());
        Sweep::endless(from, self.lasts).run(live, |_, seen| {
            for ((_, pool), (origin, case, ran)) in pools.iter().zip(seen) {
                let name = origin.map(|origin| origin.to_string());
                report(name.as_deref(), &self.bug, &case, &ran);
                let tally = if origin.is_some() { &mut sown } else { &mut bred };
                tally.runs += 1;
                tally.new += u64::from(lock(pool).keep(&case, ran.reached()));
                sums.add(&ran);
            }
        });
        let code = sums.conclude();
        for (what, Tally { runs, new }) in [("from seeds", sown), ("from mutation", bred)] {
            println!("plans {what}: {runs}, of which {new} reached new coverage");
        }
        code
    }
}

/// Returns the next plan: a mutation for odd seeds if the pool has a plan, and otherwise the seed's
/// own plan.
fn next((kind, pool): &Shared, seed: u64) -> (Option<Origin>, Case) {
    let bred = (seed % 2 == 1).then(|| lock(pool).bred(seed)).flatten();
    bred.map(|case| (None, case)).unwrap_or_else(|| {
        let origin = Origin::new(seed, *kind);
        (Some(origin), origin.case())
    })
}

fn lock(pool: &Mutex<Pool>) -> MutexGuard<'_, Pool> {
    pool.lock().unwrap_or_else(PoisonError::into_inner)
}
