//! NodesGoOn: a node exits only on request, because its version is too old, or because a fault has
//! struck its disk. A node with a new disk or address may be refused for a while.

use sprawl_core::cluster::event::Halt;
use sprawl_core::cluster::message::JoinError;
use sprawl_io::call::ExitReason;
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
    /// Whether the machine has had another disk.
    pub(crate) was_wiped: bool,
    /// Whether the machine has had another address.
    pub(crate) has_moved: bool,
}

/// The kinds of exit that the checker tells apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExitCause {
    /// The node was decommissioned or replaced.
    Retired,
    /// The node does not support the cluster's feature level.
    UnsupportedLevel,
    /// The node's name still belongs to another disk.
    NameInUse,
    /// The node's disk id still has a session at another address.
    DiskInUse,
    /// The node has shut down on request.
    Shutdown,
    /// A fault has failed a write or a sync.
    DiskFault,
    /// A shutdown or a disk failure that the run did not cause, or a halt for any other reason.
    Fatal,
    StartFailed,
}

impl ExitCause {
    /// `is_requested` says whether the run has asked for a shutdown, and `has_disk_fault` whether
    /// it has failed the disk under this process.
    pub(crate) fn of_exit(reason: &ExitReason, is_requested: bool, has_disk_fault: bool) -> Self {
        match reason {
            ExitReason::Shutdown if is_requested => Self::Shutdown,
            ExitReason::DiskFailed(_) if has_disk_fault => Self::DiskFault,
            ExitReason::Shutdown | ExitReason::DiskFailed(_) => Self::Fatal,
            ExitReason::Halted(cause) => Self::of_halt(cause),
        }
    }

    fn of_refusal(refusal: &JoinError) -> Self {
        match refusal {
            JoinError::Level(_) => Self::UnsupportedLevel,
            JoinError::Copied(_) => Self::DiskInUse,
            JoinError::NameTaken(..) | JoinError::HoldsAlone(..) => Self::NameInUse,
            JoinError::OtherCluster(..)
            | JoinError::Retired
            | JoinError::OldBoot { .. }
            | JoinError::Full
            | JoinError::Range
            | JoinError::NameNeeded(_) => Self::Fatal,
        }
    }

    fn of_halt(cause: &HaltCause) -> Self {
        match cause {
            HaltCause::Rejected(halt) if RETIRED.contains(halt) => Self::Retired,
            HaltCause::Rejected(Halt::Refused(refusal)) => Self::of_refusal(refusal),
            _ => Self::Fatal,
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
            ExitCause::UnsupportedLevel => self.is_outdated(),
            ExitCause::NameInUse => self.was_wiped,
            ExitCause::DiskInUse => self.has_moved,
            // Only a rollback, which is a known defect, outdates a boot. An unsafe recovery starts
            // from the longest log, and so forgets no survivor. A disk failure that stops Raft is
            // reported as a disk failure.
            ExitCause::Fatal | ExitCause::StartFailed => false,
            ExitCause::Shutdown | ExitCause::DiskFault => true,
        };
        if !is_allowed {
            findings.violated("NodesGoOn", format!("machine {}: {}", self.machine, self.reason));
        }
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::ids::Boot;

    use super::*;
    use crate::invariants::fixtures::violations_of;

    /// Returns the situations in which a node may exit with this cause.
    fn excuses(cause: ExitCause) -> Vec<&'static str> {
        let mut situations = vec!["ordinary", "leaving", "old", "wiped", "moved"];
        situations.retain(|&situation| {
            let exit = ProcessExit {
                machine: 0,
                reason: String::new(),
                cause,
                decommissioning: situation == "leaving",
                is_old: situation == "old",
                was_wiped: situation == "wiped",
                has_moved: situation == "moved",
            };
            violations_of(|findings| exit.check(findings)).is_empty()
        });
        situations
    }

    #[test]
    fn each_refusal_is_excused_only_by_its_own_situation() {
        let address = std::net::SocketAddr::from(([10, 1, 0, 1], 1));
        for (cause, situation) in [
            (HaltCause::Rejected(Halt::Retired), "leaving"),
            (JoinError::Retired.into(), "leaving"),
            (JoinError::Level(9).into(), "old"),
            (JoinError::NameTaken("n0".to_owned(), address).into(), "wiped"),
            (JoinError::HoldsAlone("n0".to_owned(), 1).into(), "wiped"),
            (JoinError::Copied(address).into(), "moved"),
        ] {
            assert_eq!(excuses(ExitCause::of_halt(&cause)), [situation], "{cause}");
        }
        let fenced = ExitCause::of_failed_start(&JoinError::Retired.to_string());
        assert_eq!(excuses(fenced), ["leaving"]);
    }

    #[test]
    fn shutdown_needs_a_request_and_disk_failure_needs_a_fault() {
        let failure = ExitReason::DiskFailed(String::new());
        let is_allowed = |reason, is_requested, has_disk_fault| {
            !excuses(ExitCause::of_exit(reason, is_requested, has_disk_fault)).is_empty()
        };
        assert!(
            is_allowed(&ExitReason::Shutdown, true, false) && is_allowed(&failure, false, true)
        );
        assert!(!is_allowed(&ExitReason::Shutdown, false, true));
        assert!(!is_allowed(&failure, true, false));
    }

    #[test]
    fn other_halts_and_failed_starts_have_no_excuse() {
        for cause in [
            HaltCause::ConsensusFailed(String::new()),
            HaltCause::RaftLifecycle(String::new()),
            HaltCause::TaskPageLost,
            HaltCause::Rejected(Halt::Outdated { mine: Boot(1), known: Boot(2) }),
            HaltCause::Rejected(Halt::Forgotten),
            JoinError::OldBoot { asked: Boot(1), known: Boot(2) }.into(),
            JoinError::NameNeeded("n0".to_owned()).into(),
            JoinError::Full.into(),
            JoinError::Range.into(),
        ] {
            assert!(excuses(ExitCause::of_halt(&cause)).is_empty(), "{cause:?}");
        }
        assert!(excuses(ExitCause::of_failed_start("a retired file is damaged")).is_empty());
    }
}
