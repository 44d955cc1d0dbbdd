//! NodesGoOn: a node exits permanently only if it was decommissioned, its version is too old, or
//! its disk is defective.

use sprawl_core::cluster::event::Halt;

use super::Findings;

/// The exit of a process that was not killed.
#[derive(Clone, Debug)]
pub(crate) struct ProcessExit {
    pub(crate) machine: usize,
    /// The reason that the process reported.
    pub(crate) reason: String,
    /// Whether the node was asked to decommission.
    pub(crate) decommissioning: bool,
    /// Whether the process ran an older version.
    pub(crate) is_old: bool,
}

impl ProcessExit {
    /// Whether the node halted after a decommission, or was rejected for a retired disk id.
    pub(crate) fn is_decommissioned(&self) -> bool {
        self.reason.contains(&Halt::Retired.to_string()) || self.reason.contains("retired")
    }

    /// Whether the node exited because of a requested decommission.
    pub(super) fn has_left(&self) -> bool {
        self.decommissioning && self.is_decommissioned()
    }

    /// Whether an old node exited because the cluster's feature level is above what it supports.
    pub(crate) fn is_outdated(&self) -> bool {
        self.is_old && self.reason.contains("feature level")
    }

    /// Checks the exit of a node whose disk has no known defect.
    pub(crate) fn check(&self, findings: &Findings) {
        let failed = self.reason.contains("consensus on the metadata failed");
        let is_permanent = self.is_decommissioned() || self.reason.contains("does not start");
        if failed || is_permanent && !self.has_left() && !self.is_outdated() {
            findings.violated("NodesGoOn", format!("machine {}: {}", self.machine, self.reason));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::violations_of;

    #[test]
    fn only_decommissioned_or_outdated_nodes_may_exit_permanently() {
        let halted = format!("halted: {}", Halt::Retired);
        for (reason, [ordinary, leaves, is_old]) in [
            ("the disk failed", [true, true, true]),
            (halted.as_str(), [false, true, false]),
            ("it is retired", [false, true, false]),
            ("it does not start: feature level", [false, false, true]),
            ("it does not start", [false, false, false]),
            ("consensus on the metadata failed", [false, false, false]),
        ] {
            let holds = |leaves, is_old| {
                let exit = ProcessExit {
                    machine: 0,
                    reason: reason.to_owned(),
                    decommissioning: leaves,
                    is_old,
                };
                violations_of(|findings| exit.check(findings)).is_empty()
            };
            let found = [holds(false, false), holds(true, false), holds(false, true)];
            assert_eq!(found, [ordinary, leaves, is_old], "{reason}");
        }
    }
}
