//! The read operations of [`Storage`](crate::storage::Storage), whose documentation applies.
//!
//! The index knows the offset and the time of only the first entry of each extent. A read by offset
//! or time therefore searches the index for a safe place to start, and walks on from there.
//!
//! A read never passes over a corrupt entry that may hold a wanted message. It returns the messages
//! before that entry, or fails if there are none.

#![allow(clippy::missing_errors_doc, reason = "the errors are documented at the trait")]

use std::ops::Range;

use bytes::Bytes;
use sprawl_core::broker::log::Record;
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::{ChangeIndex, EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::small_limits::Limit;
use sprawl_core::time::WallTime;

use super::SegmentStore;
use super::index::Index;
use super::reader::{EntryReader, ReadAhead, index_error};
use super::row::{Extent, Row};
use super::table::{Key, TableError};
use crate::storage::{Cell, ReadError, ReadRange};

/// The most corrupt entries that are skipped in search of the first requested one.
const CORRUPT_SKIPS_MAX: Limit<usize> = Limit::new(4_096, "corrupt-skips", &[2, 8]);

impl SegmentStore {
    /// Reads and verifies messages, skipping control records.
    pub fn read(&self, range: ReadRange) -> Result<Vec<Record>, ReadError> {
        let ReadRange { partition, from, first, below, .. } = range;
        // Within an extent, the offset grows by at most one per entry. The last may be a pack.
        let earliest = |extent: &Extent, last: u64| {
            Some(extent.first.saturating_add(from.0.checked_sub(extent.offset)?).min(last))
        };
        let read = |start| self.read_from(start, range);
        Ok(self.search(partition, first.0..below.0, earliest, read)?.unwrap_or_default())
    }

    fn read_from(&self, start: u64, range: ReadRange) -> Result<Vec<Record>, ReadError> {
        let ReadRange { partition, from, below, count_max, bytes_max, .. } = range;
        let read_ahead = ReadAhead { entries: count_max, bytes: bytes_max };
        let mut reader =
            EntryReader::new(self, partition, start..below.0, read_ahead).prefetch()?;
        let mut found = Vec::new();
        let mut bytes = 0;
        let mut skipped = SkippedEntries::default();
        let mut count = 0;
        while count < count_max {
            let entry = match reader.next_record() {
                Ok(Some(entry)) => entry,
                Ok(None) => break,
                Err(ReadError::Unreadable(..)) if !found.is_empty() => break,
                Err(error) => return Err(error),
            };
            let record = match entry {
                Ok(record) => record,
                Err(failure) if found.is_empty() => {
                    skipped.add(failure)?;
                    continue;
                }
                Err(_) => break,
            };
            let header = record.header();
            // If this entry is not past `from`, the corrupt ones before it held no wanted message.
            skipped.resolve(header.offset <= from)?;
            if record.count_from(from) > 0 {
                count += record.count_from(from);
                bytes += record.len();
                if bytes > bytes_max && !found.is_empty() {
                    break;
                }
                found.push(record);
            }
        }
        skipped.resolve(false)?;
        Ok(found)
    }

    /// Returns the offset at the first entry in `first..below` with a timestamp at or after `at`.
    pub fn seek(
        &self,
        partition: PartitionId,
        at: WallTime,
        first: EntryIndex,
        below: EntryIndex,
    ) -> Result<Option<Offset>, ReadError> {
        let earliest = |extent: &Extent, _| (extent.time < at.0).then(|| extent.first + 1);
        let seek = |start| self.seek_in(partition, at, start..below.0);
        Ok(self.search(partition, first.0..below.0, earliest, seek)?.flatten())
    }

    fn seek_in(
        &self,
        partition: PartitionId,
        at: WallTime,
        indexes: Range<u64>,
    ) -> Result<Option<Offset>, ReadError> {
        let read_ahead = ReadAhead { entries: 1, bytes: 1 };
        let mut reader = EntryReader::new(self, partition, indexes, read_ahead);
        let mut skipped = SkippedEntries::default();
        while let Some(entry) = reader.next_record()? {
            match entry.map(|record| *record.header()) {
                Ok(header) if header.time < at => skipped.resolve(true)?,
                Ok(header) => return Ok(skipped.resolve(false).map(|()| Some(header.offset))?),
                Err(failure) => skipped.add(failure)?,
            }
        }
        Ok(skipped.resolve(false).map(|()| None)?)
    }

    /// Returns about `bytes_max` bytes of unverified entries from `from` on.
    pub fn scan(
        &self,
        partition: PartitionId,
        from: EntryIndex,
        bytes_max: usize,
    ) -> Result<Vec<(EntryIndex, Bytes)>, ReadError> {
        let read_ahead = ReadAhead { entries: usize::MAX, bytes: bytes_max };
        let mut reader =
            EntryReader::new(self, partition, from.0..u64::MAX, read_ahead).prefetch()?;
        let mut found = Vec::<(EntryIndex, Bytes)>::new();
        let mut bytes = 0;
        loop {
            let is_new_lookup = reader.needs_lookup();
            match reader.next_raw().and_then(|entry| Ok(entry.transpose()?)) {
                Ok(Some((index, entry))) => {
                    bytes += entry.len();
                    // A trim between two lookups must not look like a gap in the log.
                    let skips = found.last().is_some_and(|(last, _)| last.next() != index);
                    if bytes > bytes_max && !found.is_empty() || skips && is_new_lookup {
                        return Ok(found);
                    }
                    found.push((index, entry));
                }
                Ok(None) => return Ok(found),
                Err(ReadError::Unreadable(..)) if !found.is_empty() => return Ok(found),
                Err(error) => return Err(error),
            }
        }
    }

    /// Lists the partitions that have data, in ascending order.
    #[must_use]
    pub fn partitions(&self) -> Vec<PartitionId> {
        self.index().partitions()
    }

    /// Returns the latest checkpoint of a partition.
    pub fn checkpoint(&self, partition: PartitionId) -> Result<Option<Bytes>, ReadError> {
        let value = self.index().table().get(Key::Checkpoint(partition)).map_err(|error| {
            let reason = format!("failed to read the checkpoint: {error}");
            ReadFailure { partition, index: EntryIndex(1), reason }
        })?;
        Ok(value.filter(|value| !value.is_empty()))
    }

    /// Returns the highest leader epoch that a partition has accepted.
    pub fn accepted(&self, partition: PartitionId) -> Result<Option<Epoch>, ReadError> {
        let Some(value) = self.index().table().get(Key::Epoch(partition)).map_err(failed)? else {
            return Ok(None);
        };
        let corrupt = |_| failed(format!("the stored epoch of partition {partition} is corrupt"));
        Ok(Some(Epoch(u64::from_be_bytes(value[..].try_into().map_err(corrupt)?))))
    }

    /// Reads about `bytes_max` bytes of the metadata log from `from` on.
    pub fn changes(
        &self,
        from: ChangeIndex,
        bytes_max: usize,
    ) -> Result<Vec<(ChangeIndex, Bytes)>, ReadError> {
        let index = self.index();
        let mut found = Vec::new();
        let mut bytes = 0;
        for entry in index.table().range(Key::Change(from.0)..=Key::Change(u64::MAX)) {
            let (Key::Change(number), value) = entry.map_err(failed)? else { continue };
            bytes += value.len();
            if bytes > bytes_max && !found.is_empty() {
                break;
            }
            found.push((ChangeIndex(number), value));
        }
        Ok(found)
    }

    /// Reads a cell.
    pub fn cell(&self, cell: Cell) -> Result<Option<Bytes>, ReadError> {
        self.index().table().get(Key::Cell(cell)).map_err(failed)
    }

    /// Calls `read` with the index that [`find_start`] returns, if any. If a concurrent trim makes
    /// it fail, it is repeated from the new start of the log.
    fn search<R>(
        &self,
        partition: PartitionId,
        bounds: Range<u64>,
        earliest: impl Fn(&Extent, u64) -> Option<u64>,
        read: impl Fn(u64) -> Result<R, ReadError>,
    ) -> Result<Option<R>, ReadError> {
        let mut failed: Option<(u64, ReadError)> = None;
        loop {
            let start = find_start(&self.index(), partition, bounds.clone(), &earliest);
            let start = start.map_err(|error| index_error(partition, bounds.start, error))?;
            let Some(start) = start else { return Ok(None) };
            if let Some((_, error)) = failed.filter(|(previous, _)| start <= *previous) {
                return Err(error);
            }
            match read(start) {
                Err(error @ ReadError::Unreadable(..)) => failed = Some((start, error)),
                result => return result.map(Some),
            }
        }
    }
}

/// Binary-searches for the index at which a read must start. Returns `None` if no entry is stored
/// within `bounds`.
///
/// `earliest` returns the lowest index that the wanted entry can have, judging by the first entry
/// of an extent and the index of its last, or `None` if it may precede the extent.
fn find_start(
    index: &Index,
    partition: PartitionId,
    bounds: Range<u64>,
    earliest: impl Fn(&Extent, u64) -> Option<u64>,
) -> Result<Option<u64>, TableError> {
    let first = index.rows(partition, bounds.start).next().transpose()?;
    let Some(first) = first.and_then(|row| row.slice(bounds.clone())) else { return Ok(None) };
    let mut start = first.indexes.start;
    let mut low = first.indexes.start;
    let mut high = bounds.end;
    let mut row_end = None;
    while low < high {
        let middle = low + (high - low) / 2;
        let is_stored = |row: &Result<Row, TableError>| !row.as_ref().is_ok_and(Row::is_lost);
        let row = index.rows(partition, middle).find(is_stored).transpose()?;
        let Some(row) = row.filter(|row| row.indexes.start < high) else {
            high = middle;
            continue;
        };
        let preceding = row.extents.partition_point(|extent| earliest(extent, 0).is_some());
        let Some(extent) = row.extents[..preceding].last() else {
            high = middle.min(row.indexes.start);
            continue;
        };
        let last = extent.end().min(row.indexes.end).saturating_sub(1);
        start = earliest(extent, last).map_or(start, |lowest| lowest.max(start));
        row_end = (last + 1 == row.indexes.end && start == last).then_some((*extent, last));
        low = if preceding == row.extents.len() { row.indexes.end } else { high };
    }
    // The entries that a migration has lost are older than packs, so they continue the extent.
    if let Some((extent, last)) = row_end {
        let lost = index.rows(partition, last + 1).map_while(|row| row.ok().filter(Row::is_lost));
        let lowest = lost.last().and_then(|row| earliest(&extent, row.indexes.end - 1));
        start = lowest.map_or(start, |lowest| lowest.max(start));
    }
    Ok(Some(start))
}

/// Corrupt entries that a search has passed, and that may or may not be the wanted one.
#[derive(Default)]
struct SkippedEntries {
    first: Option<ReadFailure>,
    count: usize,
}

impl SkippedEntries {
    fn add(&mut self, failure: ReadFailure) -> Result<(), ReadFailure> {
        self.first.get_or_insert(failure);
        self.count += 1;
        if self.count > CORRUPT_SKIPS_MAX.get() { self.resolve(false) } else { Ok(()) }
    }

    /// Fails with the first skipped entry, unless a later one shows that none was wanted.
    fn resolve(&mut self, is_irrelevant: bool) -> Result<(), ReadFailure> {
        self.count = 0;
        match self.first.take() {
            Some(failure) if !is_irrelevant => Err(failure),
            Some(_) | None => Ok(()),
        }
    }
}

fn failed(error: impl ToString) -> ReadError {
    ReadError::Failed(error.to_string())
}
