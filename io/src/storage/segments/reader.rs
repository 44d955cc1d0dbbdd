//! Reads a range of a partition's entries from the segment files, in order.
//!
//! The reader alternates between two steps. `plan` looks up extents while the index is locked, and
//! `load` reads them without the lock, so that reading entries does not hold up writes.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use sprawl_core::broker::log::Record;
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::{EntryIndex, PartitionId};
use sprawl_core::small_limits::Limit;

use super::SegmentStore;
use super::damaged_extent::{intact_entries, read_pages};
use super::files::File;
use super::row::{Extent, Row};
use super::table::TableError;
use crate::storage::{DamagedPart, ReadError};

/// The most extents and files that are looked up at once.
const PLANNED_EXTENTS_MAX: Limit<usize> = Limit::new(4_096, "planned-extents", &[1, 4]);
const PLANNED_FILES_MAX: usize = 8;
/// Extents that are at most this far apart are read with one call, up to `SPAN_BYTES_MAX`.
const GAP_BYTES_MAX: Limit<u64> = Limit::new(512, "read-gap-bytes", &[1, 64]);
const SPAN_BYTES_MAX: Limit<u64> = Limit::new(1 << 20, "read-span-bytes", &[200, 2_000]);

const BAD_LENGTH: &str = "the entry's length is corrupt, or it is cut off";
const MISSING: &str = "the entry is missing";

/// The amount of data that the caller expects to need.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadAhead {
    pub(super) entries: usize,
    pub(super) bytes: usize,
}

/// An entry's index and unverified bytes, or the reason why it cannot be read.
pub(super) type RawEntry = Result<(EntryIndex, Bytes), ReadFailure>;

/// Entries that have been looked up in the index.
struct PlannedRead {
    indexes: Range<u64>,
    /// The open file and the extent, or the reason why there is none.
    place: Result<(Arc<dyn File>, Extent), String>,
}

pub(super) struct EntryReader<'a> {
    store: &'a SegmentStore,
    partition: PartitionId,
    /// The indexes that have not been looked up yet.
    remaining: Range<u64>,
    /// The index that [`Self::next_record`] returns next, and the end of its range.
    expected: Range<u64>,
    read_ahead: ReadAhead,
    planned: VecDeque<PlannedRead>,
    loaded: VecDeque<RawEntry>,
}

impl<'a> EntryReader<'a> {
    pub(super) fn new(
        store: &'a SegmentStore,
        partition: PartitionId,
        indexes: Range<u64>,
        read_ahead: ReadAhead,
    ) -> Self {
        let remaining = indexes.clone();
        Self {
            store,
            partition,
            remaining,
            expected: indexes,
            read_ahead,
            planned: VecDeque::new(),
            loaded: VecDeque::new(),
        }
    }

    /// Whether the next entry has yet to be looked up, in an index that may have changed.
    pub(super) fn needs_lookup(&self) -> bool {
        self.loaded.is_empty() && self.planned.is_empty()
    }

    /// Returns the next stored entry. Gaps in the log are skipped.
    pub(super) fn next_raw(&mut self) -> Result<Option<RawEntry>, ReadError> {
        while self.loaded.is_empty() {
            if self.planned.is_empty() && !self.remaining.is_empty() {
                self.plan()?;
            }
            if self.planned.is_empty() {
                break;
            }
            self.load();
        }
        Ok(self.loaded.pop_front())
    }

    /// Returns the next entry, verified. A gap, also at the end of the range, is one failure.
    pub(super) fn next_record(&mut self) -> Result<Option<Result<Record, ReadFailure>>, ReadError> {
        if self.expected.is_empty() {
            return Ok(None);
        }
        let expected = self.expected.start;
        let entry = self.next_raw()?;
        let found = match &entry {
            Some(Ok((index, _)) | Err(ReadFailure { index, .. })) => index.0,
            None => self.expected.end,
        };
        if found > expected {
            // The gap is reported first, and the entry after it by the next call.
            if let Some(entry) = entry {
                self.loaded.push_front(entry);
            }
            self.expected.start = found;
            return Ok(Some(Err(self.failure(expected, MISSING))));
        }
        self.expected.start = found + 1;
        Ok(entry.map(|entry| {
            let (index, bytes) = entry?;
            match Record::open(self.partition, bytes) {
                Ok(record) if record.header().index == index => Ok(record),
                Ok(record) => {
                    let reason = format!("found entry {} in its place", record.header().index);
                    Err(self.failure(found, reason))
                }
                Err(error) => Err(self.failure(found, error)),
            }
        }))
    }

    fn failure(&self, index: u64, reason: impl ToString) -> ReadFailure {
        ReadFailure {
            partition: self.partition,
            index: EntryIndex(index),
            reason: reason.to_string(),
        }
    }

    /// Looks up the next extents. Their files are opened while the index is locked, so they stay
    /// readable if they are deleted afterwards.
    fn plan(&mut self) -> Result<(), ReadError> {
        let store = self.store;
        let index = store.index();
        let mut left = self.read_ahead;
        let mut files = 0;
        let mut last_file = None;
        for row in index.rows(self.partition, self.remaining.start) {
            let row = match row {
                Ok(row) => row,
                Err(_) if !self.planned.is_empty() => return Ok(()),
                Err(error) => return Err(index_error(self.partition, self.remaining.start, error)),
            };
            let Some(row) = row.slice(self.remaining.clone()) else { break };
            if last_file != Some(row.file) {
                last_file = Some(row.file);
                files += 1;
            }
            if files > PLANNED_FILES_MAX || !self.plan_row(&row, &mut left)? {
                return Ok(());
            }
        }
        self.remaining.start = self.remaining.end;
        Ok(())
    }

