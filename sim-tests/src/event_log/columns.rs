//! The status columns of a cluster's event log: one letter per machine.

use std::fmt::{Display, Formatter, Result};

use sprawl_core::ids::NodeId;
use sprawl_core::testing::raft_model::RaftEvent;

/// The status of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stand {
    /// The machine has power, but no process runs.
    Ended,
    /// The machine has no power.
    Dark,
    /// The process is starting, and has not joined the metadata Raft group yet.
    Starts,
    /// A follower in the metadata Raft group.
    Follows,
    /// A candidate in the metadata Raft group.
    Runs,
    /// The leader of the metadata Raft group.
    Leads,
    /// The process is in a controlled shutdown.
    Ends,
}

impl Stand {
    const ALL: [(Self, char, &'static str); 7] = [
        (Self::Ended, '.', "no process"),
        (Self::Dark, 'x', "no power"),
        (Self::Starts, 's', "starting"),
        (Self::Follows, 'f', "follower"),
        (Self::Runs, 'c', "candidate"),
        (Self::Leads, 'L', "metadata leader"),
        (Self::Ends, 'e', "shutting down"),
    ];

    /// Returns a node's status after a Raft event, or `None` if the event does not change it.
    pub(crate) fn after(node: NodeId, event: &RaftEvent) -> Option<Self> {
        match event {
            RaftEvent::Elected { .. } => Some(Self::Leads),
            RaftEvent::VoteStored { candidate, .. } if *candidate == node => Some(Self::Runs),
            RaftEvent::LeaderStored { leader, .. } if *leader == node => None,
            RaftEvent::Started | RaftEvent::VoteStored { .. } | RaftEvent::LeaderStored { .. } => {
                Some(Self::Follows)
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
        Self::ALL.iter().find(|(stand, ..)| *stand == self).map_or('?', |(_, letter, _)| *letter)
    }
}

/// The letter of a paused machine, regardless of its status.
const STILL: char = 'z';

/// The status of every machine, by machine number.
#[derive(Clone, Debug, Default)]
pub(crate) struct Columns {
    /// Each machine's status, and whether it is paused.
    all: Vec<(Stand, bool)>,
}

impl Columns {
    /// Sets a machine's status, and clears its paused flag.
    pub(crate) fn set(&mut self, machine: usize, stand: Stand) {
        *self.of(machine) = (stand, false);
    }

    /// Pauses or resumes a machine, keeping its status.
    pub(crate) fn stands_still(&mut self, machine: usize, still: bool) {
        self.of(machine).1 = still;
    }

    fn of(&mut self, machine: usize) -> &mut (Stand, bool) {
        if self.all.len() <= machine {
            self.all.resize(machine + 1, (Stand::Ended, false));
        }
        &mut self.all[machine]
    }

    /// Returns a legend of the letters.
    pub(crate) fn legend() -> String {
        let letters = Stand::ALL.iter().map(|(_, letter, means)| format!("{letter} {means}"));
        let letters: Vec<_> = letters.chain([format!("{STILL} paused")]).collect();
        format!("one column per machine: {}", letters.join(", "))
    }
}

impl Display for Columns {
    fn fmt(&self, to: &mut Formatter<'_>) -> Result {
        for (stand, is_still) in &self.all {
            write!(to, "{} ", if *is_still { STILL } else { stand.letter() })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_that_goes_on_is_what_it_was() {
        let mut columns = Columns::default();
        columns.set(2, Stand::Leads);
        columns.set(0, Stand::Follows);
        assert_eq!(columns.to_string(), "f . L ");
        columns.stands_still(2, true);
        assert_eq!(columns.to_string(), "f . z ");
        columns.stands_still(2, false);
        assert_eq!(columns.to_string(), "f . L ");
        columns.stands_still(2, true);
        columns.set(2, Stand::Dark);
        assert_eq!(columns.to_string(), "f . x ", "a machine without power is not paused");
    }

    #[test]
    fn no_two_letters_are_the_same() {
        let mut letters: Vec<_> = Stand::ALL.iter().map(|(stand, ..)| stand.letter()).collect();
        letters.push(STILL);
        letters.sort_unstable();
        letters.dedup();
        assert_eq!(letters.len(), Stand::ALL.len() + 1);
    }
}
