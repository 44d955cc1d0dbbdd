//! The summary of runs of the HTTP world.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{list_counts, speed_line, summary_line};
use crate::cli::exit;
use crate::invariants::wording::list;
use crate::worlds::cluster::{HTTP_EVENTS, HttpOptions, Outcome};

/// The number of runs from which a sweep must draw every option, and reach every event. One of them
/// reads the OpenAPI document.
const RUNS_FOR_ALL: u64 = 200;

#[derive(Default)]
pub(super) struct HttpSummary {
    seeds: u64,
    simulated: Duration,
    requests: u64,
    options: HttpOptions,
    events: BTreeMap<&'static str, u64>,
    violations: BTreeMap<&'static str, u64>,
}

impl HttpSummary {
    pub(super) fn seeds(&self) -> u64 {
        self.seeds
    }

    pub(super) fn add(&mut self, outcome: &Outcome, options: &HttpOptions) {
        self.seeds += 1;
        self.simulated += outcome.simulated;
        self.requests += outcome.operations;
        self.options.drawn.extend(options.drawn.iter().cloned());
        self.options.required.extend(options.required.iter().cloned());
        for (event, count) in &outcome.features {
            *self.events.entry(event).or_default() += count;
        }
        for invariant in outcome.violations.keys() {
            *self.violations.entry(invariant).or_default() += 1;
        }
    }

    /// Prints the summary, and returns the exit code. A long sweep fails if it `must_reach_all`
    /// options and events, and has not.
    pub(super) fn report(&self, elapsed: Option<Duration>, must_reach_all: bool) -> u8 {
        let HttpOptions { drawn, required } = &self.options;
        let mut missed = Vec::from_iter(required.difference(drawn).map(String::as_str));
        let covered = required.len() - missed.len();
        missed.extend(HTTP_EVENTS.into_iter().filter(|event| !self.events.contains_key(event)));
        println!("{}", summary_line(self.seeds, elapsed));
        println!("{}", speed_line(self.simulated, elapsed));
        println!("requests: {}", self.requests);
        if !required.is_empty() {
            println!("options drawn: {covered} of {}", required.len());
        }
        println!("reached: {}", list_counts(&self.events));
        println!("never reached: {}", list(&missed));
        println!("violated: {}", list_counts(&self.violations));
        if !self.violations.is_empty() {
            return exit::of_violations(self.violations.keys().copied());
        }
        let is_complete = missed.is_empty() && !required.is_empty();
        if must_reach_all && self.seeds >= RUNS_FOR_ALL && !is_complete {
            println!("vacuous: {RUNS_FOR_ALL} seeds must draw every option and reach every event");
            return exit::COVERAGE;
        }
        0
    }
}