    /// Plans the extents of a row. Returns whether more are needed.
    fn plan_row(&mut self, row: &Row, left: &mut ReadAhead) -> Result<bool, ReadError> {
        let file = if row.is_lost() {
            Err("the entry was unreadable when the data directory was migrated".to_owned())
        } else {
            match self.store.open_file(row.file) {
                Ok(file) => Ok(file),
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    Err(format!("the segment file {} is missing", row.file))
                }
                Err(error) => {
                    return Err(ReadError::Failed(format!("cannot open {}: {error}", row.file)));
                }
            }
        };
        let file = match file {
            Ok(file) => file,
            Err(reason) => {
                self.remaining.start = row.indexes.end;
                self.planned
                    .push_back(PlannedRead { indexes: row.indexes.clone(), place: Err(reason) });
                return Ok(false);
            }
        };

        for extent in &row.extents {
            let indexes = extent.first.max(row.indexes.start)..extent.end().min(row.indexes.end);
            let entries = indexes.end - indexes.start;
            let bytes = u64::from(extent.bytes) * entries / u64::from(extent.count);
            left.entries = left.entries.saturating_sub(entries as usize);
            left.bytes = left.bytes.saturating_sub(bytes as usize);
            self.remaining.start = indexes.end;
            self.planned.push_back(PlannedRead { indexes, place: Ok((file.clone(), *extent)) });
            if left.entries == 0
                || left.bytes == 0
                || self.planned.len() >= PLANNED_EXTENTS_MAX.get()
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads the next planned extents that are close together.
    fn load(&mut self) {
        let Some(PlannedRead { indexes, place }) = self.planned.front() else { return };
        let (file, start) = match place {
            Ok((file, extent)) => (file.clone(), extent.position),
            Err(reason) => {
                self.loaded.push_back(Err(self.failure(indexes.start, reason)));
                self.planned.pop_front();
                return;
            }
        };

        let mut count = 0;
        let mut end = start;
        for planned in &self.planned {
            let Ok((other, extent)) = &planned.place else { break };
            let is_close = Arc::ptr_eq(other, &file)
                && (end..=end + GAP_BYTES_MAX.get()).contains(&extent.position)
                && extent.end_position() - start <= SPAN_BYTES_MAX.get();
            if count > 0 && !is_close {
                break;
            }
            count += 1;
            end = extent.end_position();
        }

        let span = file.read_at(start, (end - start) as usize);
        for _ in 0..count {
            let Some(PlannedRead { indexes, place: Ok((_, extent)) }) = self.planned.pop_front()
            else {
                break;
            };
            let content = match &span {
                Ok(span) => {
                    let at = |position: u64| span.len().min((position - start) as usize);
                    Ok(span.slice(at(extent.position)..at(extent.end_position())))
                }
                // A bad sector may affect only another extent of the span.
                Err(_) => file.read_at(extent.position, extent.bytes as usize),
            };
            match content {
                Ok(content) if extent.has_valid_lengths(&content) => {
                    let wanted = extent.split(content).filter(|(index, _)| indexes.contains(index));
                    self.add(wanted, BAD_LENGTH);
                }
                Ok(content) => self.add_intact(&extent, indexes, &content, BAD_LENGTH),
                Err(error) => {
                    let content = read_pages(&*file, &extent);
                    self.add_intact(&extent, indexes, &content, &error.to_string());
                }
            }
        }
    }

    fn add_intact(&mut self, of: &Extent, indexes: Range<u64>, content: &Bytes, reason: &str) {
        let mut intact = intact_entries(self.partition, of.first, content);
        self.add(indexes.map(|index| (index, intact.remove(&index))), reason);
    }

    fn add(&mut self, entries: impl Iterator<Item = (u64, Option<Bytes>)>, reason: &str) {
        for (index, entry) in entries {
            let entry = entry.map(|bytes| (EntryIndex(index), bytes));
            self.loaded.push_back(entry.ok_or_else(|| self.failure(index, reason)));
        }
    }

    /// Looks up the first extents, and announces the reads of those that need their own call.
    pub(super) fn prefetch(mut self) -> Result<Self, ReadError> {
        self.plan()?;
        let places = || self.planned.iter().filter_map(|planned| planned.place.as_ref().ok());
        for ((_, previous), (file, extent)) in places().zip(places().skip(1)) {
            if extent.position.abs_diff(previous.end_position()) > GAP_BYTES_MAX.get() {
                file.prefetch(extent.position, extent.bytes.into());
            }
        }
        Ok(self)
    }
}

/// Converts an error of the index. Corruption affects only the partition.
pub(super) fn index_error(partition: PartitionId, index: u64, error: TableError) -> ReadError {
    match error {
        TableError::Corrupt(reason) => {
            let reason = format!("failed to read the index: {reason}");
            let failure = ReadFailure { partition, index: EntryIndex(index), reason };
            ReadError::Unreadable(failure, DamagedPart::Index)
        }
        TableError::Failed(reason) => ReadError::Failed(reason),
    }
}
