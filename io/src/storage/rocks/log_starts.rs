//! The index at which each log starts, so that successive trims delete disjoint ranges.
//!
//! RocksDB splits n nested range deletions in one memtable into n²/2 fragments, at flush and again
//! at recovery. Disjoint deletions stay n fragments.

use std::collections::BTreeMap;
use std::ops::Range;

use sprawl_core::ids::PartitionId;

/// A log that is trimmed from its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Log {
    Metadata,
    Partition(PartitionId),
}

/// For each log that was trimmed since the database was opened, an index below which it holds no
/// entry. The first trim of any other log starts at index 0.
#[derive(Debug, Default)]
pub(super) struct LogStarts(BTreeMap<Log, u64>);

impl LogStarts {
    /// Records a trim, and returns the indexes to delete.
    pub(super) fn trim(&mut self, log: Log, below: u64) -> Option<Range<u64>> {
        let start = self.0.entry(log).or_default();
        (*start < below).then(|| std::mem::replace(start, below)..below)
    }

    /// Records a write. Backfill and snapshot installs may write below an earlier trim.
    pub(super) fn on_write(&mut self, log: Log, index: u64) {
        self.0.entry(log).and_modify(|start| *start = index.min(*start));
    }

    /// Forgets a log that was erased.
    pub(super) fn forget(&mut self, log: Log) {
        self.0.remove(&log);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: Log = Log::Partition(PartitionId(1));

    #[test]
    fn successive_trims_are_disjoint() {
        let mut starts = LogStarts::default();
        starts.on_write(LOG, 3);
        let deleted = [5, 9, 9, 7, 12].map(|below| starts.trim(LOG, below));
        assert_eq!(deleted, [Some(0..5), Some(5..9), None, None, Some(9..12)]);
        assert_eq!(starts.trim(Log::Metadata, 4), Some(0..4));
    }

    #[test]
    fn entries_written_below_a_trim_are_deleted_by_the_next() {
        let mut starts = LogStarts::default();
        starts.trim(LOG, 10);
        starts.on_write(LOG, 11);
        starts.on_write(LOG, 4);
        assert_eq!(starts.trim(LOG, 10), Some(4..10));
    }
}
