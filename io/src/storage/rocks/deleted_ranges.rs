//! Tracks deleted log ranges that still occupy space in tables, so that they can be compacted.

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::ids::{EntryIndex, NUMBER_MAX, PartitionId};

use super::log_key;
use crate::storage::Batch;

/// Maximum number of tracked partitions. Others are left to background compaction.
const PARTITIONS_MAX: usize = 1 << 16;

/// A range with an estimated size up to this counts as empty, because estimates have block
/// granularity.
pub(super) const RESIDUE_BYTES_MAX: u64 = 1 << 20;

/// A half-open range of log keys.
pub(super) type KeyRange = ([u8; 16], [u8; 16]);

/// For each partition, the index below which its log was deleted since the last compaction.
#[derive(Debug, Default)]
pub(super) struct DeletedRanges(BTreeMap<PartitionId, EntryIndex>);

impl DeletedRanges {
    /// Records the deletions of a written batch.
    pub(super) fn record(&mut self, batch: &Batch) {
        let trimmed = batch.stores.iter().filter(|store| store.checkpoint.is_some());
        let trimmed = trimmed.filter_map(|store| Some((store.partition, store.cut?)));
        let erased = batch.erased.iter().map(|partition| (*partition, EntryIndex(NUMBER_MAX)));
        for (partition, below) in trimmed.chain(erased) {
            if self.0.len() < PARTITIONS_MAX || self.0.contains_key(&partition) {
                let deleted_below = self.0.entry(partition).or_default();
                *deleted_below = below.max(*deleted_below);
            }
        }
    }

    /// The deleted key range of each partition.
    pub(super) fn ranges(&self) -> impl Iterator<Item = KeyRange> {
        self.0.iter().map(|(partition, below)| {
            (log_key(*partition, EntryIndex(0)), log_key(*partition, *below))
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Splits into the ranges larger than `bytes`, and the rest. `sizes` is in the order of
    /// `ranges`.
    pub(super) fn split(self, sizes: &[u64], bytes: u64) -> (Self, Self) {
        let mut sizes = sizes.iter();
        let (more, less) = self.0.into_iter().partition(|_| sizes.next() > Some(&bytes));
        (Self(more), Self(less))
    }

    /// Merges `other` into these ranges.
    pub(super) fn append(&mut self, other: Self) {
        for (partition, below) in other.0 {
            let deleted_below = self.0.entry(partition).or_default();
            *deleted_below = below.max(*deleted_below);
        }
    }
}

/// Returns key ranges that together cover the whole `log` column family, split after each of
/// `partitions`.
pub(super) fn whole_log(partitions: &BTreeSet<PartitionId>) -> Vec<KeyRange> {
    let ends = partitions.iter().map(|partition| PartitionId(partition.0 + 1));
    let ends = ends.chain([PartitionId(u64::MAX)]);
    let mut from = PartitionId(0);
    let keys = |end| {
        let begin = std::mem::replace(&mut from, end);
        (log_key(begin, EntryIndex(0)), log_key(end, EntryIndex(0)))
    };
    ends.map(keys).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_log_has_no_gaps_or_overlaps() {
        let parts = whole_log(&[3, 4, 9].map(PartitionId).into());
        assert_eq!(parts.len(), 4);
        assert_eq!(parts[0].0, [0; 16]);
        assert!(parts.windows(2).all(|pair| pair[0].1 == pair[1].0 && pair[0] < pair[1]));
    }

    #[test]
    fn repeated_deletions_are_merged() {
        let mut deleted = DeletedRanges::default();
        let erase = |partition| Batch { erased: vec![PartitionId(partition)], ..Batch::default() };
        deleted.record(&erase(7));
        deleted.record(&erase(7));
        let key = |index| log_key(PartitionId(7), EntryIndex(index));
        assert!(deleted.ranges().eq([(key(0), key(NUMBER_MAX))]));
        let (more, less) = deleted.split(&[100], 100);
        assert!(more.is_empty() && !less.is_empty());
    }
}
