//! NodesGoOn: a node exits permanently only if it was decommissioned, its version is too old, or
//! its disk is defective.

use sprawl_core::cluster::event::Halt;
use sprawl_core::cluster::message::JoinError;
use sprawl_io::halt::HaltCause;

use super::Findings;

/// The halts of a node whose disk id is retired.
const RETIRED: [Halt; 2] = [Halt::Retired, Halt::Refused(JoinError::Retired)];

/// The exit of a process that was not killed.
#[derive(Clone, Debug)]
pub(crate) struct ProcessExit {
    pub(crate) machine: usize,
    /// The reason that the process reported.
    pub(crate) reason: String,
    pub(crate) cause: ExitCause,
    /// Whether the node was asked to decommission.
    pub(crate) decommissioning: bool,
    /// Whether the process ran an older version.
    pub(crate) is_old: bool,
}

/// The kinds of exit that the checker tells apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExitCause {
    /// The node was decommissioned or replaced.
    Retired,
    /// The node does not support the cluster's feature level.
    UnsupportedLevel,
    ConsensusFailed,
    StartFailed,
    /// A shutdown, a disk failure or any other halt.
    Other,
}

impl ExitCause {
    pub(crate) fn of_halt(cause: Option<&HaltCause>) -> Self {
        match cause {
            Some(HaltCause::Rejected(halt)) if RETIRED.contains(halt) => Self::Retired,
            Some(HaltCause::Rejected(Halt::Refused(JoinError::Level(_)))) => Self::UnsupportedLevel,
            Some(HaltCause::ConsensusFailed(_)) => Self::ConsensusFailed,
            Some(_) | None => Self::Other,
        }
    }

    /// A fenced directory stores only the text of its halt, and each later start fails with exactly
    /// that text. The comparison therefore holds for any wording.
    pub(crate) fn of_failed_start(error: &str) -> Self {
        let is_retired = RETIRED.iter().any(|halt| halt.to_string() == error);
        if is_retired { Self::Retired } else { Self::StartFailed }
    }
}

impl ProcessExit {
    /// Whether the node halted after a decommission, or was rejected for a retired disk id.
    pub(crate) fn is_decommissioned(&self) -> bool {
        self.cause == ExitCause::Retired
    }

    /// Whether the node exited because of a requested decommission.
    pub(super) fn has_left(&self) -> bool {
        self.decommissioning && self.is_decommissioned()
    }

    /// Whether an old node exited because the cluster's feature level is above what it supports.
    pub(crate) fn is_outdated(&self) -> bool {
        self.is_old && self.cause == ExitCause::UnsupportedLevel
    }

    /// Checks the exit of a node whose disk has no known defect.
    pub(crate) fn check(&self, findings: &Findings) {
        let is_allowed = match self.cause {
            ExitCause::Retired => self.has_left(),
            ExitCause::ConsensusFailed | ExitCause::StartFailed => false,
            // The world may have upgraded the machine since its old process exited.
            ExitCause::UnsupportedLevel | ExitCause::Other => true,
        };
        if !is_allowed {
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
        let halted = |cause: HaltCause| ExitCause::of_halt(Some(&cause));
        for (cause, [ordinary, leaves, is_old]) in [
            (ExitCause::of_halt(None), [true, true, true]),
            (halted(HaltCause::Rejected(Halt::Retired)), [false, true, false]),
            (halted(JoinError::Retired.into()), [false, true, false]),
            (ExitCause::of_failed_start(&JoinError::Retired.to_string()), [false, true, false]),
            (halted(JoinError::Level(9).into()), [true, true, true]),
            (ExitCause::of_failed_start("a retired file is damaged"), [false, false, false]),
            (halted(HaltCause::ConsensusFailed(String::new())), [false, false, false]),
        ] {
            let holds = |leaves, is_old| {
                let exit = ProcessExit {
                    machine: 0,
                    reason: String::new(),
                    cause,
                    decommissioning: leaves,
                    is_old,
                };
                violations_of(|findings| exit.check(findings)).is_empty()
            };
            let found = [holds(false, false), holds(true, false), holds(false, true)];
            assert_eq!(found, [ordinary, leaves, is_old], "{cause:?}");
        }
    }
}
