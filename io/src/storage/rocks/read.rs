//! Reads a partition's log: verified messages by offset, and raw entries by index.
//!
//! Entries are keyed by index, and a control record takes an index but no offset, so finding an
//! offset needs a search. The offset grows by at most one per entry, which gives a lower bound:
//! without control records the search ends at its second probe. Every probed entry is verified, so
//! that a corrupt one cannot mislead the search.

use bytes::Bytes;
use rocksdb::{ColumnFamily, DB, DBRawIterator, ReadOptions};
use sprawl_core::broker::log::Record;
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::{EntryIndex, Offset, PartitionId};
use sprawl_core::time::WallTime;

use super::{log_key, one_line};
use crate::storage::{ReadError, ReadRange};

/// Maximum number of consecutive corrupt entries that a search skips.
const CORRUPT_SKIPS_MAX: usize = 4_096;

/// Reads the messages in `range`.
pub(super) fn messages(
    db: &DB,
    log: &ColumnFamily,
    range: ReadRange,
) -> Result<Vec<Record>, ReadError> {
    let mut reader = LogReader::new(db, log, range.partition, range.first, range.below);
    let start = reader.find_start(range.from, range.below)?;
    Ok(reader.collect(start, range)?)
}

/// Reads about `bytes_max` bytes of unverified entries from `from` on, but at least one if there is
/// one.
pub(super) fn scan(
    db: &DB,
    log: &ColumnFamily,
    (partition, from): (PartitionId, EntryIndex),
    bytes_max: usize,
) -> Result<Vec<(EntryIndex, Bytes)>, ReadError> {
    let mut reader = LogReader::new(db, log, partition, from, EntryIndex(u64::MAX));
    let (mut found, mut bytes, mut expected) = (Vec::new(), 0, from);
    reader.iterator.seek(log_key(partition, from));
    while let Some(index) = reader.index() {
        let value = reader.iterator.value().unwrap_or_default();
        if bytes + value.len() > bytes_max && !found.is_empty() {
            return Ok(found);
        }
        bytes += value.len();
        found.push((index, Bytes::copy_from_slice(value)));
        expected = index.next();
        reader.iterator.next();
    }
    match reader.iterator_error(expected) {
        Some(unreadable) if found.is_empty() => Err(unreadable.into()),
        Some(_) | None => Ok(found),
    }
}

/// Binary-searches for the offset at the first entry with a timestamp at or after `at`.
pub(super) fn seek(
    db: &DB,
    log: &ColumnFamily,
    partition: PartitionId,
    at: WallTime,
    (first, below): (EntryIndex, EntryIndex),
) -> Result<Option<Offset>, ReadError> {
    let mut reader = LogReader::new(db, log, partition, first, below);
    let (mut low, mut high, mut found) = (first.0, below.0, None);
    while low < high {
        let middle = low + (high - low) / 2;
        match reader.seek(EntryIndex(middle)) {
            Slot::Entry(record) if record.header().time < at => low = record.header().index.0 + 1,
            Slot::Entry(record) => {
                high = middle;
                found = Some(record.header().offset);
            }
            Slot::End => high = middle,
            Slot::Corrupt(unreadable) => return Err(unreadable.into()),
        }
    }
    Ok(found)
}

/// The content at one position of the log.
enum Slot {
    /// A verified entry.
    Entry(Record),
    /// A corrupt or unreadable entry.
    Corrupt(ReadFailure),
    /// The end of the log.
    End,
}

/// The result of one probe in the search for an offset.
enum Probe {
    /// The requested offset is at or after this index.
    AtOrAfter(EntryIndex),
    /// The requested offset is at or before the probed index.
    AtOrBefore,
    /// Too many consecutive entries are corrupt to locate the offset.
    Unknown(ReadFailure),
}

struct LogReader<'a> {
    iterator: DBRawIterator<'a>,
    partition: PartitionId,
}

impl<'a> LogReader<'a> {
    /// Creates a reader for `first..below`. The lower bound avoids slow seeks over trimmed entries.
    fn new(
        db: &'a DB,
        log: &ColumnFamily,
        partition: PartitionId,
        first: EntryIndex,
        below: EntryIndex,
    ) -> Self {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(log_key(partition, first));
        options.set_iterate_upper_bound(log_key(partition, below));
        Self { iterator: db.raw_iterator_cf_opt(log, options), partition }
    }

    /// The index of the current entry, if the iterator is valid.
    fn index(&self) -> Option<EntryIndex> {
        let key = self.iterator.key()?.last_chunk::<8>()?;
        Some(EntryIndex(u64::from_be_bytes(*key)))
    }

    fn unreadable(&self, index: EntryIndex, reason: impl ToString) -> ReadFailure {
        ReadFailure { partition: self.partition, index, reason: reason.to_string() }
    }

    /// Returns the iterator's error, if any, attributed to the entry at `index`.
    fn iterator_error(&self, index: EntryIndex) -> Option<ReadFailure> {
        self.iterator.status().err().map(|error| self.unreadable(index, one_line(error)))
    }

