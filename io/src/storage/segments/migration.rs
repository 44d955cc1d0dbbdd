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

use super::SegmentStore;
use super::files::failure;
use super::index::MigrationCursor;
use super::packer::Packer;
use super::row::Row;
use super::table::{Key, TableError, decode};
use crate::storage::CommitError;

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
        let stored = self.index().table().get(Key::Migration).map_err(failure)?;
        let next: MigrationCursor =
            stored.map_or(Ok((0, 0)), |next| decode(&next)).map_err(failure)?;
        let mut migration = Migration { store: self, legacy, packer: None, rows: Vec::new() };
        for partition in self.partitions().into_iter().filter(|partition| partition.0 >= next.0) {
            migration.copy_partition(partition, if partition.0 == next.0 { next.1 } else { 0 })?;
        }
        migration.commit(END)
    }
}

struct Migration<'a> {
    store: &'a SegmentStore,
    legacy: &'a dyn LegacyLog,
    packer: Option<Packer<'a>>,
    /// The rows since the last commit.
    rows: Vec<(PartitionId, Row)>,
}

impl Migration<'_> {
    fn copy_partition(&mut self, partition: PartitionId, mut from: u64) -> Result<(), CommitError> {
        let file_bytes = self.store.options.file_bytes;
        while from <= NUMBER_MAX {
            let page_bytes = PAGE_BYTES.min(file_bytes as usize / 8);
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
            if self.packer.as_ref().is_some_and(|packer| packer.bytes() >= file_bytes) {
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
        let packer = match &mut self.packer {
            Some(packer) => packer,
            None => self.packer.insert(Packer::create(self.store)?),
        };
        let continues = |(of, row): &mut (PartitionId, Row)| {
            *of == partition && row.continues_with(index.0, packer.id())
        };
        let row = self.rows.pop_if(continues).map(|(_, row)| row);
        let mut row = row.unwrap_or_else(|| Row::starting(index.0, packer.id()));
        packer.append(&mut row, &record)?;
        self.rows.push((partition, row));
        Ok(())
    }

    /// Records unreadable entries. Leaving them out could make the log look shorter but complete.
    fn mark_lost(&mut self, partition: PartitionId, indexes: Range<u64>, reason: &str) {
        let from = indexes.start;
        tracing::error!(%partition, from, reason, "corrupt entries stay unreadable");
        self.rows.push((partition, Row::lost(indexes)));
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
        if let Some(packer) = self.packer.take() {
            let id = packer.id();
            let bytes = packer.finish()?;
            self.store.index_mut().begin_install(id, bytes);
        }
        {
            let mut index = self.store.index_mut();
            index.import(&std::mem::take(&mut self.rows), next);
            index.end_install();
        }
        self.store.flush()?;
        release();
        Ok(())
    }
}
