//! `zoo --quick`: catches every planted bug once, starting with the seed that caught it last.

use std::io;
use std::time::Instant;

use super::ZooArgs;
use super::search::{BugSearch, RUNS_MAX};
use crate::cli::exit;
use crate::cli::sweep::run_parallel;
use crate::search::zoo::{CachedSeed, PlantedBug, SeedCache};

/// Number of short plans that are tried before falling back to full plans.
const SHORT_RUNS_MAX: usize = 40;

impl ZooArgs {
    pub(super) fn run_quick(&self) -> io::Result<u8> {
        let bugs = self.bugs();
        let started = Instant::now();
        let cache = SeedCache::read();
        let search = |number: u64| {
            let bug = bugs[number as usize];
            let started = Instant::now();
            let cached = cache.0.get(bug.name).copied();
            let found = catch(bug, cached);
            let result = describe(found, cached);
            println!("{:<28} {:<26} {result}, {:.1?}", bug.name, bug.invariant, started.elapsed());
            (bug.name, found)
        };
        let mut missed = Vec::new();
        let mut stored = Ok(());
        run_parallel(0..bugs.len() as u64, self.jobs, None, search, |_, (name, found)| {
            match found {
                Some(run) if stored.is_ok() => stored = SeedCache::store(name, run),
                Some(_) => {}
                None => missed.push(name),
            }
            true
        });
        stored?;
        let caught = bugs.len() - missed.len();
        let seconds = started.elapsed().as_secs();
        println!("zoo: {caught} of {} bugs caught, in {seconds} s", bugs.len());
        if missed.is_empty() {
            return Ok(0);
        }
        println!("missed: {}", missed.join(","));
        Ok(exit::COVERAGE)
    }
}

/// Finds a run that catches the bug: the cached one, else a short plan, else a full plan.
///
/// The search starts at seed 0 whatever the cache holds. So a stale cache cannot make it miss a bug
/// that it would find on another machine.
fn catch(bug: &PlantedBug, cached: Option<CachedSeed>) -> Option<CachedSeed> {
    let search = |short| BugSearch { bug, short, with: &[] };
    if let Some(run) = cached
        && search(run.short).catches(run.seed) == Some(true)
    {
        return Some(run);
    }
    if bug.world.has_short_plans()
        && let Some(caught) = search(true).run(0, SHORT_RUNS_MAX)
    {
        return Some(CachedSeed { seed: caught.seed, short: true });
    }
    let caught = search(false).run(0, RUNS_MAX)?;
    Some(CachedSeed { seed: caught.seed, short: false })
}

fn describe(found: Option<CachedSeed>, cached: Option<CachedSeed>) -> String {
    let Some(run) = found else { return "NOT CAUGHT".to_owned() };
    let how = if found == cached { "" } else { " after a search" };
    format!("caught by the {} plan of seed {}{how}", run.length(), run.seed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::NodePlan;
    use crate::search::case::TestCase;
    use crate::search::zoo::find_bug;

    #[test]
    fn stale_seed_falls_back_to_a_search() {
        let bug = find_bug("checksum-unverified").expect("a planted bug");
        let lacks_flip =
            |seed: &u64| !TestCase::Node(NodePlan::short_of_seed(*seed, false)).has("bit-flip");
        let seed = (0..).find(lacks_flip).expect("half of the seeds have no bit flip");
        let found = catch(bug, Some(CachedSeed { seed, short: true }));
        assert!(found.is_some_and(|run| run.short && run.seed != seed), "{found:?}");
        assert_eq!(catch(bug, found), found);
    }

    #[test]
    fn bug_is_missed_unless_its_own_invariant_is_violated() {
        let no_sync = find_bug("no-sync").expect("a planted bug");
        let mislabelled = PlantedBug { invariant: "OneVotePerTerm", ..*no_sync };
        let search = |bug| BugSearch { bug, short: true, with: &[] };
        let caught = search(no_sync).run(0, SHORT_RUNS_MAX).expect("a short plan catches it");
        assert_eq!(search(&mislabelled).catches(caught.seed), Some(false));
    }
}
