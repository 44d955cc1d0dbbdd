//! The search for a seed that catches one planted bug.

use sprawl_core::zoo::plant;

use crate::cli::determinism::pair;
use crate::search::case::{Case, Kind, Origin};
use crate::search::zoo::{Planted, World};
use crate::worlds::gossip::{Profile, Settings};
use crate::worlds::{apart, gossip};

/// Number of runs within which full plans must catch each bug.
pub(super) const RUNS_MAX: usize = 200;
/// Number of seeds that one search covers at most, including skipped ones.
pub(super) const STRIDE: u64 = 100_000;

/// The result of a successful search.
#[derive(Clone, Copy)]
pub(super) struct Caught {
    pub(super) by: u64,
    /// Number of seeds covered, and the number of those that were run.
    pub(super) seeds: u64,
    pub(super) runs: u64,
}

/// A planted bug and the plans in which to look for it.
#[derive(Clone, Copy)]
pub(super) struct Search<'a> {
    pub(super) bug: &'a Planted,
    pub(super) short: bool,
    /// Conditions that replace the bug's own, unless empty.
    pub(super) with: &'a [String],
}

impl Search<'_> {
    /// Runs at most `runs_max` seeds, starting at `from`, until the bug's invariant is violated.
    pub(super) fn run(self, from: u64, runs_max: usize) -> Option<Caught> {
        let seeds = from..from.saturating_add(STRIDE);
        let results = seeds.filter_map(|seed| Some((seed, self.catches(seed)?)));
        let (runs, (by, _)) = (1..).zip(results.take(runs_max)).find(|(_, (_, caught))| *caught)?;
        Some(Caught { by, seeds: by - from + 1, runs })
    }

    /// Runs one seed. Returns `None`, without running it, if its plan lacks a required condition.
    pub(super) fn catches(self, seed: u64) -> Option<bool> {
        let Planted { bug, invariant, world, .. } = *self.bug;
        Some(match world {
            World::Node | World::Cluster => self.case(seed)?.breaks(invariant, || plant(Some(bug))),
            World::Churn if Settings::of_seed(seed).profile != Profile::Churn => return None,
            World::Gossip | World::Churn => apart(|| {
                plant(Some(bug));
                gossip::run(&Settings::of_seed(seed)).violations.contains_key(invariant)
            }),
            World::Twice => {
                self.case(seed)?;
                let (seed, id) = (seed.to_string(), self.bug.id());
                let mut run = vec!["replay", &seed, "--world", "cluster", "--bug", &id];
                run.extend(self.short.then_some("--short"));
                pair(None, &run, &[]).is_ok_and(|(first, second)| first != second)
            }
        })
    }

    /// Runs the plan of `seed` up to `attempts` times, with different latencies, scheduling and
    /// client choices each time. Returns the number of runs that it took to catch the bug.
    pub(super) fn retry_plan(self, seed: u64, attempts: u64) -> Option<u64> {
        let Planted { bug, invariant, world, .. } = *self.bug;
        let mut case = self.case(seed).filter(|_| !matches!(world, World::Twice))?;
        (1..=attempts).find(|attempt| {
            // A multiple of four: some post-recovery checks depend on the seed modulo 2 or 4.
            *case.seed_mut() = seed.wrapping_add(attempt * STRIDE);
            case.breaks(invariant, || plant(Some(bug)))
        })
    }

    /// Returns the plan of a seed, if the bug's world has plans and this one meets the conditions.
    fn case(self, seed: u64) -> Option<Case> {
        let kind = match self.bug.world {
            World::Node => Kind::Node,
            World::Cluster | World::Twice => Kind::Cluster,
            World::Gossip | World::Churn => return None,
        };
        let case = Origin { short: self.short, ..Origin::new(seed, kind) }.case();
        let has_all = match self.with.is_empty() {
            true => self.bug.needs.iter().all(|name| case.has(name)),
            false => self.with.iter().all(|name| case.has(name)),
        };
        has_all.then_some(case)
    }
}
