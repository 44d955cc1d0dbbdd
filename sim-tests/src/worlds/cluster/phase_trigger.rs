//! Triggers that fire when any machine enters a given protocol phase.

use tokio::sync::oneshot;

use super::sync_trigger::ArmedTrigger;
use crate::coverage::{Coverage, Phase};
use crate::time::elapsed;

/// The phase coverage of a run, and the triggers that wait for a phase.
#[derive(Default)]
pub(super) struct PhaseTriggers {
    pub(super) coverage: Coverage,
    triggers: Vec<ArmedTrigger<Phase>>,
}

impl PhaseTriggers {
    /// Arms a trigger that skips `passes` occurrences of `phase`, then resolves to the next machine
    /// that enters the phase.
    pub(super) fn arm(&mut self, phase: Phase, passes: u64) -> oneshot::Receiver<usize> {
        let (armed, fired) = ArmedTrigger::new(phase, passes);
        self.triggers.push(armed);
        fired
    }

    /// Records that a machine entered a phase, and fires the triggers that are due.
    pub(super) fn on_phase(&mut self, machine: usize, phase: Phase) {
        self.coverage.on_phase(phase, elapsed());
        let due = self.triggers.extract_if(.., |armed| armed.point == phase && armed.is_due());
        due.for_each(|armed| armed.fire(machine));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trigger_skips_occurrences_and_reports_the_next_machine() {
        madsim::runtime::Runtime::new().block_on(async {
            let mut phases = PhaseTriggers::default();
            let mut fired = phases.arm(Phase::Trim, 1);
            phases.on_phase(0, Phase::Trim);
            phases.on_phase(1, Phase::Match);
            assert!(fired.try_recv().is_err());
            phases.on_phase(2, Phase::Trim);
            assert_eq!(fired.try_recv(), Ok(2));
        });
    }
}
