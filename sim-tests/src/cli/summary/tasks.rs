//! The summary of runs of one task world.

use std::collections::BTreeMap;
use std::time::Duration;

use super::marks::MarkSummary;
use super::{list_counts, speed_line, summary_line};
use crate::cli::exit;
use crate::worlds::cluster::Outcome;
use crate::worlds::cluster::partitions::TaskWorld;

/// The number of runs with faults from which a sweep must reach every event of its world.
const RUNS_FOR_ALL: u64 = 1_000;

pub(super) struct TaskSummary {
    world: TaskWorld,
    seeds: u64,
    seeds_with_faults: u64,
    simulated: Duration,
    steps: u64,
    requests: u64,
    events: BTreeMap<&'static str, u64>,
    faults: BTreeMap<&'static str, u64>,
    violations: BTreeMap<&'static str, u64>,
    marks: MarkSummary,
}

impl TaskSummary {
    pub(super) fn new(world: TaskWorld) -> Self {
        Self {
            world,
            seeds: 0,
            seeds_with_faults: 0,
            simulated: Duration::ZERO,
            steps: 0,
            requests: 0,
            events: BTreeMap::new(),
            faults: BTreeMap::new(),
            violations: BTreeMap::new(),
            marks: MarkSummary::new(world.marks()),
        }
    }

    pub(super) fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        self.seeds_with_faults += u64::from(outcome.has_faults);
        self.simulated += outcome.simulated;
        self.steps += outcome.events;
        self.requests += outcome.operations;
        self.marks.add(outcome);
        for (event, count) in &outcome.features {
            *self.events.entry(event).or_default() += count;
        }
        for (class, count) in &outcome.faults {
            *self.faults.entry(class).or_default() += count;
        }
        for invariant in outcome.violations.keys() {
            *self.violations.entry(invariant).or_default() += 1;
        }
    }

    /// Prints the summary, and returns the exit code. A long sweep fails if it `must_reach_all`
    /// marks and events, and has not.
    pub(super) fn report(&self, elapsed: Option<Duration>, must_reach_all: bool) -> u8 {
        let mut missed = self.world.events().to_vec();
        missed.retain(|event| !self.events.contains_key(event));
        println!("{}", summary_line(self.seeds, elapsed));
        println!("{}", speed_line(self.simulated, elapsed));
        println!("events: {}, requests before healing: {}", self.steps, self.requests);
        println!("faults: {}", list_counts(&self.faults));
        println!("reached: {}", list_counts(&self.events));
        let never = if missed.is_empty() { "none".to_owned() } else { missed.join(", ") };
        println!("never reached: {never}");
        let marks_code = self.marks.report(must_reach_all);
        println!("violated: {}", list_counts(&self.violations));
        if !self.violations.is_empty() {
            return exit::of_violations(self.violations.keys().copied());
        }
        if must_reach_all && self.seeds_with_faults >= RUNS_FOR_ALL && !missed.is_empty() {
            println!("vacuous: a sweep of {RUNS_FOR_ALL} or more seeds must reach every event");
            return exit::COVERAGE;
        }
        marks_code
    }
}
