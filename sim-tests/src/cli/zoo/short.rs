//! `zoo --short`: measures how many planted bugs short plans catch, without cached seeds.

use std::io;
use std::time::Instant;

use super::ZooArgs;
use super::search::BugSearch;
use crate::cli::exit;
use crate::cli::sweep::run_parallel;
use crate::search::zoo::{CachedSeed, PlantedBug, SearchWorld, SeedCache};

/// Default number of runs per bug.
const RUNS: usize = 20;

impl ZooArgs {
    pub(super) fn run_short(&self) -> io::Result<u8> {
        let mut bugs = self.bugs();
        bugs.retain(|bug| bug.world.has_short_plans() || self.small.is_some());
        if bugs.is_empty() {
            eprintln!("--short needs a single-node or cluster bug; other worlds have no plans");
            return Ok(exit::USAGE);
        }
        let from = self.from.unwrap_or(0);
        let runs_max = self.runs.unwrap_or(RUNS);
        let search = |number: u64| {
            let bug = bugs[number as usize];
            let started = Instant::now();
            let in_partitions = PlantedBug { world: SearchWorld::Partitions, needs: &[], ..*bug };
            let searched = if self.partitions { &in_partitions } else { bug };
            let search = BugSearch { bug: searched, short: true, with: &self.with };
            let (caught, invariant) = match self.small {
                Some(world) => search.run_in(world, from, runs_max).unzip(),
                None => (search.run(from, runs_max), None),
            };
            let invariant = invariant.unwrap_or(bug.invariant);
            let result = caught.map_or("not caught".to_owned(), |caught| {
                format!("caught by seed {}, run {}", caught.seed, caught.runs)
            });
            println!("{:<28} {invariant:<26} {result}, {:.1?}", bug.name, started.elapsed());
            (bug, caught)
        };
        let mut results = Vec::new();
        run_parallel(0..bugs.len() as u64, self.jobs, None, search, |_, result| {
            results.push(result);
            true
        });
        for (world, is_node) in [("node", true), ("cluster", false)] {
            let searched =
                results.iter().filter(|(bug, _)| matches!(bug.world, SearchWorld::Node) == is_node);
            let caught = searched.clone().filter(|(_, caught)| caught.is_some()).count();
            let searched = searched.count();
            println!(
                "zoo: {caught} of {searched} {world} bugs caught within {runs_max} short runs"
            );
        }
        let caught: Vec<_> = results
            .iter()
            .filter_map(|(bug, caught)| Some((bug.name, caught.as_ref()?.seed)))
            .collect();
        let count = caught.len();
        let required = self.at_least.unwrap_or(bugs.len());
        if self.bless {
            for (name, seed) in caught {
                SeedCache::store(name, CachedSeed { seed, short: true })?;
            }
        }
        if count >= required {
            return Ok(0);
        }
        println!("{count} bugs were caught; at least {required} are required");
        Ok(exit::COVERAGE)
    }
}
