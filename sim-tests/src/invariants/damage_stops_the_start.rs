//! DamageStopsTheStart, and CopiesAreRefused for rolled-back disks: a process on a corrupt or
//! outdated disk exits with an error that names the problem.

use super::{Findings, ProcessExit};

/// A disk defect that must make the node refuse to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskDefect {
    /// The invariant that is violated if a node runs from the disk.
    invariant: &'static str,
    /// Text that the exit reason must contain.
    expected_error: &'static str,
    /// Whether the node may start, and run until its peers reject it.
    may_start: bool,
}

impl DiskDefect {
    /// The metadata on the disk is corrupt.
    pub(crate) const CORRUPT_METADATA: Self = Self {
        invariant: "DamageStopsTheStart",
        expected_error: "the metadata are damaged",
        may_start: false,
    };
    /// The segment store's log lacks frames that were synced.
    pub(crate) const LOST_SYNCS: Self =
        Self { expected_error: "is corrupt", ..Self::CORRUPT_METADATA };
    /// The identity file is missing.
    pub(crate) const NO_IDENTITY: Self =
        Self { expected_error: "no identity file", ..Self::CORRUPT_METADATA };
    /// The disk is older than the boot that the cluster has registered.
    pub(crate) const ROLLED_BACK: Self =
        Self { invariant: "CopiesAreRefused", expected_error: "rolled back", may_start: true };

    /// Reports a violation if a node is running from the defective disk when it should have exited.
    pub(crate) fn check_running(self, machine: usize, findings: &Findings) {
        if !self.may_start {
            self.on_serving(machine, findings);
        }
    }

    /// Reports that a node serves from the defective disk.
    pub(crate) fn on_serving(self, machine: usize, findings: &Findings) {
        let error = self.expected_error;
        let detail = format!("machine {machine} is running, but should have exited with '{error}'");
        findings.violated(self.invariant, detail);
    }

    /// Checks that the exit reason names the disk defect. A decommissioned node may report its
    /// decommission instead, whatever its disk holds.
    pub(crate) fn check_exit(self, exit: &ProcessExit, findings: &Findings) {
        if !exit.has_left() && !exit.reason.contains(self.expected_error) {
            let detail = format!(
                "machine {} exited with '{}', expected '{}'",
                exit.machine, exit.reason, self.expected_error
            );
            findings.violated(self.invariant, detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::ExitCause::{Fatal, Retired};
    use crate::invariants::fixtures::{HOLDS, violations_of};

    #[test]
    fn only_a_rolled_back_disk_may_start() {
        assert_eq!(
            violations_of(|findings| DiskDefect::ROLLED_BACK.check_running(0, findings)),
            HOLDS
        );
        assert_eq!(
            violations_of(|findings| DiskDefect::NO_IDENTITY.check_running(0, findings)),
            ["DamageStopsTheStart"]
        );
    }

    #[test]
    fn exit_reason_must_name_the_defect() {
        let ended = |reason: &str, cause, leaves| {
            let exit = ProcessExit {
                machine: 0,
                reason: reason.to_owned(),
                cause,
                decommissioning: leaves,
                is_old: false,
                was_wiped: false,
                has_moved: false,
            };
            violations_of(|findings| DiskDefect::ROLLED_BACK.check_exit(&exit, findings))
        };
        assert_eq!(
            [ended("it was rolled back", Fatal, false), ended("it is retired", Retired, true)],
            [HOLDS; 2]
        );
        assert_eq!(ended("it is retired", Retired, false), ["CopiesAreRefused"]);
    }
}
