//! Reports about damaged replicas and their repair.

use std::ops::Range;

use crate::ids::{EntryIndex, Offset, PartitionId, TopicName};

/// The damage in one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaDamage {
    /// The partition.
    pub partition: PartitionId,
    /// The partition's topic.
    pub topic: TopicName,
    /// The partition's number within the topic.
    pub number: u32,
    /// The first unreadable entry, and a reason.
    pub reason: String,
    /// The number of entries that are known to be unreadable.
    pub entries: u64,
    /// The number of those that no replica supplied at the last attempt.
    pub unavailable: u64,
    /// Whether the damage has stopped the recovery, so that the replica cannot lead or follow.
    pub is_offline: bool,
    /// The runs of entries that every replica has confirmed to lack.
    pub lost: Vec<LostEntries>,
}

/// Consecutive entries without an intact copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostEntries {
    /// The entries.
    pub entries: Range<EntryIndex>,
    /// The messages among them. The others are control records.
    pub offsets: Range<Offset>,
    /// The number of earlier messages that compaction had moved into these entries.
    pub compacted: u64,
}

/// The numbers of entries that repairs have written since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RepairCounters {
    /// Entries copied from other replicas, or from memory.
    pub copied: u64,
    /// Entries replaced by substitutes, because an operator accepted their loss.
    pub given_up: u64,
}
