//! `zoo`: checks that each planted bug is caught by its expected invariant, within the run limit
//! and not much later than recorded.

mod gate;
mod quick;
mod search;
mod short;

use std::time::{Duration, Instant};

use clap::Args;
use search::{BugSearch, Caught, RUNS_MAX, STRIDE};

use super::sweep::run_parallel;
use super::{exit, parse_duration};
use crate::search::zoo::{PlantedBug, RecordedStats, SearchStats, SeedCache, all_bugs};
use crate::search::{condition, zoo};
use crate::worlds::cluster::partitions::TaskWorld;

/// Number of searches per bug, each from a different first seed, over which the median is taken.
const SEARCHES: u64 = 10;

#[derive(Args, Default)]
pub(super) struct ZooArgs {
    /// Search only for these bugs
    #[arg(long, value_delimiter = ',', value_parser = zoo::find_bug)]
    bug: Vec<&'static PlantedBug>,
    /// Take only every COUNTth bug, starting with the NUMBERth, such as 1/4
    #[arg(long, value_name = "NUMBER/COUNT", value_parser = parse_shard, conflicts_with = "bug")]
    shard: Option<Shard>,
    /// Search for each bug from its cached seed, then start no more searches after this much real
    /// time
    #[arg(long, value_parser = parse_duration)]
    budget: Option<Duration>,
    /// Run only seeds whose plans meet these conditions, instead of the bug's own conditions
    #[arg(long, value_name = "CONDITION", value_delimiter = ',', value_parser = condition::parse)]
    with: Vec<String>,
    /// Number of parallel searches [default: one per core]
    #[arg(long)]
    jobs: Option<usize>,
    /// Record the medians in sim-tests/zoo.txt; with --short, cache the seeds, as --quick does
    #[arg(long, conflicts_with_all = ["budget", "with"])]
    bless: bool,
    /// Catch each bug once: try its cached seed, and search only if that fails
    #[arg(long, conflicts_with_all = ["budget", "with", "short", "from", "runs", "at_least"])]
    quick: bool,
    /// Catch the bugs that are marked for `make test`, each in the world that its row names
    #[arg(long, conflicts_with_all = ["bug", "shard", "budget", "with", "bless", "quick", "short"])]
    gate: bool,
    /// Search short plans once for each bug, ignoring the cached seeds
    #[arg(long, conflicts_with = "budget")]
    short: bool,
    /// Search the partitions world instead of each bug's own; with --short
    #[arg(long, requires = "short", conflicts_with_all = ["bless", "with"])]
    partitions: bool,
    /// Search this task world instead of each bug's own, for any violation; with --short
    #[arg(long, value_name = "WORLD", requires = "short")]
    #[arg(conflicts_with_all = ["bless", "with", "partitions"])]
    small: Option<TaskWorld>,
    /// First seed of each search; with --short [default: 0]
    #[arg(long, requires = "short")]
    from: Option<u64>,
    /// Maximum number of runs per bug; with --short [default: 20]
    #[arg(long, requires = "short")]
    runs: Option<usize>,
    /// Number of bugs that must be caught; with --short [default: all]
    #[arg(long, value_name = "BUGS", requires = "short")]
    at_least: Option<usize>,
}

/// One of several equal shares of the bugs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Shard {
    /// From 1 to `count`.
    number: usize,
    count: usize,
}

impl ZooArgs {
    pub(super) fn run(self) -> u8 {
        let result = match self {
            Self { gate: true, .. } => self.run_gate(),
            Self { quick: true, .. } => self.run_quick(),
            Self { short: true, .. } => self.run_short(),
            _ => self.try_run(),
        };
        result.unwrap_or_else(|error| {
            eprintln!("failed to read or write the recorded medians or the cached seeds: {error}");
            exit::USAGE
        })
    }

