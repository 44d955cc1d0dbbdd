//! The summary of runs of the ageing world.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{list_counts, speed_line, summary_line};
use crate::cli::exit;
use crate::invariants::costs::Peaks;
use crate::worlds::cluster::Outcome;

#[derive(Default)]
pub(super) struct AgeingSummary {
    seeds: u64,
    simulated: Duration,
    events: u64,
    peaks: Peaks,
    violations: BTreeMap<&'static str, u64>,
}

impl AgeingSummary {
    pub(super) fn seeds(&self) -> u64 {
        self.seeds
    }

    pub(super) fn add(&mut self, outcome: &Outcome, peaks: &Peaks) {
        self.seeds += 1;
        self.simulated += outcome.simulated;
        self.events += outcome.events;
        peaks.iter().for_each(|sample| self.peaks.add(sample));
        for invariant in outcome.violations.keys() {
            *self.violations.entry(invariant).or_default() += 1;
        }
    }

    /// Prints the summary, and returns the exit code.
    pub(super) fn report(&self, elapsed: Option<Duration>) -> u8 {
        println!("{}", summary_line(self.seeds, elapsed));
        println!("{}", speed_line(self.simulated, elapsed));
        println!("events: {}; the costs nearest to their budgets:", self.events);
        for sample in self.peaks.iter() {
            println!("  {sample}");
        }
        println!("violated: {}", list_counts(&self.violations));
        exit::of_violations(self.violations.keys().copied())
    }
}
