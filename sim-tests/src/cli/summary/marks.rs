//! The marked, rare branches that the runs of one world have taken.

use std::collections::BTreeMap;

use crate::cli::exit;
use crate::invariants::wording::list;
use crate::worlds::cluster::Outcome;

/// The number of runs with faults from which a sweep must hit every mark of its world.
const RUNS_FOR_ALL: u64 = 500;

pub(super) struct MarkSummary {
    runs: u64,
    /// The number of runs that hit each mark.
    hits: BTreeMap<&'static str, u64>,
}

impl MarkSummary {
    pub(super) fn new(marks: &[&'static str]) -> Self {
        Self { runs: 0, hits: marks.iter().map(|mark| (*mark, 0)).collect() }
    }

    pub(super) fn add(&mut self, outcome: &Outcome) {
        self.runs += u64::from(outcome.has_faults);
        outcome.marks.keys().for_each(|mark| *self.hits.entry(mark).or_default() += 1);
    }

    /// Prints the marks, and returns a failure if a long sweep `must_hit_all` and has not.
    pub(super) fn report(&self, must_hit_all: bool) -> u8 {
        let (hit, missed): (Vec<_>, Vec<_>) = self.hits.iter().partition(|(_, runs)| **runs > 0);
        let hit = list(hit.iter().map(|(mark, runs)| format!("{mark} {runs}")));
        println!("runs that hit each mark: {hit}");
        println!("marks never hit: {}", list(missed.iter().map(|(mark, _)| mark)));
        if must_hit_all && self.runs >= RUNS_FOR_ALL && !missed.is_empty() {
            println!("vacuous: a sweep of {RUNS_FOR_ALL} or more seeds must hit every mark");
            return exit::COVERAGE;
        }
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_sweep_fails_on_a_mark_that_is_never_hit() {
        let hits =
            |mark| Outcome { has_faults: true, marks: [(mark, 1)].into(), ..Outcome::default() };
        let mut summary = MarkSummary::new(&["usual", "rare"]);
        (1..RUNS_FOR_ALL).for_each(|_| summary.add(&hits("usual")));
        assert_eq!(summary.report(true), 0);
        summary.add(&hits("usual"));
        assert_eq!([summary.report(true), summary.report(false)], [exit::COVERAGE, 0]);
        summary.add(&hits("rare"));
        assert_eq!(summary.report(true), 0);
    }
}
