//! The partitions of a split table, as a checkpoint records them (rule F6k).
//!
//! The log names such a partition in place of its table. The catalog cannot tell whose it was,
//! because it may be dropped before the source reads its last changes.

use serde::{Deserialize, Serialize};

use super::split_table::Partition;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FollowedPartitions {
    /// The object ids of each published partition and of its entry, in ascending order.
    current: Vec<(u32, u32)>,
    /// The object id of each partition that has left, and the position before which it did.
    former: Vec<(u32, u64)>,
    /// The partitions to which the table's reload is limited. Without any, it has all rows.
    pub(super) loading: Vec<u32>,
    /// Whether the source has yet to report that the log lacks the first changes of a partition.
    pub(super) needs_report: bool,
}

/// The difference between the followed partitions and those in the catalog.
#[derive(Default)]
pub(super) struct PartitionChanges {
    /// The partitions that were dropped or detached.
    pub(super) left: Vec<u32>,
    /// The new partitions that were written before they were published.
    pub(super) late: Vec<u32>,
    /// Whether a partition has another entry, and so may have had none for a while.
    pub(super) was_interrupted: bool,
}

impl FollowedPartitions {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Follows the partitions that are published now. The caller passes those that have left to
    /// [`Self::keep_until`].
    pub(super) fn update(&mut self, partitions: &[Partition]) -> PartitionChanges {
        let mut changes = PartitionChanges::default();
        let mut current = Vec::new();
        for partition in partitions {
            let Some(membership) = partition.membership else { continue };
            match find(&self.current, partition.oid) {
                Some(known) => changes.was_interrupted |= known != membership,
                None if partition.is_late => changes.late.push(partition.oid),
                None => {}
            }
            current.push((partition.oid, membership));
        }
        for (oid, _) in std::mem::replace(&mut self.current, current) {
            if find(&self.current, oid).is_none() {
                changes.left.push(oid);
            }
        }
        self.needs_report |= !changes.late.is_empty();
        changes
    }

    /// Follows a partition that has left for as long as the log may have its changes.
    pub(super) fn keep_until(&mut self, oid: u32, lsn: u64) {
        self.former.push((oid, lsn));
    }

    /// Records that every transaction that committed before `lsn` has been published.
    pub(super) fn advance(&mut self, lsn: u64) {
        self.former.retain(|(_, end)| lsn < *end);
    }

    pub(super) fn contains(&self, oid: u32) -> bool {
        find(&self.current, oid).is_some() || self.former.iter().any(|(one, _)| *one == oid)
    }

    /// Returns whether a truncation of `relations` empties the table. A lesser one causes a reload.
    pub(super) fn are_all_in(&self, relations: &[u32]) -> bool {
        let current = self.current.iter().map(|(oid, _)| oid);
        let mut followed = current.chain(self.former.iter().map(|(oid, _)| oid)).peekable();
        followed.peek().is_some() && followed.all(|oid| relations.contains(oid))
    }
}

fn find(entries: &[(u32, u32)], oid: u32) -> Option<u32> {
    let index = entries.binary_search_by_key(&oid, |(one, _)| *one).ok()?;
    Some(entries[index].1)
}
