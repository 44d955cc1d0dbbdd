//! NodesGoOn: a node exits permanently only if it was decommissioned, its version is too old, or
//! its disk is defective.

use super::Findings;

/// The exit of a process that was not killed.
#[derive(Clone, Debug)]
pub(crate) struct Exit {
    pub(crate) machine: usize,
    /// The reason that the process reported.
    pub(crate) reason: String,
    /// Whether the node was asked to decommission.
    pub(crate) leaves: bool,
    /// Whether the process ran an older version.
    pub(crate) is_old: bool,
}

impl Exit {
    pub(crate) fn is_retired(&self) -> bool {
        self.reason.contains("retired")
    }

    /// Whether the node exited because of a requested decommission.
    pub(super) fn has_left(&self) -> bool {
        self.leaves && self.is_retired()
    }

    /// Whether an old node exited because the cluster's feature level is above what it supports.
    pub(crate) fn is_outdated(&self) -> bool {
        self.is_old && self.reason.contains("feature level")
    }

    /// Checks the exit of a node whose disk has no known defect.
    pub(crate) fn check(&self, findings: &Findings) {
        let failed = self.reason.contains("consensus on the metadata failed");
        let is_for_good = self.is_retired() || self.reason.contains("does not start");
        if failed || is_for_good && !self.has_left() && !self.is_outdated() {
            findings.violated("NodesGoOn", format!("machine {}: {}", self.machine, self.reason));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::samples::broken;

    #[test]
    fn only_who_is_told_to_leave_or_is_too_old_ends_for_good() {
        for (reason, [untold, leaves, is_old]) in [
            ("the disk failed", [true, true, true]),
            ("it is retired", [false, true, false]),
            ("it does not start: feature level", [false, false, true]),
            ("it does not start", [false, false, false]),
            ("consensus on the metadata failed", [false, false, false]),
        ] {
            let holds = |leaves, is_old| {
                let exit = Exit { machine: 0, reason: reason.to_owned(), leaves, is_old };
                broken(|findings| exit.check(findings)).is_empty()
            };
            let found = [holds(false, false), holds(true, false), holds(false, true)];
            assert_eq!(found, [untold, leaves, is_old], "{reason}");
        }
    }
}
