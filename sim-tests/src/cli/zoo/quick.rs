//! `zoo --quick`: catches every planted bug once, starting with the seed recorded for it.

use std::io;
use std::time::Instant;

use super::ZooArgs;
use super::search::{BugSearch, RUNS_MAX};
use crate::cli::exit;
use crate::cli::sweep::run_parallel;
use crate::search::zoo::{PlantedBug, RecordedStats, ShortSeeds};

/// Number of retries of a recorded plan that no longer catches its bug.
const RETRIES: u64 = 4;
/// Number of other short plans that are tried before falling back to full plans.
const SHORT_RUNS_MAX: usize = 40;

/// The run that caught a bug.
#[derive(Clone, Copy)]
struct Hit {
    seed: u64,
    short: bool,
    /// Whether the recorded seed caught the bug on the first run, with no retry or search.
    as_recorded: bool,
}

impl ZooArgs {
    pub(super) fn run_quick(&self) -> io::Result<u8> {
        let (bugs, started) = (self.bugs(), Instant::now());
        let (mut record, mut short_seeds) = (RecordedStats::read()?, ShortSeeds::read()?);
        // A retry has no seed that could be recorded.
        let retries = if self.bless { 0 } else { RETRIES };
        let search = |number: u64| {
            let (bug, started) = (bugs[number as usize], Instant::now());
            let id = bug.id();
            let full_seed = record.0.get(&id).map_or(0, |measured| measured.catching_seed);
            let hit = catch(bug, short_seeds.0.get(&id).copied(), full_seed, retries);
            println!("{id:<28} {:<26} {}, {:.1?}", bug.invariant, describe(hit), started.elapsed());
            (id, hit)
        };
        let (mut hits, mut missed) = (Vec::new(), Vec::new());
        run_parallel(0..bugs.len() as u64, self.jobs, None, search, |_, (id, hit)| {
            match hit {
                Some(hit) => hits.push((id, hit)),
                None => missed.push(id),
            }
            true
        });
        let (caught, seconds) = (hits.len(), started.elapsed().as_secs());
        println!("zoo: {caught} of {} bugs caught, in {seconds} s", bugs.len());
        hits.retain(|(_, hit)| !hit.as_recorded);
        if self.bless {
            for (id, Hit { seed, short, .. }) in hits {
                if short {
                    short_seeds.0.insert(id, seed);
                } else {
                    short_seeds.0.remove(&id);
                    record.0.entry(id).and_modify(|measured| measured.catching_seed = seed);
                }
            }
            record.write()?;
            short_seeds.write()?;
        } else if !hits.is_empty() {
            println!("{} needed a search; `zoo --quick --bless` records the new seeds", hits.len());
        }
        if missed.is_empty() {
            return Ok(0);
        }
        println!("missed: {}", missed.join(","));
        Ok(exit::COVERAGE)
    }
}

/// Searches for a run that catches the bug: in short plans if a short seed is recorded, then in
/// full plans.
fn catch(bug: &PlantedBug, short_seed: Option<u64>, full_seed: u64, retries: u64) -> Option<Hit> {
    let search = |short| BugSearch { bug, short, with: &[] };
    let short = short_seed.and_then(|seed| catch_from(search(true), seed, retries, SHORT_RUNS_MAX));
    short.or_else(|| {
        let hit = catch_from(search(false), full_seed, retries, RUNS_MAX)?;
        Some(Hit { as_recorded: hit.as_recorded && short_seed.is_none(), ..hit })
    })
}

/// Tries to catch the bug with the recorded seed, then with the same plan under other timings, then
/// with the following seeds.
fn catch_from(search: BugSearch<'_>, seed: u64, retries: u64, runs_max: usize) -> Option<Hit> {
    let hit = Hit { seed, short: search.short, as_recorded: false };
    if search.catches(seed) == Some(true) {
        return Some(Hit { as_recorded: true, ..hit });
    }
    if search.retry_plan(seed, retries).is_some() {
        return Some(hit);
    }
    search.run(seed.saturating_add(1), runs_max).map(|caught| Hit { seed: caught.seed, ..hit })
}

fn describe(hit: Option<Hit>) -> String {
    let Some(Hit { seed, short, as_recorded }) = hit else { return "NOT CAUGHT".to_owned() };
    let length = if short { "short" } else { "full" };
    let how = if as_recorded { "" } else { " after a search" };
    format!("caught by the {length} plan of seed {seed}{how}")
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
        let stale = (0..).find(lacks_flip).expect("half of the seeds have no bit flip");
        let hit = catch(bug, Some(stale), 0, RETRIES).expect("a later seed catches it");
        assert!(hit.short && !hit.as_recorded && hit.seed > stale);
        let again = catch(bug, Some(hit.seed), 0, RETRIES).expect("the same seed catches it again");
        assert!(again.as_recorded);
    }

    #[test]
    fn bug_is_missed_unless_its_own_invariant_is_violated() {
        let no_sync = find_bug("no-sync").expect("a planted bug");
        let mislabelled = PlantedBug { invariant: "OneVotePerTerm", ..*no_sync };
        let search = |bug| BugSearch { bug, short: true, with: &[] };
        assert!(catch_from(search(no_sync), 0, 1, 1).is_some());
        assert!(catch_from(search(&mislabelled), 0, 1, 1).is_none());
    }
}
