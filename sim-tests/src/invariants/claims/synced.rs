//! The record of what a disk has synced of each log, against which claims are checked.
//!
//! Corruption does not change this record. A node that reports a synced entry tells the truth, even
//! if a fault has since destroyed the entry and the node has not noticed yet.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError, Weak};

use sprawl_core::broker::log::WriteBatch;
use sprawl_core::broker::replication::message::EntryId;
use sprawl_core::ids::{EntryIndex, Epoch, PartitionId};

/// The synced writes of one partition on one disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct SyncedLog {
    /// The epoch of each entry that has not been deleted.
    epochs: BTreeMap<EntryIndex, Epoch>,
    /// The last entry that the checkpoint covers.
    checkpoint: EntryIndex,
    /// The last entry up to which the disk has all that a recovery from the checkpoint needs.
    pub(crate) complete_to: EntryIndex,
    pub(crate) accepted: Epoch,
    /// The number of the running process's newest synced write.
    pub(crate) newest_write: Option<u64>,
}

/// A disk that keeps such a record of each partition.
pub(crate) trait SyncedLogs: Send {
    fn synced_log(&self, partition: PartitionId) -> Option<&SyncedLog>;
}

/// Read access to a disk. It is weak, because the disk holds the checkers.
#[derive(Debug)]
pub(crate) struct DiskProbe(pub(crate) Weak<Mutex<dyn SyncedLogs>>);

impl SyncedLog {
    /// Returns the record of an erased log. The erasure makes all earlier writes obsolete, so the
    /// writer may drop them, and still report them.
    pub(crate) fn erased() -> Self {
        Self { newest_write: Some(u64::MAX), ..Self::default() }
    }

    pub(crate) fn apply(&mut self, store: &WriteBatch) {
        self.newest_write = Some(store.number);
        self.accepted = store.accepted.unwrap_or(self.accepted);
        if let Some(last) = store.cut_after {
            self.epochs.split_off(&last.next());
            self.complete_to = self.complete_to.min(last);
        }
        for record in &store.records {
            self.epochs.insert(record.header().index, record.header().epoch);
        }
        if let Some(checkpoint) = &store.checkpoint {
            self.checkpoint = checkpoint.applied;
            let unneeded = EntryIndex(checkpoint.from.0.saturating_sub(1));
            self.complete_to = self.complete_to.max(unneeded);
        }
        while self.epochs.contains_key(&self.complete_to.next()) {
            self.complete_to = self.complete_to.next();
        }
        if let Some(cut) = store.cut {
            self.epochs = self.epochs.split_off(&cut);
        }
    }

    /// The last entry of the log, or of a snapshot that no entry follows.
    pub(crate) fn end(&self) -> EntryIndex {
        let last = self.epochs.last_key_value().map(|(index, _)| *index);
        last.unwrap_or_default().max(self.checkpoint)
    }

    /// Whether the log has this entry, or the checkpoint covers it.
    pub(crate) fn holds(&self, entry: EntryId) -> bool {
        match self.epochs.get(&entry.index) {
            Some(epoch) => *epoch == entry.epoch,
            None => entry.index <= self.checkpoint,
        }
    }
}

impl DiskProbe {
    /// Inspects the record of a partition. Returns `None` if the disk no longer exists.
    pub(crate) fn inspect<R>(
        &self,
        partition: PartitionId,
        inspect: impl FnOnce(&SyncedLog) -> R,
    ) -> Option<R> {
        let disk = self.0.upgrade()?;
        let disk = disk.lock().unwrap_or_else(PoisonError::into_inner);
        Some(inspect(disk.synced_log(partition).unwrap_or(&SyncedLog::default())))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use sprawl_core::broker::log::{Body, Checkpoint, ControlRecord, Header, Record, Timing};
    use sprawl_core::ids::Offset;
    use sprawl_core::time::WallTime;

    use super::*;

    const P: PartitionId = PartitionId(1);

    fn id(epoch: u64, index: u64) -> EntryId {
        EntryId { epoch: Epoch(epoch), index: EntryIndex(index) }
    }

    fn entries(epoch: u64, indexes: std::ops::RangeInclusive<u64>) -> WriteBatch {
        let record = |index| {
            let header = Header {
                epoch: Epoch(epoch),
                index: EntryIndex(index),
                offset: Offset(0),
                time: WallTime(0),
                is_message: false,
                timing: Timing::default(),
            };
            Record::seal(P, header, &Body::Note(ControlRecord::TrimEmpty))
        };
        WriteBatch { records: indexes.map(record).collect(), ..WriteBatch::of(P) }
    }

    #[test]
    fn truncated_entry_is_no_longer_held() {
        let mut log = SyncedLog::default();
        log.apply(&entries(1, 1..=3));
        assert!(log.holds(id(1, 3)) && !log.holds(id(1, 4)));
        log.apply(&WriteBatch { cut_after: Some(EntryIndex(1)), ..entries(2, 2..=2) });
        assert!(log.holds(id(2, 2)) && !log.holds(id(1, 2)) && !log.holds(id(1, 3)));
        assert_eq!((log.end(), log.complete_to), (EntryIndex(2), EntryIndex(2)));
    }

    #[test]
    fn log_is_incomplete_until_its_backfill_reaches_the_snapshot() {
        let mut log = SyncedLog::default();
        log.apply(&entries(1, 1..=6));
        let from = EntryIndex(5);
        log.apply(&WriteBatch {
            cut_after: Some(EntryIndex(0)),
            checkpoint: Some(Checkpoint { applied: EntryIndex(8), from, bytes: Bytes::new() }),
            cut: Some(from),
            ..WriteBatch::of(P)
        });
        log.apply(&entries(2, 9..=9));
        assert!(log.holds(id(2, 8)));
        assert_eq!((log.end(), log.complete_to), (EntryIndex(9), EntryIndex(4)));
        log.apply(&entries(2, 5..=8));
        assert_eq!(log.complete_to, EntryIndex(9));
    }
}
