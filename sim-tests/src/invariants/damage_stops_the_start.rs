//! DamageStopsTheStart, and CopiesAreRefused for rolled-back disks: a process on a corrupt or
//! outdated disk exits with an error that names the problem.

use super::{Exit, Findings};

/// A defect of a disk from which no node may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// The invariant that is violated if a node runs from the disk.
    invariant: &'static str,
    /// Text that the exit reason must contain.
    says: &'static str,
    /// Whether the node may start, and run until its peers reject it.
    comes_up: bool,
}

impl Verdict {
    /// The metadata on the disk is corrupt.
    pub(crate) const DAMAGED: Self = Self {
        invariant: "DamageStopsTheStart",
        says: "the metadata are damaged",
        comes_up: false,
    };
    /// The identity file is missing.
    pub(crate) const NAMELESS: Self = Self { says: "no identity file", ..Self::DAMAGED };
    /// The disk is older than the boot that the cluster has registered.
    pub(crate) const OUTDATED: Self =
        Self { invariant: "CopiesAreRefused", says: "rolled back", comes_up: true };

    /// Checks a node that has started from the disk.
    pub(crate) fn runs(self, machine: usize, findings: &Findings) {
        if !self.comes_up {
            let detail = format!("machine {machine} is running, but should have exited with '{}'", self.says);
            findings.violated(self.invariant, detail);
        }
    }

    /// Checks the exit reason. A decommissioned node may report that instead, whatever its disk
    /// holds.
    pub(crate) fn ended(self, exit: &Exit, findings: &Findings) {
        if !exit.has_left() && !exit.reason.contains(self.says) {
            let detail =
                format!("machine {} exited with '{}', expected '{}'", exit.machine, exit.reason, self.says);
            findings.violated(self.invariant, detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::samples::{HOLDS, broken};

    #[test]
    fn only_an_older_disk_comes_up_until_it_is_told() {
        assert_eq!(broken(|findings| Verdict::OUTDATED.runs(0, findings)), HOLDS);
        assert_eq!(broken(|findings| Verdict::NAMELESS.runs(0, findings)), ["DamageStopsTheStart"]);
    }

    #[test]
    fn the_last_line_names_what_is_wrong() {
        let ended = |reason: &str, leaves| {
            let exit = Exit { machine: 0, reason: reason.to_owned(), leaves, is_old: false };
            broken(|findings| Verdict::OUTDATED.ended(&exit, findings))
        };
        assert_eq!([ended("it was rolled back", false), ended("it is retired", true)], [HOLDS; 2]);
        assert_eq!(ended("it is retired", false), ["CopiesAreRefused"]);
    }
}
