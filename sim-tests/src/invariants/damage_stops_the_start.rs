//! DamageStopsTheStart, and CopiesAreRefused of a disk that was rolled back: the process on a disk
//! that is not whole, or not the newest, says so and ends.

use super::{Exit, Findings};

/// Why nothing may run from a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// What is broken where something runs.
    invariant: &'static str,
    /// What the process must say of it instead.
    says: &'static str,
    /// Whether a node may come up from it until others have told it.
    comes_up: bool,
}

impl Verdict {
    /// The metadata on it are damaged.
    pub(crate) const DAMAGED: Self = Self {
        invariant: "DamageStopsTheStart",
        says: "the metadata are damaged",
        comes_up: false,
    };
    /// The file that says who the node is is gone.
    pub(crate) const NAMELESS: Self = Self { says: "no identity file", ..Self::DAMAGED };
    /// It is not what the cluster knows to have run from it.
    pub(crate) const OUTDATED: Self =
        Self { invariant: "CopiesAreRefused", says: "rolled back", comes_up: true };

    /// A node has come up from the disk.
    pub(crate) fn runs(self, machine: usize, findings: &Findings) {
        if !self.comes_up {
            let detail = format!("machine {machine} runs, and does not say: {}", self.says);
            findings.violated(self.invariant, detail);
        }
    }

    /// Its process has ended. Who was told to leave may find that it has left, whatever its disk
    /// holds.
    pub(crate) fn ended(self, exit: &Exit, findings: &Findings) {
        if !exit.has_left() && !exit.reason.contains(self.says) {
            let detail =
                format!("machine {}: {}, and not: {}", exit.machine, exit.reason, self.says);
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
