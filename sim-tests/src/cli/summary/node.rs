//! The summary of single-node runs.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{percentile, speed_line, summary_line};
use crate::cli::exit;
use crate::history::KINDS;
use crate::worlds::single_node::Outcome;

/// Minimum sweep size, in seeds, at which every kind of client activity must have occurred.
const SEEDS_FOR_ALL_KINDS: u64 = 50;

/// The statistics of the single-node runs so far.
#[derive(Default)]
pub(super) struct NodeSummary {
    seeds: u64,
    vacuous: u64,
    simulated: Duration,
    events: u64,
    stored: usize,
    seen: u64,
    acknowledged: u64,
    activity: BTreeMap<&'static str, u64>,
    starts: u64,
    faults: BTreeMap<&'static str, u64>,
    violations: BTreeMap<&'static str, u64>,
    writable_after: Vec<Duration>,
}

impl NodeSummary {
    pub(super) fn seeds(&self) -> u64 {
        self.seeds
    }

    pub(super) fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        self.vacuous += u64::from(outcome.vacuous.is_some());
        self.simulated += outcome.simulated;
        self.events += outcome.events;
        self.stored += outcome.stored;
        self.seen += outcome.seen;
        self.acknowledged += outcome.acknowledged;
        self.starts += outcome.starts;
        self.writable_after.push(outcome.writable_after);
        for (&kind, count) in &outcome.activity {
            *self.activity.entry(kind).or_insert(0) += count;
        }
        for (&class, count) in &outcome.faults {
            *self.faults.entry(class).or_insert(0) += count;
        }
        for &invariant in outcome.violations.keys() {
            *self.violations.entry(invariant).or_insert(0) += 1;
        }
    }

    /// Returns the exit code of the most severe finding.
    pub(super) fn exit_code(&self) -> u8 {
        match exit::of_violations(self.violations.keys().copied()) {
            0 if self.vacuous > 0 || !self.missing().is_empty() => exit::COVERAGE,
            code => code,
        }
    }

    /// Returns the kinds of activity that never occurred, if enough seeds ran to expect them all.
    fn missing(&self) -> Vec<&'static str> {
        if self.seeds < SEEDS_FOR_ALL_KINDS {
            return Vec::new();
        }
        let never = |kind: &&'static str| self.activity.get(kind).is_none_or(|times| *times == 0);
        KINDS.into_iter().filter(never).collect()
    }

    pub(super) fn print(&mut self, elapsed: Option<Duration>) {
        println!("{}", summary_line(self.seeds, elapsed));
        println!("{}", speed_line(self.simulated, elapsed));
        println!("events: {}, node starts: {}", self.events, self.starts);
        println!(
            "messages: {} stored, {} seen, {} acknowledged by subscribers",
            self.stored, self.seen, self.acknowledged
        );
        let activity: Vec<_> =
            self.activity.iter().map(|(kind, n)| format!("{kind} {n}")).collect();
        println!("client activity: {}", activity.join(", "));
        let faults: Vec<_> = self.faults.iter().map(|(class, n)| format!("{class} {n}")).collect();
        println!("faults: {}", if faults.is_empty() { "none".into() } else { faults.join(", ") });
        self.writable_after.sort();
        let [p50, p99, max] =
            [50, 99, 100].map(|percent| percentile(&self.writable_after, percent));
        println!("all writable after healing: p50 {p50:.1?}, p99 {p99:.1?}, max {max:.1?}");
        println!("vacuous: {}", self.vacuous);
        for kind in self.missing() {
            println!("vacuous: never occurred in any seed: {kind}");
        }
        for (invariant, count) in &self.violations {
            println!("violated: {invariant} in {count} seeds");
        }
        if self.violations.is_empty() {
            println!("violated: none");
        }
    }
}
