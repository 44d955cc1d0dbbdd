//! `zoo --short`: measures how many planted bugs short plans catch, without recorded seeds.

use std::io;
use std::time::Instant;

use super::Zoo;
use super::search::Search;
use crate::cli::exit;
use crate::cli::sweep::side_by_side;
use crate::search::zoo::{ShortSeeds, World};

/// Default number of runs per bug.
const RUNS: usize = 20;

impl Zoo {
    pub(super) fn run_short(&self) -> io::Result<u8> {
        let mut bugs = self.bugs();
        // The gossip world has no plans.
        bugs.retain(|bug| !matches!(bug.world, World::Gossip | World::Churn));
        if bugs.is_empty() {
            eprintln!("--short needs a single-node or cluster bug; gossip runs have no plans");
            return Ok(exit::USAGE);
        }
        let (from, runs_max) = (self.from.unwrap_or(0), self.runs.unwrap_or(RUNS));
        let seek = |number: u64| {
            let (bug, began) = (bugs[number as usize], Instant::now());
            let caught = Search { bug, short: true, with: &self.with }.run(from, runs_max);
            let result = caught.map_or("not caught".to_owned(), |caught| {
                format!("caught by seed {}, run {}", caught.by, caught.runs)
            });
            println!("{:<28} {:<26} {result}, {:.1?}", bug.id(), bug.invariant, began.elapsed());
            (bug, caught)
        };
        let mut results = Vec::new();
        side_by_side(0..bugs.len() as u64, self.jobs, None, seek, |_, result| {
            results.push(result);
            true
        });
        for (world, is_node) in [("node", true), ("cluster", false)] {
            let sought =
                results.iter().filter(|(bug, _)| matches!(bug.world, World::Node) == is_node);
            let caught = sought.clone().filter(|(_, caught)| caught.is_some()).count();
            let sought = sought.count();
            println!("zoo: {caught} of {sought} {world} bugs caught within {runs_max} short runs");
        }
        let caught: Vec<_> = results
            .iter()
            .filter_map(|(bug, caught)| Some((bug.id(), caught.as_ref()?.by)))
            .collect();
        let (count, required) = (caught.len(), self.at_least.unwrap_or(bugs.len()));
        if self.bless {
            let mut seeds = ShortSeeds::read()?;
            seeds.0.extend(caught);
            seeds.0.retain(|id, _| crate::search::zoo::named(id).is_ok());
            seeds.write()?;
        }
        if count >= required {
            return Ok(0);
        }
        println!("{count} bugs were caught; at least {required} are required");
        Ok(exit::COVERAGE)
    }
}
