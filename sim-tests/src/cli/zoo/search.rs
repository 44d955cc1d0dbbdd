//! The search for a seed that catches one planted bug.

use crate::cli::determinism::hash_twice;
use crate::cli::select::BugArg;
use crate::cli::watchdog::run_watched;
use crate::search::case::{SeedSpec, TestCase, WorldKind};
use crate::search::zoo::{PlantedBug, SearchWorld};
use crate::trace::RunOptions;
use crate::until::StopCondition;
use crate::worlds::cluster::FeatureSet;
use crate::worlds::cluster::partitions::TaskWorld;
use crate::worlds::gossip::{Profile, Settings};

/// Number of runs within which full plans must catch each bug.
pub(super) const RUNS_MAX: usize = 200;
/// Number of seeds that one search covers at most, including skipped ones.
pub(super) const STRIDE: u64 = 100_000;

/// The result of a successful search.
#[derive(Clone, Copy)]
pub(super) struct Caught {
    pub(super) seed: u64,
    /// Number of seeds examined, including skipped ones, and the number actually run.
    pub(super) seeds: u64,
    pub(super) runs: u64,
}

/// A planted bug and the plans in which to look for it.
#[derive(Clone, Copy)]
pub(super) struct BugSearch<'a> {
    pub(super) bug: &'a PlantedBug,
    pub(super) short: bool,
    /// Plan conditions that override the bug's required conditions. Empty means no override.
    pub(super) with: &'a [String],
}

impl BugSearch<'_> {
    /// Runs at most `runs_max` seeds, starting at `from`, until the bug's invariant is violated.
    pub(super) fn run(self, from: u64, runs_max: usize) -> Option<Caught> {
        let seeds = from..from.saturating_add(STRIDE);
        let results = seeds.filter_map(|seed| Some((seed, self.catches(seed)?)));
        let (runs, (by, _)) = (1..).zip(results.take(runs_max)).find(|(_, (_, caught))| *caught)?;
        Some(Caught { seed: by, seeds: by - from + 1, runs })
    }

    /// Searches a task world, and also returns the violated invariant. That world's checkers may
    /// notice the bug under another name, so any violation counts that the seed lacks without it.
    pub(super) fn run_in(
        self,
        world: TaskWorld,
        from: u64,
        runs_max: usize,
    ) -> Option<(Caught, &'static str)> {
        for (runs, seed) in (1..).zip(from..=u64::MAX).take(runs_max) {
            let case = SeedSpec::new(seed, WorldKind::Tasks(world)).case();
            let name = self.bug.name;
            let result = run_watched(&case, RunOptions::quiet(), &BugArg::named(Some(name)));
            if let Some(&invariant) = result.violations().keys().next()
                && !run_violates(&case, invariant, None)
            {
                return Some((Caught { seed, seeds: runs, runs }, invariant));
            }
        }
        None
    }

    /// Runs one seed, and returns whether it catches the bug. Returns `None`, without running it,
    /// if its plan lacks a required condition.
    pub(super) fn catches(self, seed: u64) -> Option<bool> {
        let PlantedBug { name, invariant, world, .. } = *self.bug;
        let violates =
            |kind| run_violates(&SeedSpec::new(seed, kind).case(), invariant, Some(name));
        Some(match world {
            SearchWorld::Node
            | SearchWorld::Cluster
            | SearchWorld::Third
            | SearchWorld::Coordinator
            | SearchWorld::Partitions => run_violates(&self.case(seed)?, invariant, Some(name)),
            SearchWorld::Churn if Settings::of_seed(seed).profile != Profile::Churn => return None,
            SearchWorld::Gossip | SearchWorld::Churn => violates(WorldKind::Gossip),
            SearchWorld::Ageing => {
                let spec = SeedSpec { short: true, ..SeedSpec::new(seed, WorldKind::Ageing) };
                run_violates(&spec.case(), invariant, Some(name))
            }
            SearchWorld::Sessions => violates(WorldKind::Tasks(TaskWorld::Sessions)),
            SearchWorld::Job => violates(WorldKind::Tasks(TaskWorld::Job)),
            SearchWorld::Http => violates(WorldKind::Http),
            SearchWorld::Protocols => violates(WorldKind::Protocols),
            SearchWorld::Storage => violates(WorldKind::Storage),
            SearchWorld::Mirror => violates(WorldKind::Mirror),
            SearchWorld::Twice => {
                self.case(seed)?;
                let seed = seed.to_string();
                let mut run = vec!["replay", &seed, "--world", "cluster", "--basic", "--bug", name];
                run.extend(self.short.then_some("--short"));
                hash_twice(None, &run, &[]).is_ok_and(|(first, second)| first != second)
            }
        })
    }

    /// Returns the plan of a seed, or `None` if the bug's world has no plans or the plan lacks a
    /// required condition.
    fn case(self, seed: u64) -> Option<TestCase> {
        let kind = match self.bug.world {
            SearchWorld::Node => WorldKind::Node,
            SearchWorld::Coordinator => WorldKind::Tasks(TaskWorld::Coordinator),
            SearchWorld::Partitions => WorldKind::Partitions,
            SearchWorld::Cluster | SearchWorld::Twice => WorldKind::Cluster,
            SearchWorld::Third => WorldKind::Third(crate::worlds::cluster::Scenario::AtRandom),
            SearchWorld::Gossip
            | SearchWorld::Churn
            | SearchWorld::Storage
            | SearchWorld::Sessions
            | SearchWorld::Job
            | SearchWorld::Http
            | SearchWorld::Protocols
            | SearchWorld::Ageing
            | SearchWorld::Mirror => return None,
        };
        // Other features would only make the search slower, and change its cached seeds.
        let needed = FeatureSet::matching(|feature| self.bug.needs.contains(&feature.name));
        let spec =
            SeedSpec { short: self.short, features: Some(needed), ..SeedSpec::new(seed, kind) };
        let case = spec.case();
        let has_all = match self.with.is_empty() {
            true => self.bug.needs.iter().all(|name| case.has(name)),
            false => self.with.iter().all(|name| case.has(name)),
        };
        has_all.then_some(case)
    }
}

/// Whether a run with the named bug violates `invariant`. It stops at the first such violation.
fn run_violates(case: &TestCase, invariant: &'static str, bug: Option<&str>) -> bool {
    let until = StopCondition { time: None, violated: Some(invariant) };
    let options = RunOptions { until, ..RunOptions::quiet() };
    run_watched(case, options, &BugArg::named(bug)).violations().contains_key(invariant)
}
