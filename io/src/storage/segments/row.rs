//! The sparse index of a partition's log: extents, grouped into rows.
//!
//! A row is stored as its first index, the index after its last entry, a file id and a list of
//! extents. An extent is stored as the fields of [`Extent`], in their order. Both use bincode's
//! variable-length encoding, without a format byte.
//!
//! That encoding is shorter for small numbers, so a row stores wrapping differences. An extent's
//! index and position are relative to the end of the previous extent. Its offset and time are
//! relative to that extent's offset and time.

use std::io;
use std::ops::Range;

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};
use sprawl_core::broker::log::Record;
use sprawl_core::small_limits::Limit;

use super::files::{Appender, FileId};
use super::table::{TableError, decode, encode};

/// The size up to which entries share an extent. A read fetches whole extents.
const EXTENT_BYTES_MAX: Limit<usize> = Limit::new(64 << 10, "extent-bytes", &[200, 2_000]);
/// The size of the length that precedes each entry.
pub(super) const LENGTH_BYTES: usize = 4;
/// A row is full at this many extents, or this many bytes of entries.
const ROW_EXTENTS_MAX: Limit<usize> = Limit::new(128, "row-extents", &[2, 8]);
const ROW_BYTES_MAX: u64 = 4 << 20;

/// Consecutive entries of one partition that are adjacent in a file, each preceded by its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Extent {
    /// The index of the first entry.
    pub(super) first: u64,
    pub(super) count: u32,
    /// The position in the file. In a frame, it is relative to the frame's first entry.
    pub(super) position: u64,
    pub(super) bytes: u32,
    /// The offset and the time of the first entry.
    pub(super) offset: u64,
    pub(super) time: u64,
}

impl Extent {
    /// The extent of one entry at `position`.
    pub(super) fn of(record: &Record, position: u64) -> Self {
        let header = record.header();
        let bytes = (LENGTH_BYTES + record.len()) as u32;
        Self {
            first: header.index.0,
            count: 1,
            position,
            bytes,
            offset: header.offset.0,
            time: header.time.0,
        }
    }

    /// Adds `next` if it directly follows this extent, and both fit into one.
    pub(super) fn absorb(&mut self, next: &Self) -> bool {
        let bytes_max = EXTENT_BYTES_MAX.get();
        let fits = next.first == self.end()
            && next.position == self.end_position()
            // Reads assume that within an extent the offset grows by at most one per entry.
            && next.offset <= self.offset.saturating_add(self.count.into())
            && self.bytes as usize + next.bytes as usize <= bytes_max;
        if fits {
            self.count += next.count;
            self.bytes += next.bytes;
        }
        fits
    }

    /// The index after the last entry.
    pub(super) fn end(&self) -> u64 {
        self.first.saturating_add(self.count.into())
    }

    pub(super) fn end_position(&self) -> u64 {
        self.position.saturating_add(self.bytes.into())
    }

    /// Whether the lengths divide the content into exactly the extent's entries.
    pub(super) fn has_valid_lengths(&self, content: &[u8]) -> bool {
        let rest = (0..self.count).try_fold(content, |mut rest, _| {
            let length = rest.try_get_u32_le().ok().filter(|length| *length > 0)?;
            rest.get(length as usize..)
        });
        rest.is_some_and(<[u8]>::is_empty)
    }

    /// Splits the extent's content into indexes and entries. An entry is `None` if its length is
    /// invalid, and so are all later ones.
    pub(super) fn split(&self, mut content: Bytes) -> impl Iterator<Item = (u64, Option<Bytes>)> {
        (self.first..self.end()).map(move |index| {
            let length = content.try_get_u32_le().ok().map(|length| length as usize);
            let entry = length.filter(|length| *length <= content.len());
            let entry = entry.map(|length| content.split_to(length));
            if entry.is_none() {
                content.clear();
            }
            (index, entry)
        })
    }
}

/// Writes an entry as part of an extent.
pub(super) fn append_entry(appender: &mut Appender, record: &Record) -> io::Result<()> {
    appender.append(&(record.len() as u32).to_le_bytes())?;
    appender.append_shared(record.bytes())
}

/// A range of a partition's log that is stored in one file.
///
/// The first and last extent may also hold deleted entries, outside `indexes`. A row without
/// extents stands for entries that a migration could not read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) indexes: Range<u64>,
    pub(super) file: FileId,
    pub(super) extents: Vec<Extent>,
}

impl Row {
    /// Creates an empty row that starts at entry `first`.
    pub(super) fn starting(first: u64, file: FileId) -> Self {
        Self { indexes: first..first, file, extents: Vec::new() }
    }

    /// Creates a row of entries that are lost.
    pub(super) fn lost(indexes: Range<u64>) -> Self {
        Self { indexes, file: FileId(0), extents: Vec::new() }
    }

