//! The position of a source in its database's log, and the decision after a failover (rule F6c).
//!
//! # F6c. A source follows a failover only if the new primary has all that it published
//!
//! If the timelines fork before the newest commit that its messages may reflect, the source fails.
//! Otherwise it continues no later than the fork.
//!
//! *Without it:* the topic keeps rows that the database lost, or lacks the new primary's first
//! changes.

use serde::{Deserialize, Serialize};

use crate::zoo::is_planted;

/// How much of a database's log a source has published. It is stored as JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// Every transaction whose commit record starts before this position has been published.
    pub lsn: u64,
    /// The next transaction, if only a part of it has been published.
    partial: Option<PartialTransaction>,
    /// The history to which the positions refer.
    pub timeline: Option<Timeline>,
    /// No published message stems from a commit at or after this position.
    #[serde(default)]
    horizon: u64,
}

/// One history of a database. Each promotion starts another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Timeline {
    /// The identifier that a primary shares with its standbys.
    pub system: u64,
    /// The number of the timeline within its system.
    pub number: u32,
}

/// The first changes of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartialTransaction {
    /// The start of the transaction's commit record.
    pub commit_lsn: u64,
    /// The number of changes.
    pub changes: u64,
}

/// The reason why a source cannot continue on a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FailoverError {
    /// The server's history does not include everything that the topics have.
    #[error(
        "the server lacks transactions that were already published: it is another system, was \
         restored, or was promoted while it was behind; delete the connector and create it again"
    )]
    LostTransactions,
}

impl Timeline {
    /// Names a timeline.
    #[must_use]
    pub fn new(system: u64, number: u32) -> Self {
        Self { system, number }
    }
}

impl PartialTransaction {
    /// Names the first `changes` changes of the transaction that commits at `commit_lsn`.
    #[must_use]
    pub fn new(commit_lsn: u64, changes: u64) -> Self {
        Self { commit_lsn, changes }
    }
}

impl LogPosition {
    /// Records that every transaction that committed before `lsn` has been published.
    pub fn advance(&mut self, lsn: u64) {
        self.lsn = self.lsn.max(lsn);
        self.partial.take_if(|partial| partial.commit_lsn < lsn);
    }

    /// Records that the first changes of a transaction have been published.
    pub fn advance_within(&mut self, transaction: PartialTransaction) {
        self.partial = Some(transaction);
        self.depend_on(transaction.commit_lsn.saturating_add(1));
    }

    /// Records that messages may reflect any commit before `lsn`.
    pub fn depend_on(&mut self, lsn: u64) {
        self.horizon = self.horizon.max(lsn);
    }

    /// Returns whether these changes have been published.
    #[must_use]
    pub fn has_published(&self, transaction: PartialTransaction) -> bool {
        let PartialTransaction { commit_lsn, changes } = transaction;
        let partial = self.partial.filter(|partial| partial.commit_lsn == commit_lsn);
        commit_lsn < self.lsn || partial.is_some_and(|partial| changes <= partial.changes)
    }

    /// Continues on a server's timeline, given the number and the end of each of its ancestors.
    /// Returns the fork, if there was one: beyond it, the same positions hold other transactions.
    ///
    /// # Errors
    ///
    /// [`FailoverError`] if the source must stop. The position is then unchanged.
    pub fn follow(
        &mut self,
        new: Timeline,
        ancestors: &[(u32, u64)],
    ) -> Result<Option<u64>, FailoverError> {
        let Some(old) = self.timeline else {
            self.timeline = Some(new);
            self.depend_on(self.lsn);
            return Ok(None);
        };
        if old == new {
            return Ok(None);
        }
        let &(_, fork) = ancestors
            .iter()
            .find(|(number, _)| Timeline::new(new.system, *number) == old)
            .filter(|(_, fork)| *fork >= self.horizon || is_planted("source-ignores-lost-commits"))
            .ok_or(FailoverError::LostTransactions)?;
        self.timeline = Some(new);
        if !is_planted("source-stays-beyond-fork") {
            self.lsn = self.lsn.min(fork);
        }
        Ok(Some(fork))
    }
}
