//! The position of a PostgreSQL source, which the node stores with the source's messages.

use serde::{Deserialize, Serialize};

use crate::error::ConnectorError;

/// The maximum number of running transactions that a checkpoint records.
const RUNNING_MAX: usize = 500;

#[derive(Serialize, Deserialize)]
enum StoredCheckpoint {
    V1(Checkpoint),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    /// Every transaction whose commit record starts before this position has been published. The
    /// slot is never ahead of it.
    pub(super) lsn: u64,
    /// The next transaction, if only a part of it has been published.
    pub(super) partial: Option<PartialTransaction>,
    /// The progress of the initial snapshot, until it is complete.
    pub(super) snapshot: Option<SnapshotProgress>,
    /// The transactions that are in both the snapshot and the log, until the log has passed them.
    pub(super) overlap: Option<SnapshotOverlap>,
    /// The signature of the table's primary key when the slot was created.
    pub(super) key: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PartialTransaction {
    pub(super) commit_lsn: u64,
    /// The number of its changes that have been published.
    pub(super) changes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SnapshotProgress {
    /// The number of published rows.
    pub(super) rows: u64,
    /// The key of the last published row, or nothing before the first.
    pub(super) last_key: Vec<String>,
}

/// The transactions that were visible when the snapshot began. The slot is older than the
/// snapshot, so its log repeats some of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SnapshotOverlap {
    /// The end of the log when the snapshot began.
    pub(super) lsn: u64,
    /// The lowest transaction id that no finished transaction had reached.
    xmax: u32,
    /// The lower ids whose transactions were still running.
    running: Vec<u32>,
}

impl Checkpoint {
    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(&StoredCheckpoint::V1(self.clone())).expect("it can be serialized")
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, ConnectorError> {
        match serde_json::from_slice(bytes) {
            Ok(StoredCheckpoint::V1(checkpoint)) => Ok(checkpoint),
            Err(_) => Err(ConnectorError::fatal("the checkpoint has an unknown format")),
        }
    }

    /// Records that every transaction that committed before `lsn` has been published.
    pub(super) fn advance(&mut self, lsn: u64) {
        self.lsn = self.lsn.max(lsn);
        self.partial.take_if(|partial| partial.commit_lsn < lsn);
        self.overlap.take_if(|overlap| overlap.lsn <= lsn);
    }

    /// Returns how many changes of a transaction have been published: `u64::MAX` for all.
    pub(super) fn published_changes(&self, commit_lsn: u64, xid: u32) -> u64 {
        let is_in_snapshot = self.overlap.as_ref().is_some_and(|it| it.contains(commit_lsn, xid));
        if commit_lsn < self.lsn || is_in_snapshot {
            return u64::MAX;
        }
        let partial = self.partial.filter(|partial| partial.commit_lsn == commit_lsn);
        partial.map_or(0, |partial| partial.changes)
    }
}

impl SnapshotOverlap {
    /// Creates the overlap from full transaction ids. With too many running transactions it is not
    /// recorded, and their changes are published although the snapshot has their effect.
    pub(super) fn new(lsn: u64, xmax: i64, running: &[i64]) -> Option<Self> {
        // The log has only the low 32 bits of an id.
        let ids = running.iter().map(|id| *id as u32);
        (running.len() <= RUNNING_MAX).then(|| Self {
            lsn,
            xmax: xmax as u32,
            running: ids.collect(),
        })
    }

    fn contains(&self, commit_lsn: u64, xid: u32) -> bool {
        let precedes_xmax = xid.wrapping_sub(self.xmax).cast_signed() < 0;
        commit_lsn < self.lsn && precedes_xmax && !self.running.contains(&xid)
    }
}
