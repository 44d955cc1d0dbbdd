//! Migration of directory formats 1 to 4, which kept entries in the database (rule X7).
//!
//! Entries are copied in order into packed files. Each file's rows are committed together with the
//! place where the migration continues, and only then are the originals released.
//!
//! # X7. Migration releases entries only after their copies are durable
//!
//! The first start migrates the directory, which cannot be undone. Unreadable entries stay in the
//! index, so reading them still fails.
//!
//! *Without it:* a kill between the deletion and the flush loses entries. Or corrupt entries are
//! left out, and a shorter log passes for complete.

use std::ops::Range;

use bytes::Bytes;
use sprawl_core::broker::log::Record;
use sprawl_core::ids::{EntryIndex, NUMBER_MAX, PartitionId};
use sprawl_core::zoo::is_planted;

use crate::storage::CommitError;
use crate::storage::segments::{Import, MigrationCursor, SegmentStore, TableError};

/// The bytes of old entries that are read at once.
const PAGE_BYTES: usize = 1 << 20;
/// The number of indexes after a corrupt block that are probed one by one. A block holds fewer.
const PROBES_MAX: u64 = 4_096;
/// The place after all entries.
const END: MigrationCursor = (u64::MAX, u64::MAX);

/// The partition logs of an earlier directory format.
pub trait LegacyLog {
    /// Returns about `bytes_max` bytes of unverified entries from `from` on, but at least one entry
    /// if there is one.
    ///
    /// # Errors
    ///
    /// [`TableError`] if the first entry cannot be read.
    fn scan(
        &self,
        partition: PartitionId,
        from: EntryIndex,
        bytes_max: usize,
    ) -> Result<Vec<(EntryIndex, Bytes)>, TableError>;

    /// Announces that the entries of lower partitions, and those of `partition` below an index,
    /// have been migrated. They may be deleted.
    fn release(&self, partition: PartitionId, below: EntryIndex);
}

impl SegmentStore {
    /// Copies the entries of `legacy`, continuing where an earlier call was interrupted. It must
    /// succeed before the store is written to.
    ///
    /// # Errors
    ///
    /// [`CommitError`]. Nothing is lost, and the call may be repeated after a restart.
    pub fn migrate(&self, legacy: &dyn LegacyLog) -> Result<(), CommitError> {
        let mut migration = Migration { legacy, import: Import::new(self) };
        let next = migration.import.cursor()?;
        for partition in self.partitions().into_iter().filter(|partition| partition.0 >= next.0) {
            migration.copy_partition(partition, if partition.0 == next.0 { next.1 } else { 0 })?;
        }
        migration.commit(END)
    }
}

struct Migration<'a> {
    legacy: &'a dyn LegacyLog,
    import: Import<'a>,
}

impl Migration<'_> {
    fn copy_partition(&mut self, partition: PartitionId, mut from: u64) -> Result<(), CommitError> {
        let page_bytes = PAGE_BYTES.min(self.import.file_bytes() as usize / 8);
        while from <= NUMBER_MAX {
            match self.legacy.scan(partition, EntryIndex(from), page_bytes) {
                Ok(page) if page.is_empty() => break,
                Ok(page) => {
                    for (index, bytes) in page {
                        self.copy_entry(partition, index, bytes)?;
                        from = index.0.saturating_add(1);
                    }
                }
                Err(TableError::Corrupt(reason)) => {
                    let lost = from..self.next_readable(partition, from)?;
                    from = lost.end;
                    self.mark_lost(partition, lost, &reason);
                }
                Err(TableError::Failed(reason)) => return Err(CommitError::Failed(reason)),
            }
            if self.import.is_file_full() {
                self.commit((partition.0, from))?;
            }
        }
        Ok(())
    }

    fn copy_entry(
        &mut self,
        partition: PartitionId,
        index: EntryIndex,
        bytes: Bytes,
    ) -> Result<(), CommitError> {
        let record = Record::open(partition, bytes).ok();
        let Some(record) = record.filter(|record| record.header().index == index) else {
            self.mark_lost(partition, index.0..index.0.saturating_add(1), "the entry is corrupt");
            return Ok(());
        };
        self.import.append(partition, &record)
    }

    /// Records unreadable entries. Leaving them out could make the log look shorter but complete.
    fn mark_lost(&mut self, partition: PartitionId, indexes: Range<u64>, reason: &str) {
        let from = indexes.start;
        tracing::error!(%partition, from, reason, "corrupt entries stay unreadable");
        self.import.append_lost(partition, indexes);
    }

    /// Finds the next index after `corrupt` from which the old log can be read.
    fn next_readable(&self, partition: PartitionId, corrupt: u64) -> Result<u64, CommitError> {
        let is_readable = |index: u64| match self.legacy.scan(partition, EntryIndex(index), 0) {
            Ok(_) => Ok(true),
            Err(TableError::Corrupt(_)) => Ok(false),
            Err(TableError::Failed(reason)) => Err(CommitError::Failed(reason)),
        };
        let mut low = corrupt;
        let mut high = corrupt + 1;
        while high <= NUMBER_MAX && !is_readable(high)? {
            let step = if high - corrupt < PROBES_MAX { 1 } else { high - corrupt };
            low = high;
            high = high.saturating_add(step).min(NUMBER_MAX + 1);
        }
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            if is_readable(middle)? {
                high = middle;
            } else {
                low = middle;
            }
        }
        Ok(high)
    }

    /// Makes the copies durable, and releases the entries before `next`.
    fn commit(&mut self, next: MigrationCursor) -> Result<(), CommitError> {
        let release = || self.legacy.release(PartitionId(next.0), EntryIndex(next.1));
        if is_planted("migration-releases-early") {
            release();
        }
        self.import.commit(next)?;
        release();
        Ok(())
    }
}