    /// Decodes the current entry. An iterator error is attributed to index `at`.
    fn current(&self, at: EntryIndex) -> Slot {
        let Some(index) = self.index() else {
            return self.iterator_error(at).map_or(Slot::End, Slot::Corrupt);
        };
        let value = self.iterator.value().unwrap_or_default();
        match Record::open(self.partition, Bytes::copy_from_slice(value)) {
            Ok(record) if record.header().index == index => Slot::Entry(record),
            Ok(record) => {
                let reason = format!("found entry {} in its place", record.header().index);
                Slot::Corrupt(self.unreadable(index, reason))
            }
            Err(error) => Slot::Corrupt(self.unreadable(index, error)),
        }
    }

    fn seek(&mut self, at: EntryIndex) -> Slot {
        self.iterator.seek(log_key(self.partition, at));
        self.current(at)
    }

    /// Finds the entry index at which a read of offset `from` must start: no readable entry before
    /// that index holds a requested message. Returns 0 if nothing precedes the offset.
    fn find_start(&mut self, from: Offset, below: EntryIndex) -> Result<EntryIndex, ReadFailure> {
        let (mut low, mut high) = (0, below.0);
        let mut at_low = true;
        while low < high {
            let at = if at_low { low } else { low + (high - low) / 2 };
            match self.probe(EntryIndex(at), high, from) {
                Probe::AtOrAfter(index) => low = index.0.min(high),
                Probe::AtOrBefore => high = at,
                Probe::Unknown(_) if at_low => {}
                Probe::Unknown(unreadable) => return Err(unreadable),
            }
            at_low = !at_low;
        }
        Ok(EntryIndex(low))
    }

    /// Probes the first readable entry at or after `at`.
    fn probe(&mut self, at: EntryIndex, high: u64, from: Offset) -> Probe {
        let mut next = at;
        for _ in 0..CORRUPT_SKIPS_MAX {
            if next.0 >= high {
                return Probe::AtOrBefore;
            }
            match self.seek(next) {
                Slot::End => return Probe::AtOrBefore,
                Slot::Corrupt(unreadable) => next = unreadable.index.next(),
                Slot::Entry(record) => {
                    let (index, offset) = (record.header().index, record.header().offset);
                    return match from.0.checked_sub(offset.0) {
                        Some(0) | None => Probe::AtOrBefore,
                        Some(missing) => {
                            Probe::AtOrAfter(EntryIndex(index.0.saturating_add(missing)))
                        }
                    };
                }
            }
        }
        let reason = format!("{CORRUPT_SKIPS_MAX} consecutive entries are unreadable");
        Probe::Unknown(self.unreadable(at, reason))
    }

    /// Collects messages from `start` until a bound is reached.
    fn collect(&mut self, start: EntryIndex, range: ReadRange) -> Result<Vec<Record>, ReadFailure> {
        let mut found: Vec<Record> = Vec::new();
        let Some((mut current, mut expected)) = self.first(start, range)? else {
            return Ok(found);
        };
        let mut bytes = 0;
        let failure = loop {
            if expected >= range.below || found.len() == range.count_max {
                return Ok(found);
            }
            let record = match current {
                Slot::Entry(record) if record.header().index == expected => record,
                Slot::Entry(_) | Slot::End => break self.unreadable(expected, MISSING),
                Slot::Corrupt(unreadable) => break unreadable,
            };
            if record.header().is_message && record.header().offset >= range.from {
                bytes += record.len();
                if bytes > range.bytes_max && !found.is_empty() {
                    return Ok(found);
                }
                found.push(record);
            }
            expected = expected.next();
            self.iterator.next();
            current = self.current(expected);
        };
        if found.is_empty() { Err(failure) } else { Ok(found) }
    }

    /// Returns the first entry to read and its index, or `None` if there is none.
    ///
    /// A corrupt entry before it is an error only if it may be a requested message.
    fn first(
        &mut self,
        start: EntryIndex,
        range: ReadRange,
    ) -> Result<Option<(Slot, EntryIndex)>, ReadFailure> {
        let (mut next, mut corruption) = (start.max(EntryIndex(1)), None);
        for _ in 0..CORRUPT_SKIPS_MAX {
            if next >= range.below {
                break;
            }
            match self.seek(next) {
                Slot::End => break,
                Slot::Corrupt(unreadable) => {
                    next = unreadable.index.next();
                    corruption.get_or_insert(unreadable);
                }
                Slot::Entry(record) => {
                    let header = *record.header();
                    let beyond = header.offset.0.saturating_sub(range.from.0);
                    // The log may start at any index, but it has no gaps.
                    if corruption.is_none() && header.index > start && start.0 > 0 {
                        corruption = Some(self.unreadable(start, MISSING));
                    }
                    return match corruption {
                        Some(mut unreadable) if beyond > 0 => {
                            // The requested message is at least `beyond` entries earlier.
                            let latest = EntryIndex(header.index.0.saturating_sub(beyond));
                            unreadable.index = unreadable.index.max(latest);
                            Err(unreadable)
                        }
                        Some(_) | None => Ok(Some((Slot::Entry(record), header.index))),
                    };
                }
            }
        }
        if corruption.is_none() && start < range.below && start.0 > 0 {
            corruption = Some(self.unreadable(start, MISSING));
        }
        corruption.map_or(Ok(None), Err)
    }
}

const MISSING: &str = "the entry is missing";
