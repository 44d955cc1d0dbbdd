//! The batch of log changes that a replica hands to the storage driver.

use std::hash::Hash;

use super::{Checkpoint, Record};
use crate::ids::{EntryIndex, Epoch, PartitionId};
use crate::level::{BASE_LEVEL, Versioned};

/// What is to be written for one partition, in one batch and in the order of these.
#[derive(Clone, Debug, Hash)]
pub struct Store {
    /// The partition.
    pub partition: PartitionId,
    /// Rises by one with each of the partition's; nothing is durable before what has a lower one.
    pub number: u64,
    /// The highest epoch that the replica has accepted, if that is new.
    pub accepted: Option<Epoch>,
    /// Entries behind this one are gone.
    pub cut_after: Option<EntryIndex>,
    /// Consecutive entries, sealed; may be empty when only state is stored.
    pub records: Vec<Record>,
    /// The state at its applied index, from time to time.
    pub checkpoint: Option<Checkpoint>,
    /// Entries below this index are not wanted any more; only beside a state that does not need
    /// them.
    pub cut: Option<EntryIndex>,
    /// Whether somebody waits until it is durable. What nobody waits for may be synced some
    /// milliseconds later, with what comes after it.
    pub is_awaited: bool,
}

impl Store {
    /// One that stores nothing.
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

    /// Whether a state takes the place of all that was stored of the partition.
    #[must_use]
    pub fn replaces_all(&self) -> bool {
        self.cut_after == Some(EntryIndex(0)) && self.checkpoint.is_some()
    }

    /// Whether the disk has more room after it: it stores no entry, and a state that lets some go.
    #[must_use]
    pub fn makes_room(&self) -> bool {
        let cuts = self.cut.is_some() && self.checkpoint.is_some() && self.records.is_empty();
        cuts || self.replaces_all()
    }
}

impl Versioned for Store {
    fn level(&self) -> u32 {
        self.records.level().max(self.checkpoint.as_ref().map_or(BASE_LEVEL, Checkpoint::level))
    }
}
