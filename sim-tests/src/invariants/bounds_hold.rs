//! BoundsHold: each state machine passes its own invariant and bound checks after every step, and
//! so does each metadata version when it first appears.

use sprawl_core::cluster::metadata::View;
use sprawl_core::state_machine::Machine;

use super::Findings;

/// Runs the self-checks of state machines and metadata views.
pub(crate) struct BoundsHold;

impl BoundsHold {
    pub(crate) fn on_step<M: Machine>(machine: &M, findings: &Findings) {
        if let Err(broken) = machine.check() {
            let of_hops = broken.invariant == "HopBound";
            let invariant = if of_hops { "HopBound" } else { "BoundsHold" };
            findings.violated(invariant, format!("{}: {}", broken.invariant, broken.detail));
        }
    }

    /// Checks a metadata view. Once per version is enough, because views of the same version are
    /// compared, and the cost grows with the number of topics.
    pub(crate) fn on_view(view: &View, findings: &Findings) {
        if let Err(broken) = view.check() {
            findings.violated("BoundsHold", format!("view {}: {broken}", view.version));
        }
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::state_machine::InvariantViolation;
    use sprawl_core::time::{Now, Time};

    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    /// A state machine whose self-check reports the given invariant.
    struct StubMachine(Option<&'static str>);

    impl Machine for StubMachine {
        type Input = ();
        type Effect = ();

        fn handle(&mut self, _: Now, (): (), _: &mut Vec<()>) {}

        fn wakeup(&self) -> Option<Time> {
            None
        }

        fn check(&self) -> Result<(), InvariantViolation> {
            self.0.map_or(Ok(()), |invariant| {
                Err(InvariantViolation { invariant, detail: String::new() })
            })
        }
    }

    #[test]
    fn failed_self_check_is_a_violation() {
        let stepped =
            |found| violations_of(|findings| BoundsHold::on_step(&StubMachine(found), findings));
        assert_eq!(stepped(None), HOLDS);
        assert_eq!(stepped(Some("HopBound")), ["HopBound"]);
        assert_eq!(stepped(Some("a table")), ["BoundsHold"]);
    }
}
