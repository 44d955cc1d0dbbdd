//! Short plans for a single node: the seed's full plan, compressed to a few simulated seconds.

use super::{FaultKind, NodePlan, SimRng, expand};

/// Duration of the fault phase of a short plan.
pub(super) const CHAOS_MS: u64 = 10_000;
/// Factor by which a full plan's times are divided.
const SPEEDUP: u64 = expand::CHAOS_MS / CHAOS_MS;
/// Fault-free time at the start, in which clients store their first messages.
const WARM_UP_MS: u64 = 1_500;
/// Share of the full plan's faults that are kept. The fault rate is three times the full plan's.
const FAULTS_PERCENT: u64 = 50;
/// RNG stream that selects which of the full plan's faults are kept.
const STREAM: u64 = 5;

impl NodePlan {
    /// Returns the short plan of a seed; `calm` leaves all faults out.
    pub(crate) fn short_of_seed(seed: u64, calm: bool) -> Self {
        let mut plan = Self::of_seed(seed, calm);
        plan.chaos_ms = CHAOS_MS;
        if !calm {
            // Sampled again to drop the full plan's outage of several minutes, if it has one.
            plan.faults = expand::faults(seed);
        }
        let mut rng = SimRng::new(seed, STREAM);
        plan.faults.retain(|_| rng.percent(FAULTS_PERCENT));
        for fault in &mut plan.faults {
            fault.at_ms = WARM_UP_MS + fault.at_ms * (CHAOS_MS - WARM_UP_MS) / expand::CHAOS_MS;
            fault.what.shorten();
        }
        plan.compress_workload();
        plan.bucket.iter_mut().for_each(|object_store| object_store.compress(SPEEDUP));
        plan
    }

    /// Reports whether the fault phase is no longer than a short plan's.
    pub(crate) fn is_short(&self) -> bool {
        self.chaos_ms <= CHAOS_MS
    }

    /// Brings forward late clients and periodic work, so that they run within the shortened fault
    /// phase.
    fn compress_workload(&mut self) {
        for publisher in &mut self.publishers {
            publisher.at_ms /= SPEEDUP;
        }
        // One publisher runs during the warm-up, so that the first fault has data to threaten.
        self.publishers[0].at_ms = 0;
        for subscriber in &mut self.subscribers {
            subscriber.at_ms /= SPEEDUP;
        }
        for retention_ms in self.keeping.iter_mut().filter_map(|topic| topic.retention_ms.as_mut())
        {
            *retention_ms = (*retention_ms / SPEEDUP).max(1_000);
        }
        if let Some(greedy) = &mut self.greedy {
            greedy.every_ms /= 2;
        }
        if let Some(administrator) = &mut self.administrator {
            administrator.pause_ms = (administrator.pause_ms / 2).max(100);
        }
    }
}

impl FaultKind {
    /// Shortens the fault so that the node is up for as large a share of the run as in a full plan.
    fn shorten(&mut self) {
        match self {
            FaultKind::Crash { down_ms: ms }
            | FaultKind::PowerFailure { down_ms: ms }
            | FaultKind::PowerAnswered { down_ms: ms, .. }
            | FaultKind::Pause { for_ms: ms }
            | FaultKind::NoSpace { for_ms: ms }
            | FaultKind::Stall { for_ms: ms }
            | FaultKind::Memory { for_ms: ms, .. }
            | FaultKind::Cut { for_ms: ms } => {
                *ms = (*ms * 100 / (SPEEDUP * FAULTS_PERCENT)).max(10)
            }
            FaultKind::ClockJump { .. }
            | FaultKind::SyncError
            | FaultKind::BitFlip { .. }
            | FaultKind::Misdirect { .. }
            | FaultKind::LostWrite { .. }
            | FaultKind::BadSector { .. } => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn short_plans_have_every_fault_class_inside_the_fault_phase() {
        let mut classes = BTreeSet::new();
        for seed in 0..200 {
            let plan = NodePlan::short_of_seed(seed, false);
            assert!(plan.is_short() && !NodePlan::of_seed(seed, false).is_short());
            assert!(plan.faults.is_sorted_by_key(|fault| fault.at_ms));
            assert!(plan.faults.iter().all(|fault| (WARM_UP_MS..=CHAOS_MS).contains(&fault.at_ms)));
            assert!(plan.subscribers.iter().all(|subscriber| subscriber.at_ms < CHAOS_MS));
            assert_eq!(NodePlan::short_of_seed(seed, true).faults, []);
            classes.extend(plan.faults.iter().map(|fault| fault.what.class()));
        }
        assert_eq!(classes, expand::classes().into_iter().collect());
    }
}
