//! The summary of runs of the partitions world.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{is_over_a_tenth, list_counts, speed_line, summary_line};
use crate::cli::exit;
use crate::worlds::cluster::Outcome;

#[derive(Default)]
pub(super) struct PartitionsSummary {
    seeds: u64,
    simulated: Duration,
    events: u64,
    stored: u64,
    read_back: u64,
    /// The runs whose faults threatened no acknowledged message.
    idle: u64,
    faults: BTreeMap<&'static str, u64>,
    faults_rejected: u64,
    violations: BTreeMap<&'static str, u64>,
}

impl PartitionsSummary {
    pub(super) fn seeds(&self) -> u64 {
        self.seeds
    }

    pub(super) fn add(&mut self, outcome: &Outcome) {
        let (stored, read_back, _) = outcome.messages;
        self.seeds += 1;
        self.simulated += outcome.simulated;
        self.events += outcome.events;
        self.stored += stored;
        self.read_back += read_back;
        self.idle += u64::from(outcome.stored_before_healing == 0);
        self.faults_rejected += outcome.faults_rejected;
        for (class, count) in &outcome.faults {
            *self.faults.entry(class).or_default() += count;
        }
        for invariant in outcome.violations.keys() {
            *self.violations.entry(invariant).or_default() += 1;
        }
    }

    /// Prints the summary, and returns the exit code.
    pub(super) fn report(&self, elapsed: Option<Duration>) -> u8 {
        let Self { events, stored, read_back, faults_rejected, .. } = self;
        println!("{}", summary_line(self.seeds, elapsed));
        println!("{}", speed_line(self.simulated, elapsed));
        println!("events: {events}, messages stored: {stored}, read back: {read_back}");
        println!("faults: {}; withheld: {faults_rejected}", list_counts(&self.faults));
        println!("violated: {}", list_counts(&self.violations));
        if self.violations.is_empty() && is_over_a_tenth(self.idle, self.seeds) {
            println!("vacuous: {} runs stored nothing before healing", self.idle);
            return exit::COVERAGE;
        }
        exit::of_violations(self.violations.keys().copied())
    }
}
