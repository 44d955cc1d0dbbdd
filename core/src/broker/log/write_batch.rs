//! The batch of log changes that a replica hands to the storage driver.

use std::hash::Hash;

use super::{Checkpoint, Record};
use crate::ids::{EntryIndex, Epoch, PartitionId};
use crate::level::Versioned;

/// An atomic write for one partition. Its parts are applied in field order.
#[derive(Clone, Debug, Hash)]
pub struct WriteBatch {
    /// The partition.
    pub partition: PartitionId,
    /// Increases by one with each batch of the partition. Batches become durable in this order.
    pub number: u64,
    /// The highest epoch that the replica has accepted, if it changed.
    pub accepted: Option<Epoch>,
    /// Truncates the log after this entry.
    pub cut_after: Option<EntryIndex>,
    /// Consecutive encoded entries. May be empty.
    pub records: Vec<Record>,
    /// A checkpoint, if one is due.
    pub checkpoint: Option<Checkpoint>,
    /// Deletes the entries below this index. Set only with a checkpoint that does not need them.
    pub cut: Option<EntryIndex>,
    /// Whether anything waits for this batch to be durable. If not, its sync may be delayed by a
    /// few milliseconds and shared with later batches.
    pub is_awaited: bool,
}

impl WriteBatch {
    /// Creates an empty batch.
    #[must_use]
    pub fn of(partition: PartitionId) -> Self {
        Self {
            partition,
            number: 0,
            accepted: None,
            cut_after: None,
            records: Vec::new(),
            checkpoint: None,
            cut: None,
            is_awaited: true,
        }
    }

    /// Whether the batch replaces the partition's whole log and state with a snapshot.
    #[must_use]
    pub fn replaces_all(&self) -> bool {
        self.cut_after == Some(EntryIndex(0)) && self.checkpoint.is_some()
    }

    /// Whether the batch frees disk space: it deletes entries and adds only a checkpoint.
    #[must_use]
    pub fn makes_room(&self) -> bool {
        let deletes = self.cut.is_some() && self.checkpoint.is_some() && self.records.is_empty();
        deletes || self.replaces_all()
    }
}

impl Versioned for WriteBatch {
    fn level(&self) -> u32 {
        self.records.level()
    }
}
