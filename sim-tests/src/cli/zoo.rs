//! `zoo`: each planted bug must be caught by the invariant that it breaks, within its budget, and
//! not much later than it used to be.

use std::time::{Duration, Instant};

use clap::Args;
use sprawl_core::zoo::plant;

use super::determinism::pair;
use super::sweep::side_by_side;
use super::{exit, span};
use crate::case::{Kind, Origin};
use crate::condition;
use crate::gossip::{self, Profile, Settings};
use crate::world::apart;
use crate::zoo::{self, Measured, Planted, Record, World, ZOO};

/// Within how many runs each is caught.
const RUNS_MAX: usize = 200;
/// How many times each bug is sought, from other seeds each time, for the median.
const STARTS: u64 = 10;
/// How far apart the starts are.
const STRIDE: u64 = 100_000;

#[derive(Args)]
pub(super) struct Zoo {
    /// Only these
    #[arg(long, value_delimiter = ',', value_parser = zoo::named)]
    bug: Vec<&'static Planted>,
    /// Seek each bug from the seed that showed it last, and begin no other search after this long
    #[arg(long, value_parser = span)]
    budget: Option<Duration>,
    /// Run the seeds whose plans have this, instead of what the bug is known to need
    #[arg(long, value_name = "CONDITION", value_delimiter = ',', value_parser = condition::named)]
    with: Vec<String>,
    /// How many searches at once [default: one a core]
    #[arg(long)]
    jobs: Option<usize>,
    /// Keep the medians in sim-tests/zoo.txt, because they are meant to be new
    #[arg(long, conflicts_with_all = ["budget", "with"])]
    bless: bool,
}

/// A search that was not in vain.
#[derive(Clone, Copy)]
struct Caught {
    by: u64,
    /// After how many seeds, and how many of them were run.
    seeds: u64,
    runs: u64,
}

impl Zoo {
    pub(super) fn run(self) -> u8 {
        self.try_run().unwrap_or_else(|error| {
            eprintln!("the medians could not be read or kept: {error}");
            exit::USAGE
        })
    }

    fn try_run(&self) -> std::io::Result<u8> {
        let bugs = if self.bug.is_empty() { ZOO.iter().collect() } else { self.bug.clone() };
        let (mut record, began) = (Record::read()?, Instant::now());
        let known = |bug: &Planted, _| record.0.get(&bug.id()).map_or(0, |known| known.shown_by);
        let again = self.seek_all(&bugs, u64::from(self.budget.is_some()), None, known);
        let left = self.budget.map(|budget| budget.saturating_sub(began.elapsed()));
        let anew = self.seek_all(&bugs, STARTS, left, |_, start| start * STRIDE);
        let mut failed = Vec::new();
        for ((bug, again), anew) in bugs.iter().zip(again).zip(anew) {
            let (id, all) = (bug.id(), [&again[..], &anew[..]].concat());
            let (times, starts) = (all.iter().flatten().count(), all.len());
            print!("{id:<28} {:<26} caught in {times} of {starts} starts", bug.invariant);
            let mut is_worse = false;
            if let Some(now) = measure(&anew) {
                print!(", median {} seeds ({} run)", now.seeds, now.runs);
                if let Some(before) = record.0.insert(id.clone(), now) {
                    print!(", was {}", before.seeds);
                    is_worse = !self.bless && now.is_worse_than(&before);
                }
            }
            println!();
            failed.extend((times < starts || is_worse).then_some(id));
        }
        if self.bless {
            record.0.retain(|id, _| zoo::named(id).is_ok());
            record.keep()?;
        }
        let (good, seconds) = (bugs.len() - failed.len(), began.elapsed().as_secs());
        println!("zoo: {good} of {} bugs caught in time, in {seconds} s", bugs.len());
        if failed.is_empty() {
            return Ok(0);
        }
        println!("missed, or caught much later than before: {}", failed.join(","));
        Ok(exit::COVERAGE)
    }

    /// Seeks each bug so many times, round by round, and says what came of each search.
    fn seek_all(
        &self,
        bugs: &[&Planted],
        starts: u64,
        budget: Option<Duration>,
        from: impl Fn(&Planted, u64) -> u64 + Sync,
    ) -> Vec<Vec<Option<Caught>>> {
        let (count, mut found) = (bugs.len() as u64, vec![Vec::new(); bugs.len()]);
        let seek = |number: u64| {
            let (bug, began) = (bugs[(number % count) as usize], Instant::now());
            let from = from(bug, number / count);
            let caught = self.seek(bug, from);
            let what = match caught {
                Some(Caught { by, runs, .. }) => format!("caught by seed {by}, run {runs}"),
                None => format!("not caught within {RUNS_MAX} runs"),
            };
            println!("{} from {from} on: {what}, {:.1?}", bug.id(), began.elapsed());
            caught
        };
        side_by_side(0..starts * count, self.jobs, budget, seek, |number, caught| {
            found[(number % count) as usize].push(caught);
            true
        });
        found
    }

    /// Runs seeds from `from` on until the bug's invariant speaks.
    fn seek(&self, bug: &Planted, from: u64) -> Option<Caught> {
        let shown = (from..from + STRIDE).filter_map(|seed| Some((seed, self.shows(bug, seed)?)));
        let (runs, (by, _)) = (1..).zip(shown.take(RUNS_MAX)).find(|(_, (_, shows))| *shows)?;
        Some(Caught { by, seeds: by - from + 1, runs })
    }

    /// Whether a seed shows a bug; nothing where it is not worth a run.
    fn shows(&self, bug: &Planted, seed: u64) -> Option<bool> {
        let plant = || plant(Some(bug.bug));
        let worthy = |kind| {
            let case = Origin { seed, kind, calm: false, nodes: None, chaos: None }.case();
            let has_all = match self.with.is_empty() {
                true => bug.needs.iter().all(|name| case.has(name)),
                false => self.with.iter().all(|name| case.has(name)),
            };
            has_all.then_some(case)
        };
        Some(match bug.world {
            World::Node => worthy(Kind::Node)?.breaks(bug.invariant, plant),
            World::Cluster => worthy(Kind::Cluster)?.breaks(bug.invariant, plant),
            World::Churn if Settings::of_seed(seed).profile != Profile::Churn => return None,
            World::Gossip | World::Churn => apart(|| {
                plant();
                gossip::run(&Settings::of_seed(seed)).violations.contains_key(bug.invariant)
            }),
            World::Twice => {
                worthy(Kind::Cluster)?;
                let run = ["replay", &seed.to_string(), "--world", "cluster", "--bug", &bug.id()];
                pair(None, &run, &[]).is_ok_and(|(first, second)| first != second)
            }
        })
    }
}

/// What the searches from all starts came to, if each of them caught the bug.
fn measure(found: &[Option<Caught>]) -> Option<Measured> {
    let sorted = |of: fn(&Caught) -> u64| {
        let mut all: Vec<u64> = found.iter().flatten().map(of).collect();
        all.sort_unstable();
        all
    };
    let (seeds, runs, by) = (sorted(|one| one.seeds), sorted(|one| one.runs), sorted(|one| one.by));
    let (middle, runs_max) = (STARTS as usize / 2, *runs.get(STARTS as usize - 1)?);
    Some(Measured { seeds: seeds[middle], runs: runs[middle], runs_max, shown_by: by[0] })
}
