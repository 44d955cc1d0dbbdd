//! The summary of mass-failure runs, including the outage of each partition and feature.

use std::collections::BTreeMap;
use std::time::Duration;

use super::recovery::{RecoveryTimes, seconds};
use super::{speed_line, summary_line};
use crate::cli::exit;
use crate::worlds::cluster::{MassFailureStats, Outcome, Survivors};

/// The statistics of the mass-failure runs so far.
#[derive(Default)]
pub(super) struct MassFailureSummary {
    seeds: u64,
    simulated: Duration,
    /// Number of vacuous runs.
    vacuous: u64,
    acknowledged: u64,
    read: u64,
    lost: u64,
    outages: BTreeMap<Survivors, Vec<Option<Duration>>>,
    recoveries: RecoveryTimes,
    violations: BTreeMap<&'static str, u64>,
}

impl MassFailureSummary {
    pub(super) fn add(&mut self, outcome: &Outcome, stats: &MassFailureStats) {
        self.seeds += 1;
        self.simulated += outcome.simulated;
        self.vacuous += u64::from(stats.is_vacuous());
        self.acknowledged += stats.acknowledged;
        self.read += outcome.messages.1;
        self.lost += outcome.messages.2;
        self.recoveries.add(stats);
        for &(class, gap) in &stats.gaps {
            self.outages.entry(class).or_default().push(gap);
        }
        for &invariant in outcome.violations.keys() {
            *self.violations.entry(invariant).or_insert(0) += 1;
        }
    }

    pub(super) fn seeds(&self) -> u64 {
        self.seeds
    }

    pub(super) fn print(&mut self, elapsed: Option<Duration>) {
        println!("{}", summary_line(self.seeds, elapsed));
        println!("{}", speed_line(self.simulated, elapsed));
        let Self { acknowledged, read, lost, .. } = self;
        println!("acknowledged: {acknowledged}, read back: {read}, lost with all replicas: {lost}");
        println!(
            "| surviving replicas | partitions | share | writable again after: p50 | p99 | max | \
             never |"
        );
        println!("|---|---|---|---|---|---|---|");
        let all: usize = self.outages.values().map(Vec::len).sum();
        for (class, gaps) in &self.outages {
            let mut durations: Vec<Duration> = gaps.iter().flatten().copied().collect();
            durations.sort();
            let [p50, p99, max] = [50, 99, 100].map(|percent| seconds(&durations, percent));
            let left = match class {
                Survivors::Left(left) => format!("{left}"),
                Survivors::NoQuorum(left) => format!("{left}, and no metadata quorum"),
            };
            let count = gaps.len();
            let never = gaps.len() - durations.len();
            let share = 100.0 * count as f64 / all as f64;
            println!("| {left} | {count} | {share:.1} % | {p50} | {p99} | {max} | {never} |");
        }
        self.recoveries.print();
        let violated: Vec<_> =
            self.violations.iter().map(|(what, count)| format!("{what} {count}")).collect();
        let violated = if violated.is_empty() { "none".to_owned() } else { violated.join(", ") };
        println!("violated: {violated}; vacuous runs: {}", self.vacuous);
    }

    pub(super) fn exit_code(&self) -> u8 {
        match exit::of_violations(self.violations.keys().copied()) {
            0 if self.vacuous > 0 => exit::COVERAGE,
            code => code,
        }
    }
}
