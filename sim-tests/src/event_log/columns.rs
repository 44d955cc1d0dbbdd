//! The status columns of a cluster's event log: one letter per machine.

use std::fmt::{Display, Formatter, Result};

use sprawl_core::ids::NodeId;
use sprawl_core::testing::raft_model::RaftEvent;

/// The status of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MachineStatus {
    /// The machine has power, but no process runs.
    Stopped,
    /// The machine has no power.
    PoweredOff,
    /// The process is starting, and has not joined the metadata Raft group yet.
    Starting,
    /// A follower in the metadata Raft group.
    Follower,
    /// A candidate in the metadata Raft group.
    Candidate,
    /// The leader of the metadata Raft group.
    Leader,
    /// The process is in a controlled shutdown.
    ShuttingDown,
}

impl MachineStatus {
    const ALL: [(Self, char, &'static str); 7] = [
        (Self::Stopped, '.', "no process"),
        (Self::PoweredOff, 'x', "no power"),
        (Self::Starting, 's', "starting"),
        (Self::Follower, 'f', "follower"),
        (Self::Candidate, 'c', "candidate"),
        (Self::Leader, 'L', "metadata leader"),
        (Self::ShuttingDown, 'e', "shutting down"),
    ];

    /// Returns a node's status after a Raft event, or `None` if the event does not change it.
    pub(crate) fn after(node: NodeId, event: &RaftEvent) -> Option<Self> {
        match event {
            RaftEvent::Elected { .. } => Some(Self::Leader),
            RaftEvent::VoteStored { candidate, .. } if *candidate == node => Some(Self::Candidate),
            RaftEvent::LeaderStored { leader, .. } if *leader == node => None,
            RaftEvent::Started | RaftEvent::VoteStored { .. } | RaftEvent::LeaderStored { .. } => {
                Some(Self::Follower)
            }
            RaftEvent::Recovered(_)
            | RaftEvent::VoteAnswered { .. }
            | RaftEvent::Appended(_)
            | RaftEvent::Flushed(_)
            | RaftEvent::AppendAnswered { .. }
            | RaftEvent::Truncated { .. }
            | RaftEvent::SnapshotStored { .. }
            | RaftEvent::Purged { .. }
            | RaftEvent::Committed(_)
            | RaftEvent::Applied { .. } => None,
        }
    }

    fn letter(self) -> char {
        Self::ALL.iter().find(|(status, ..)| *status == self).map_or('?', |(_, letter, _)| *letter)
    }
}

/// The letter of a paused machine, regardless of its status.
const PAUSED: char = 'z';

/// The status of every machine, by machine number.
#[derive(Clone, Debug, Default)]
pub(crate) struct StatusColumns {
    /// Each machine's status, and whether it is paused.
    all: Vec<(MachineStatus, bool)>,
}

impl StatusColumns {
    /// Sets a machine's status, and clears its paused flag.
    pub(crate) fn set(&mut self, machine: usize, status: MachineStatus) {
        *self.entry(machine) = (status, false);
    }

    /// Pauses or resumes a machine, keeping its status.
    pub(crate) fn set_paused(&mut self, machine: usize, paused: bool) {
        self.entry(machine).1 = paused;
    }

    fn entry(&mut self, machine: usize) -> &mut (MachineStatus, bool) {
        if self.all.len() <= machine {
            self.all.resize(machine + 1, (MachineStatus::Stopped, false));
        }
        &mut self.all[machine]
    }

    /// Returns a legend of the letters.
    pub(crate) fn legend() -> String {
        let letters =
            MachineStatus::ALL.iter().map(|(_, letter, meaning)| format!("{letter} {meaning}"));
        let letters: Vec<_> = letters.chain([format!("{PAUSED} paused")]).collect();
        format!("one column per machine: {}", letters.join(", "))
    }
}

impl Display for StatusColumns {
    fn fmt(&self, to: &mut Formatter<'_>) -> Result {
        for (status, is_paused) in &self.all {
            write!(to, "{} ", if *is_paused { PAUSED } else { status.letter() })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resumed_machine_keeps_its_status() {
        let mut columns = StatusColumns::default();
        columns.set(2, MachineStatus::Leader);
        columns.set(0, MachineStatus::Follower);
        assert_eq!(columns.to_string(), "f . L ");
        columns.set_paused(2, true);
        assert_eq!(columns.to_string(), "f . z ");
        columns.set_paused(2, false);
        assert_eq!(columns.to_string(), "f . L ");
        columns.set_paused(2, true);
        columns.set(2, MachineStatus::PoweredOff);
        assert_eq!(columns.to_string(), "f . x ", "a machine without power is not paused");
    }

    #[test]
    fn status_letters_are_unique() {
        let mut letters: Vec<_> =
            MachineStatus::ALL.iter().map(|(status, ..)| status.letter()).collect();
        letters.push(PAUSED);
        letters.sort_unstable();
        letters.dedup();
        assert_eq!(letters.len(), MachineStatus::ALL.len() + 1);
    }
}
