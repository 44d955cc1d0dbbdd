//! Advice to the operator: scale up or down, add partitions, a hot partition, a filling disk.
//!
//! Rules compare recent and forecast load with the thresholds. The [`Advisor`] adds hysteresis in
//! time, so that advice neither appears nor clears because of one sample.

mod model;
mod rules;
#[cfg(test)]
mod tests;
mod window;

use std::collections::BTreeMap;
use std::time::Duration;

pub use model::{Action, Advice, AdviceChange, Demand, Observation, TopicLoad};

use super::thresholds::{Adaptation, Signal, Threshold, Thresholds};
use crate::time::WallTime;
use rules::{Evidence, Finding};

/// The horizon within which a forecast peak causes scale-up advice.
pub const SCALE_UP_HORIZON: Duration = Duration::from_secs(300);
/// The horizon within which a forecast peak prevents scale-down advice.
pub const SCALE_DOWN_HORIZON: Duration = Duration::from_secs(3_600);
/// The time for which a rule must hold before its advice is raised.
const RAISE_MILLIS: u64 = 5_000;
/// The same for scale-down advice, which is costly to reverse.
const SCALE_DOWN_RAISE_MILLIS: u64 = 15 * 60_000;
/// The time for which a rule must fail before its advice clears.
const CLEAR_MILLIS: u64 = 10_000;

/// Turns observations into advice. Its memory is bounded by the size of one observation.
#[derive(Clone, Debug, Default)]
pub struct Advisor {
    evidence: Evidence,
    adaptation: Adaptation,
    /// The time since which each rule without active advice has held.
    pending: BTreeMap<Action, WallTime>,
    active: BTreeMap<Action, ActiveAdvice>,
    nodes: u32,
}

#[derive(Clone, Debug)]
struct ActiveAdvice {
    advice: Advice,
    confirmed: WallTime,
    /// The number of nodes and the configured thresholds when the advice was raised.
    raised_with: (u32, Thresholds),
}

impl Advisor {
    /// Evaluates an observation, and returns the advice that it raises or clears.
    pub fn observe(&mut self, seen: &Observation, configured: &Thresholds) -> Vec<AdviceChange> {
        self.evidence.record(seen);
        if seen.is_learning && self.active.is_empty() {
            return Vec::new();
        }
        for (signal, demand) in Signal::ALL.into_iter().zip(seen.demands) {
            if let Some(Demand { measured, near_peak, .. }) = demand {
                self.adaptation.observe(seen.time, signal, (measured, near_peak), configured);
            }
        }
        let mut changes = Vec::new();
        if self.nodes != seen.nodes || !rules::can_remove_node(seen) {
            // Unsafe or already followed: withdraw it at once, and start the long wait again.
            self.pending.remove(&Action::ScaleDown);
            let withdrawn = self.active.remove(&Action::ScaleDown);
            changes.extend(withdrawn.map(|active| AdviceChange::Cleared(active.advice)));
        }
        self.nodes = seen.nodes;
        let limits = self.effective(configured);
        let pending = std::mem::take(&mut self.pending);
        for Finding { advice, is_past } in self.evidence.findings(seen, &limits) {
            let action = advice.action.clone();
            if let Some(active) = self.active.get_mut(&action) {
                active.advice = Advice { since: active.advice.since, ..advice };
                active.confirmed = seen.time;
            } else if is_past && advice.confidence >= limits.get(Threshold::MinConfidence) {
                let began = pending.get(&action).map_or(seen.time, |began| seen.time.min(*began));
                let is_down = action == Action::ScaleDown;
                let wait = if is_down { SCALE_DOWN_RAISE_MILLIS } else { RAISE_MILLIS };
                if seen.time.0 - began.0 < wait {
                    self.pending.insert(action, began);
                    continue;
                }
                changes.push(AdviceChange::Raised(advice.clone()));
                let raised_with = (seen.nodes, configured.clone());
                self.active
                    .insert(action, ActiveAdvice { advice, confirmed: seen.time, raised_with });
            }
        }
        self.clear_stale(seen, configured, &mut changes);
        changes
    }

    /// Returns the active advice, the most urgent kind first.
    pub fn advice(&self) -> impl Iterator<Item = &Advice> {
        self.active.values().map(|active| &active.advice)
    }

    /// Returns the advised number of nodes, or `None` if no scaling advice is active.
    #[must_use]
    pub fn recommended_nodes(&self) -> Option<u32> {
        // Scale-up advice that is about to clear must not shrink a cluster that has since grown.
        let floor =
            |advice: &Advice| if advice.action == Action::ScaleDown { 0 } else { self.nodes };
        self.advice().filter_map(|advice| Some(advice.nodes?.max(floor(advice)))).max()
    }

    /// Returns the thresholds after adaptation.
    #[must_use]
    pub fn effective(&self, configured: &Thresholds) -> Thresholds {
        self.adaptation.effective(configured)
    }

    fn clear_stale(
        &mut self,
        seen: &Observation,
        configured: &Thresholds,
        changes: &mut Vec<AdviceChange>,
    ) {
        let (stale, active): (BTreeMap<_, _>, _) = std::mem::take(&mut self.active)
            .into_iter()
            .partition(|(_, active)| active.confirmed.0.abs_diff(seen.time.0) >= CLEAR_MILLIS);
        self.active = active;
        for (action, ActiveAdvice { advice, raised_with, .. }) in stale {
            let threshold = match action {
                Action::ScaleUp(signal) => Some(signal.thresholds().0),
                Action::ScaleDown => {
                    self.evidence.tightest(seen, configured).map(|signal| signal.thresholds().1)
                }
                Action::DiskFull(_) | Action::HotPartition(..) | Action::AddPartitions(_) => None,
            };
            let cleared_by_itself = raised_with.0 == seen.nodes && raised_with.1 == *configured;
            if let Some(threshold) = threshold
                && cleared_by_itself
            {
                self.adaptation.on_cleared(seen.time, threshold, advice.since, configured);
            }
            changes.push(AdviceChange::Cleared(advice));
        }
    }
}