    pub(super) fn is_lost(&self) -> bool {
        self.extents.is_empty()
    }

    /// Whether entries from `first` on in `file` may be added to this row.
    pub(super) fn continues_with(&self, first: u64, file: FileId) -> bool {
        let span = self.extents.first().zip(self.extents.last());
        let span = span.map_or(0, |(first, last)| last.end_position() - first.position);
        (self.indexes.end, self.file) == (first, file)
            && self.extents.len() < ROW_EXTENTS_MAX.get()
            && (span < ROW_BYTES_MAX || self.bytes() < ROW_BYTES_MAX)
    }

    /// Adds an extent that starts at the row's end.
    pub(super) fn push(&mut self, extent: Extent) {
        assert_eq!(extent.first, self.indexes.end, "the extents of a row are consecutive");
        self.indexes.end = extent.end();
        if !self.extents.last_mut().is_some_and(|last| last.absorb(&extent)) {
            self.extents.push(extent);
        }
    }

    /// The size of all extents.
    pub(super) fn bytes(&self) -> u64 {
        self.extents.iter().map(|extent| u64::from(extent.bytes)).sum()
    }

    pub(super) fn overlaps(&self, indexes: &Range<u64>) -> bool {
        self.indexes.start < indexes.end && indexes.start < self.indexes.end
    }

    /// The part of the row within `indexes`, if there is one.
    pub(super) fn slice(&self, indexes: Range<u64>) -> Option<Self> {
        let indexes = indexes.start.max(self.indexes.start)..indexes.end.min(self.indexes.end);
        if indexes.is_empty() {
            return None;
        }
        let is_inside = |one: &&Extent| one.first < indexes.end && indexes.start < one.end();
        let extents = self.extents.iter().filter(is_inside).copied().collect();
        Some(Self { indexes, file: self.file, extents })
    }

    /// Encodes the row. Each extent is stored as its difference from the previous one.
    pub(super) fn encode(&self) -> Bytes {
        let mut previous = ORIGIN;
        let difference = |extent: &Extent| {
            let base = std::mem::replace(&mut previous, *extent);
            Extent {
                first: extent.first.wrapping_sub(base.end()),
                position: extent.position.wrapping_sub(base.end_position()),
                offset: extent.offset.wrapping_sub(base.offset),
                time: extent.time.wrapping_sub(base.time),
                ..*extent
            }
        };
        let differences: Vec<Extent> = self.extents.iter().map(difference).collect();
        encode(&(self.indexes.start, self.indexes.end, self.file, differences))
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, TableError> {
        let (first, end, file, mut extents): (u64, u64, FileId, Vec<Extent>) = decode(bytes)?;
        let mut previous = ORIGIN;
        for extent in &mut extents {
            extent.first = extent.first.wrapping_add(previous.end());
            extent.position = extent.position.wrapping_add(previous.end_position());
            extent.offset = extent.offset.wrapping_add(previous.offset);
            extent.time = extent.time.wrapping_add(previous.time);
            previous = *extent;
        }
        Ok(Self { indexes: first..end, file, extents })
    }
}

/// The extent that the first one of a row is encoded against.
const ORIGIN: Extent = Extent { first: 0, count: 0, position: 0, bytes: 0, offset: 0, time: 0 };

#[cfg(test)]
mod tests {
    use super::*;

    /// A row of three extents with ten entries each, from index 100 on.
    fn row() -> Row {
        let mut row = Row::starting(100, FileId(7));
        for number in 0..3 {
            let first = 100 + 10 * number;
            let position = 5_000 * number;
            row.push(Extent { first, count: 10, position, bytes: 900, offset: first, time: 9 });
        }
        row
    }

    #[test]
    fn rows_round_trip() {
        for row in [row(), Row::lost(0..u64::MAX)] {
            assert_eq!(Row::decode(&row.encode()), Ok(row));
        }
    }

    #[test]
    fn slice_keeps_only_the_extents_that_it_needs() {
        let firsts = |indexes| {
            row().slice(indexes).map(|row| row.extents.iter().map(|one| one.first).collect())
        };
        assert_eq!(firsts(0..101), Some(vec![100]));
        assert_eq!(firsts(110..121), Some(vec![110, 120]));
        assert_eq!(firsts(129..999), Some(vec![120]));
        assert_eq!(firsts(130..999), None);
    }

    #[test]
    fn invalid_length_hides_only_later_entries() {
        let extent = Extent { first: 5, count: 3, ..ORIGIN };
        let content = Bytes::from_static(b"\x01\0\0\0a\xff\0\0\0\x01\0\0\0c");
        let entries: Vec<_> = extent.split(content).collect();
        assert_eq!(entries, [(5, Some(Bytes::from_static(b"a"))), (6, None), (7, None)]);
    }
}
