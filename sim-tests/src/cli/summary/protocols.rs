//! The summary of runs of the protocols world.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{list_counts, speed_line, summary_line};
use crate::cli::exit;
use crate::invariants::wording::list;
use crate::worlds::cluster::{Outcome, protocols};

/// The number of runs from which a sweep must reach every event.
const RUNS_FOR_ALL: u64 = 100;

#[derive(Default)]
pub(super) struct ProtocolsSummary {
    seeds: u64,
    simulated: Duration,
    events: BTreeMap<&'static str, u64>,
    violations: BTreeMap<&'static str, u64>,
}

impl ProtocolsSummary {
    pub(super) fn seeds(&self) -> u64 {
        self.seeds
    }

    pub(super) fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        self.simulated += outcome.simulated;
        for (event, count) in &outcome.features {
            *self.events.entry(event).or_default() += count;
        }
        for invariant in outcome.violations.keys() {
            *self.violations.entry(invariant).or_default() += 1;
        }
    }

    /// Prints the summary, and returns the exit code.
    pub(super) fn report(&self, elapsed: Option<Duration>) -> u8 {
        let missed = Vec::from_iter(protocols::events().filter(|it| !self.events.contains_key(it)));
        println!("{}", summary_line(self.seeds, elapsed));
        println!("{}", speed_line(self.simulated, elapsed));
        println!("reached: {}", list_counts(&self.events));
        println!("never reached: {}", list(&missed));
        println!("violated: {}", list_counts(&self.violations));
        if !self.violations.is_empty() {
            return exit::of_violations(self.violations.keys().copied());
        }
        if self.seeds >= RUNS_FOR_ALL && !missed.is_empty() {
            println!("vacuous: a sweep of {RUNS_FOR_ALL} or more seeds must reach every event");
            return exit::COVERAGE;
        }
        0
    }
}
