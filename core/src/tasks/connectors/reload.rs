//! The stages of a new snapshot of a table whose published rows are outdated (rule F6d).
//!
//! # F6d. A reload skips no logged change
//!
//! A reload waits for the table's writers, publishes the changes so far, waits again, and takes the
//! snapshot. All remaining changes follow, even those that the snapshot reflects.
//!
//! *Without it:* a row that is inserted and deleted at once, as in an outbox, is never published,
//! and a deleted row that has expired from the topic gets no tombstone. Without the waits, an old
//! enum label follows the snapshot, or the snapshot restores a row whose deletion is not yet
//! visible.

use serde::{Deserialize, Serialize};

/// The stage of a reload. It is stored in the source's checkpoint, as JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Reload {
    /// Waits for the writers older than this transaction. They may log rows in the outdated form.
    Detected(u32),
    /// Publishes the changes that the log has before this position.
    Draining(u64),
    /// Waits for the writers older than this transaction. A commit is in the log before queries
    /// see it, so the snapshot could bring back a row whose deletion is published.
    Drained(u32),
    /// Takes the snapshot, and sweeps the topic.
    Loading,
}

impl Reload {
    /// Returns whether the stage should end now, for a source at `lsn`. It ends once the writers
    /// before [`Self::barrier`] have.
    #[must_use]
    pub fn is_due(self, lsn: u64) -> bool {
        match self {
            Self::Detected(_) | Self::Drained(_) => true,
            Self::Draining(end) => end <= lsn,
            Self::Loading => false,
        }
    }

    /// Returns the transaction before which all writers of the table must have ended.
    #[must_use]
    pub fn barrier(self) -> Option<u32> {
        match self {
            Self::Detected(xid) | Self::Drained(xid) => Some(xid),
            Self::Draining(_) | Self::Loading => None,
        }
    }

    /// Returns the next stage, given the current end of the log and a new transaction id.
    #[must_use]
    pub fn next_stage(self, log_end: u64, xid: u32) -> Self {
        match self {
            Self::Detected(_) => Self::Draining(log_end),
            Self::Draining(_) => Self::Drained(xid),
            Self::Drained(_) | Self::Loading => Self::Loading,
        }
    }

    /// Adapts the stage to a failover. The new log may never reach a position beyond the fork.
    pub fn follow(&mut self, fork: u64) {
        if let Self::Draining(end) = self {
            *end = fork.min(*end);
        }
    }
}
