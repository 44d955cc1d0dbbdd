//! Triggers that fire when any machine enters a given protocol phase.

use tokio::sync::oneshot;

use super::trap::Armed;
use crate::coverage::{Coverage, Phase};
use crate::time::elapsed;

/// The phase coverage of a run, and the triggers that wait for a phase.
#[derive(Default)]
pub(super) struct Phases {
    pub(super) coverage: Coverage,
    ambushes: Vec<Armed<Phase>>,
}

impl Phases {
    /// Arms a trigger that skips `passes` occurrences of `phase`, then resolves to the machine of
    /// the next one.
    pub(super) fn ambush(&mut self, phase: Phase, passes: u64) -> oneshot::Receiver<usize> {
        let (armed, sprung) = Armed::new(phase, passes);
        self.ambushes.push(armed);
        sprung
    }

    /// Records that a machine entered a phase, and fires the triggers that are due.
    pub(super) fn passes(&mut self, machine: usize, phase: Phase) {
        self.coverage.passes(phase, elapsed());
        let due = self.ambushes.extract_if(.., |armed| armed.point == phase && armed.is_due());
        due.for_each(|armed| armed.spring(machine));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ambush_lets_so_many_of_its_phase_pass_and_names_the_next() {
        madsim::runtime::Runtime::new().block_on(async {
            let mut phases = Phases::default();
            let mut sprung = phases.ambush(Phase::Trim, 1);
            phases.passes(0, Phase::Trim);
            phases.passes(1, Phase::Match);
            assert!(sprung.try_recv().is_err());
            phases.passes(2, Phase::Trim);
            assert_eq!(sprung.try_recv(), Ok(2));
        });
    }
}
