//! The newest entries of a partition, kept in memory for readers until the budget needs the room.

use std::collections::VecDeque;

use super::entry::Record;
use crate::broker::status::Held;
use crate::ids::{EntryIndex, Offset};
use crate::time::WallTime;

/// Among how many entries the first message is looked for, to say how old it is.
const FIRST_WITHIN: usize = 1_024;

/// Consecutive entries up to the newest one of the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Memory {
    records: VecDeque<Record>,
    messages: u64,
    bytes: usize,
}

/// What memory can say to a reader.
#[derive(Debug)]
pub(crate) enum Found {
    /// The messages from the wanted offset on.
    Here(Vec<Record>),
    /// The wanted offset lies before what is kept: read the disk.
    Below,
}

/// What became of the oldest entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evicted {
    /// It is gone; so many bytes are free.
    Entry(usize),
    /// There is none.
    Nothing,
    /// It is not committed, or pinned there, and stays.
    Stays,
}

impl Memory {
    pub(crate) fn push(&mut self, record: Record) {
        if let Some(last) = self.records.back() {
            assert_eq!(record.header().index, last.header().index.next(), "no holes in memory");
        }
        self.messages += u64::from(record.header().is_message);
        self.bytes += record.footprint();
        self.records.push_back(record);
    }

    /// An entry is kept no more; gives its footprint.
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

    /// Drops the entries behind this one; gives their footprint.
    pub(crate) fn cut_after(&mut self, last: EntryIndex) -> usize {
        let stay = self.records.partition_point(|record| record.header().index <= last);
        let behind = self.records.split_off(stay);
        behind.iter().map(|record| self.dropped(record)).sum()
    }

    /// Entries from `from` on, at least one if there is one; `None` where they lie before what is
    /// kept.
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

    /// The time of the oldest entry that is kept.
    pub(crate) fn since(&self) -> Option<WallTime> {
        self.records.front().map(|record| record.header().time)
    }

    /// How many entries are kept.
    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    /// How many bytes are kept.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// How much is kept, where `newest` is the time of the last message.
    pub(crate) fn held(&self, newest: Option<WallTime>) -> Held {
        let first = self.records.iter().take(FIRST_WITHIN).find(|one| one.header().is_message);
        let oldest = first.or(self.records.front()).map(|record| record.header().time);
        Held { messages: self.messages, bytes: self.bytes as u64, oldest, newest }
    }

    /// Messages from `from` on, at or below `commit`.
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
