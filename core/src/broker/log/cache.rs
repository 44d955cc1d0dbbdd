//! An in-memory cache of a partition's newest entries, evicted under the shard's memory budget.

use std::collections::VecDeque;

use super::entry::Record;
use crate::broker::status::Held;
use crate::ids::{EntryIndex, Offset};
use crate::time::WallTime;

/// Maximum number of entries scanned to find the time of the oldest cached message.
const FIRST_WITHIN: usize = 1_024;

/// Consecutive entries up to the end of the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Memory {
    records: VecDeque<Record>,
    messages: u64,
    bytes: usize,
}

/// The result of a cache read.
#[derive(Debug)]
pub(crate) enum Found {
    /// The messages from the requested offset on.
    Here(Vec<Record>),
    /// The requested offset is not cached, and must be read from disk.
    Below,
}

/// The result of trying to evict the oldest entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evicted {
    /// The entry was evicted, which freed this many bytes.
    Entry(usize),
    /// The cache is empty.
    Nothing,
    /// The entry is uncommitted or pinned.
    Stays,
}

impl Memory {
    pub(crate) fn push(&mut self, record: Record) {
        if let Some(last) = self.records.back() {
            assert_eq!(record.header().index, last.header().index.next(), "cached entries must be consecutive");
        }
        self.messages += u64::from(record.header().is_message);
        self.bytes += record.footprint();
        self.records.push_back(record);
    }

    /// Accounts for a removed entry, and returns its footprint.
    fn dropped(&mut self, record: &Record) -> usize {
        self.messages -= u64::from(record.header().is_message);
        self.bytes -= record.footprint();
        record.footprint()
    }

    /// Drops the oldest entry if it is committed.
    pub(crate) fn evict(&mut self, commit: EntryIndex) -> Evicted {
        if self.records.is_empty() {
            return Evicted::Nothing;
        }
        let first = self.records.pop_front_if(|first| first.header().index <= commit);
        first.map_or(Evicted::Stays, |record| Evicted::Entry(self.dropped(&record)))
    }

    /// Drops the entries after `last`, and returns their footprint.
    pub(crate) fn cut_after(&mut self, last: EntryIndex) -> usize {
        let stay = self.records.partition_point(|record| record.header().index <= last);
        let behind = self.records.split_off(stay);
        behind.iter().map(|record| self.dropped(record)).sum()
    }

    /// Returns entries from `from` on, up to `bytes_max` but at least one if there are any. Returns
    /// `None` if the cache is empty or starts after `from`.
    pub(crate) fn entries(&self, from: EntryIndex, bytes_max: usize) -> Option<Vec<Record>> {
        let first = self.records.front()?.header().index;
        let skipped = from.0.checked_sub(first.0)? as usize;
        let mut bytes = 0;
        let wanted = self.records.range(skipped.min(self.records.len())..).take_while(|record| {
            let is_first = bytes == 0;
            bytes += record.len();
            is_first || bytes <= bytes_max
        });
        Some(wanted.cloned().collect())
    }

    /// The time of the oldest cached entry.
    pub(crate) fn since(&self) -> Option<WallTime> {
        self.records.front().map(|record| record.header().time)
    }

    /// The number of cached entries.
    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    /// The total footprint of the cached entries.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Statistics of the cache. `newest` is the time of the latest message.
    pub(crate) fn held(&self, newest: Option<WallTime>) -> Held {
        let first = self.records.iter().take(FIRST_WITHIN).find(|one| one.header().is_message);
        let oldest = first.or(self.records.front()).map(|record| record.header().time);
        Held { messages: self.messages, bytes: self.bytes as u64, oldest, newest }
    }

    /// Reads messages from offset `from` on, up to entry `commit`.
    pub(crate) fn read(
        &self,
        from: Offset,
        commit: EntryIndex,
        count_max: usize,
        bytes_max: usize,
    ) -> Found {
        match self.records.front() {
            Some(first) if first.header().offset <= from => {}
            Some(_) | None => return Found::Below,
        }
        let start = self.records.partition_point(|record| record.header().offset < from);
        let mut bytes = 0;
        let mut found = Vec::new();
        for record in self.records.range(start..) {
            if record.header().index > commit || found.len() == count_max {
                break;
            }
            if !record.header().is_message {
                continue;
            }
            bytes += record.len();
            if bytes > bytes_max && !found.is_empty() {
                break;
            }
            found.push(record.clone());
        }
        Found::Here(found)
    }
}
