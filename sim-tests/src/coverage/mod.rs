//! Fault coverage: which fault classes a sweep has injected during which protocol phases.
//!
//! A fault hits a phase if the two occur within one second of each other, anywhere in the cluster.
//! That is about the duration of an election, an ISR change or a snapshot transfer.

mod exemptions;
pub(crate) mod marks;
mod phase;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

pub(crate) use exemptions::exemption;
pub(crate) use phase::Phase;

/// Longest time between a fault and a protocol phase for the two to count as coinciding (a hit).
const HIT_WINDOW: Duration = Duration::from_secs(1);

/// Tracks the coverage of one run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage {
    last_seen: [Option<Duration>; Phase::COUNT],
    recent: VecDeque<RecentFault>,
    counts: CoverageCounts,
}

/// A fault recent enough to coincide with a protocol phase that occurs next.
#[derive(Clone, Copy, Debug)]
struct RecentFault {
    at: Duration,
    class: &'static str,
    /// Bit set of the phases that this fault has already hit.
    hit: u32,
}

/// Coverage counts: the occurrences of each phase, and the faults of each class that hit it.
#[derive(Clone, Debug, Default)]
pub(crate) struct CoverageCounts {
    pub(crate) phases: [u64; Phase::COUNT],
    pub(crate) cells: BTreeMap<(&'static str, Phase), u64>,
}

impl Coverage {
    /// Records an occurrence of a phase.
    pub(crate) fn on_phase(&mut self, phase: Phase, now: Duration) {
        self.last_seen[phase as usize] = Some(now);
        self.counts.phases[phase as usize] += 1;
        while self.recent.front().is_some_and(|fault| now.saturating_sub(fault.at) > HIT_WINDOW) {
            self.recent.pop_front();
        }
        for fault in &mut self.recent {
            self.counts.record_hit(fault, phase);
        }
    }

    /// Records an injected fault.
    pub(crate) fn on_fault(&mut self, class: &'static str, now: Duration) {
        let mut fault = RecentFault { at: now, class, hit: 0 };
        for phase in Phase::ALL {
            let newest = self.last_seen[phase as usize];
            if newest.is_some_and(|newest| now.saturating_sub(newest) <= HIT_WINDOW) {
                self.counts.record_hit(&mut fault, phase);
            }
        }
        self.recent.push_back(fault);
    }

    /// Returns the counts so far.
    pub(crate) fn counts(&self) -> CoverageCounts {
        self.counts.clone()
    }
}

impl CoverageCounts {
    fn record_hit(&mut self, fault: &mut RecentFault, phase: Phase) {
        let bit = 1 << phase as u32;
        if fault.hit & bit == 0 {
            fault.hit |= bit;
            *self.cells.entry((fault.class, phase)).or_insert(0) += 1;
        }
    }

    /// Adds the counts of another run.
    pub(crate) fn add(&mut self, other: &Self) {
        for (sum, count) in self.phases.iter_mut().zip(other.phases) {
            *sum += count;
        }
        for (&cell, count) in &other.cells {
            *self.cells.entry(cell).or_insert(0) += count;
        }
    }

    /// Returns the run's coverage signature: the binary order of magnitude of the count of each
    /// phase, and of each pair of fault class and phase.
    pub(crate) fn signature(&self) -> impl Iterator<Item = (&'static str, &'static str, u32)> {
        let magnitude = |count: u64| u64::BITS - count.leading_zeros();
        let phases = Phase::ALL.into_iter().zip(self.phases);
        let phases = phases.map(|(phase, count)| ("", phase.name(), count));
        let cells = self.cells.iter().map(|(&(class, phase), &count)| (class, phase.name(), count));
        let met = phases.chain(cells).filter(|(.., count)| *count > 0);
        met.map(move |(class, phase, count)| (class, phase, magnitude(count)))
    }

    /// Returns the number of faults of a class that hit a phase.
    pub(crate) fn hits(&self, class: &'static str, phase: Phase) -> u64 {
        self.cells.get(&(class, phase)).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn fault_hits_phases_within_one_second_before_or_after() {
        let mut coverage = Coverage::default();
        coverage.on_phase(Phase::Cut, at(100));
        coverage.on_phase(Phase::Trim, at(1_000));
        coverage.on_fault("pause", at(1_500));
        coverage.on_phase(Phase::Lead, at(2_500));
        coverage.on_phase(Phase::Match, at(2_501));
        let counts = coverage.counts();
        assert_eq!(counts.hits("pause", Phase::Cut), 0, "the phase was too early");
        assert_eq!(counts.hits("pause", Phase::Trim), 1);
        assert_eq!(counts.hits("pause", Phase::Lead), 1);
        assert_eq!(counts.hits("pause", Phase::Match), 0, "the phase was too late");
        assert_eq!(counts.hits("crash", Phase::Trim), 0, "no crash was injected");
    }

    #[test]
    fn fault_counts_once_per_phase() {
        let mut coverage = Coverage::default();
        coverage.on_phase(Phase::Trim, at(0));
        coverage.on_fault("pause", at(10));
        (20..30).for_each(|ms| coverage.on_phase(Phase::Trim, at(ms)));
        let mut sum = coverage.counts();
        assert_eq!(sum.hits("pause", Phase::Trim), 1);
        assert_eq!(sum.phases[Phase::Trim as usize], 11);
        sum.add(&coverage.counts());
        assert_eq!(sum.hits("pause", Phase::Trim), 2);
    }

    #[test]
    fn phases_are_listed_in_order_and_have_unique_names() {
        for (at, phase) in Phase::ALL.into_iter().enumerate() {
            assert_eq!(phase as usize, at);
            assert!(Phase::ALL.iter().filter(|other| other.name() == phase.name()).count() == 1);
        }
    }
}
