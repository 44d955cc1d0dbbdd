//! An in-memory cache of a partition's newest entries, evicted under the shard's memory budget.

use std::collections::VecDeque;

use super::entry::Record;
use crate::broker::status::TierUsage;
use crate::ids::{EntryIndex, Offset};
use crate::small_limits::Limit;
use crate::time::WallTime;

/// Maximum number of entries scanned to find the time of the oldest cached message.
const OLDEST_SCAN_MAX: Limit<usize> = Limit::new(1_024, "oldest-scan", &[1, 4]);

/// Consecutive entries up to the end of the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct EntryCache {
    records: VecDeque<Record>,
    messages: u64,
    bytes: usize,
}

/// The result of a cache read.
#[derive(Debug)]
pub(crate) enum CacheRead {
    /// The messages from the requested offset on.
    Hit(Vec<Record>),
    /// The requested offset is not cached, and must be read from disk.
    Miss,
}

/// The result of trying to evict the oldest entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EvictOutcome {
    /// The entry was evicted, which freed this many bytes.
    Freed(usize),
    /// The cache is empty.
    Empty,
    /// The entry is uncommitted or pinned.
    Pinned,
}

impl EntryCache {
    pub(crate) fn push(&mut self, record: Record) {
        if let Some(last) = self.records.back() {
            assert_eq!(
                record.header().index,
                last.header().index.next(),
                "cached entries must be consecutive"
            );
        }
        self.messages += record.count();
        self.bytes += record.footprint();
        self.records.push_back(record);
    }

    /// Accounts for a removed entry, and returns its footprint.
    fn on_removed(&mut self, record: &Record) -> usize {
        self.messages -= record.count();
        self.bytes -= record.footprint();
        record.footprint()
    }

    /// Drops the oldest entry if it is committed.
    pub(crate) fn evict(&mut self, commit: EntryIndex) -> EvictOutcome {
        if self.records.is_empty() {
            return EvictOutcome::Empty;
        }
        let first = self.records.pop_front_if(|first| first.header().index <= commit);
        // The budget counts only entries, and each partition in turn may have filled all of it.
        if self.records.len() < self.records.capacity() / 4 {
            self.records.shrink_to(2 * (self.records.len() + 1));
        }
        first.map_or(EvictOutcome::Pinned, |record| EvictOutcome::Freed(self.on_removed(&record)))
    }

    /// Drops the entries after `last`, and returns their footprint.
    pub(crate) fn truncate_after(&mut self, last: EntryIndex) -> usize {
        let kept = self.records.partition_point(|record| record.header().index <= last);
        let removed = self.records.split_off(kept);
        removed.iter().map(|record| self.on_removed(record)).sum()
    }

    /// Returns entries from `from` on, up to `bytes_max` but at least one if there are any, and on
    /// to the end of an atomic batch. Returns `None` if the cache is empty or starts after `from`.
    pub(crate) fn entries(&self, from: EntryIndex, bytes_max: usize) -> Option<Vec<Record>> {
        let first = self.records.front()?.header().index;
        let skipped = from.0.checked_sub(first.0)? as usize;
        let mut bytes = 0;
        let mut is_required = true;
        let wanted = self.records.range(skipped.min(self.records.len())..).take_while(|record| {
            bytes += record.len();
            std::mem::replace(&mut is_required, record.is_continued()) || bytes <= bytes_max
        });
        Some(wanted.cloned().collect())
    }

    /// The time of the oldest cached entry.
    pub(crate) fn oldest_time(&self) -> Option<WallTime> {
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
    pub(crate) fn usage(&self, newest: Option<WallTime>) -> TierUsage {
        let first =
            self.records.iter().take(OLDEST_SCAN_MAX.get()).find(|one| one.header().is_message);
        let oldest = first.or(self.records.front()).map(|record| record.header().time);
        TierUsage { messages: self.messages, bytes: self.bytes as u64, oldest, newest }
    }

    /// Reads messages from offset `from` on, up to entry `commit`.
    pub(crate) fn read(
        &self,
        from: Offset,
        commit: EntryIndex,
        count_max: usize,
        bytes_max: usize,
    ) -> CacheRead {
        match self.records.front() {
            Some(first) if first.header().offset <= from => {}
            Some(_) | None => return CacheRead::Miss,
        }
        let start = self.records.partition_point(|record| record.end() <= from);
        let mut count = 0;
        let mut bytes = 0;
        let mut found = Vec::new();
        for record in self.records.range(start..) {
            if record.header().index > commit || count >= count_max {
                break;
            }
            if !record.header().is_message {
                continue;
            }
            bytes += record.len();
            if bytes > bytes_max && !found.is_empty() {
                break;
            }
            count += record.count_from(from);
            found.push(record.clone());
        }
        CacheRead::Hit(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::{ControlRecord, Replica, Role};
    use crate::ids::{Epoch, PartitionId};

    #[test]
    fn eviction_frees_the_slots_of_the_entries() {
        let mut replica = Replica::empty(PartitionId(1));
        replica.role = Role::Leading { epoch: Epoch(1), start: EntryIndex(1) };
        let mut cache = EntryCache::default();
        for _ in 0..100 {
            cache.push(replica.append_note(ControlRecord::NO_OP, WallTime(1)));
        }
        while matches!(cache.evict(EntryIndex(99)), EvictOutcome::Freed(_)) {}
        assert_eq!(cache.len(), 1);
        assert!(cache.records.capacity() < 8, "{} slots", cache.records.capacity());
    }
}