    /// Returns the selected bugs: all of them by default.
    fn bugs(&self) -> Vec<&'static PlantedBug> {
        if !self.bug.is_empty() {
            return self.bug.clone();
        }
        let Shard { number, count } = self.shard.unwrap_or(Shard { number: 1, count: 1 });
        all_bugs().skip(number - 1).step_by(count).collect()
    }

    fn try_run(&self) -> std::io::Result<u8> {
        let bugs = self.bugs();
        let mut record = RecordedStats::read()?;
        let started = Instant::now();
        let cache = SeedCache::read();
        let cached = |bug: &PlantedBug, _| cache.0.get(bug.name).map_or(0, |run| run.seed);
        let from_cached = self.search_all(&bugs, u64::from(self.budget.is_some()), None, cached);
        let left = self.budget.map(|budget| budget.saturating_sub(started.elapsed()));
        let fresh = self.search_all(&bugs, SEARCHES, left, |_, start| start * STRIDE);
        let mut failed = Vec::new();
        for ((bug, from_cached), fresh) in bugs.iter().zip(from_cached).zip(fresh) {
            let id = bug.name;
            let all = [&from_cached[..], &fresh[..]].concat();
            let times = all.iter().flatten().count();
            let starts = all.len();
            print!("{id:<28} {:<26} caught in {times} of {starts} searches", bug.invariant);
            let mut is_worse = false;
            if let Some(now) = measure(&fresh) {
                print!(", median {} seeds ({} runs)", now.seeds, now.runs);
                if let Some(before) = record.0.insert(id.to_owned(), now) {
                    print!(", was {}", before.seeds);
                    is_worse = !self.bless && now.is_worse_than(&before);
                } else if !self.bless {
                    print!(", no recorded median to compare with (--bless records it)");
                }
            }
            println!();
            failed.extend((times < starts || is_worse).then_some(id));
        }
        if self.bless {
            record.0.retain(|id, _| zoo::find_bug(id).is_ok());
            record.write()?;
        }
        let good = bugs.len() - failed.len();
        let seconds = started.elapsed().as_secs();
        println!("zoo: {good} of {} bugs caught in time, in {seconds} s", bugs.len());
        if failed.is_empty() {
            return Ok(0);
        }
        println!("missed, or caught much later than before: {}", failed.join(","));
        Ok(exit::COVERAGE)
    }

    /// Runs `starts` searches per bug, in rounds over all bugs, and returns the results by bug.
    fn search_all(
        &self,
        bugs: &[&PlantedBug],
        starts: u64,
        budget: Option<Duration>,
        from: impl Fn(&PlantedBug, u64) -> u64 + Sync,
    ) -> Vec<Vec<Option<Caught>>> {
        let count = bugs.len() as u64;
        let mut found = vec![Vec::new(); bugs.len()];
        let search = |number: u64| {
            let bug = bugs[(number % count) as usize];
            let started = Instant::now();
            let from = from(bug, number / count);
            let caught = BugSearch { bug, short: false, with: &self.with }.run(from, RUNS_MAX);
            let what = match caught {
                Some(Caught { seed: by, runs, .. }) => format!("caught by seed {by}, run {runs}"),
                None => format!("not caught within {RUNS_MAX} runs"),
            };
            println!("{} from seed {from}: {what}, {:.1?}", bug.name, started.elapsed());
            caught
        };
        run_parallel(0..starts * count, self.jobs, budget, search, |number, caught| {
            found[(number % count) as usize].push(caught);
            true
        });
        found
    }
}

/// Returns the statistics of a bug's searches, or `None` unless all of them caught it.
fn measure(found: &[Option<Caught>]) -> Option<SearchStats> {
    let sorted = |of: fn(&Caught) -> u64| {
        let mut all: Vec<u64> = found.iter().flatten().map(of).collect();
        all.sort_unstable();
        all
    };
    let seeds = sorted(|one| one.seeds);
    let runs = sorted(|one| one.runs);
    let middle = SEARCHES as usize / 2;
    let runs_max = *runs.get(SEARCHES as usize - 1)?;
    Some(SearchStats { seeds: seeds[middle], runs: runs[middle], runs_max })
}

fn parse_shard(text: &str) -> Result<Shard, &'static str> {
    const EXPECTED: &str = "expected NUMBER/COUNT with a number from 1 to the count, such as 1/4";
    let (number, count) = text.split_once('/').ok_or(EXPECTED)?;
    match (number.parse(), count.parse()) {
        (Ok(number), Ok(count)) if (1..=count).contains(&number) => Ok(Shard { number, count }),
        _ => Err(EXPECTED),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_number_lies_within_the_count() {
        assert_eq!(parse_shard("2/4"), Ok(Shard { number: 2, count: 4 }));
        for text in ["0/4", "5/4", "1/0", "4", "a/b"] {
            assert!(parse_shard(text).is_err(), "{text}");
        }
    }
}
