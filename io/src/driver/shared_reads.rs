//! Lets concurrent reads of the same messages share one read from the disk.
//!
//! The subscribers of a busy partition tend to fall behind the cache together, and then ask for the
//! same pages.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use sprawl_core::ids::{EntryIndex, Offset, PartitionId, ReadId};

use crate::storage::ReadRange;

/// A range without its upper bound, which grows with every commit.
type Page = (PartitionId, Offset, EntryIndex, usize, usize);

/// The disk reads of a shard that are in progress.
#[derive(Default)]
pub(super) struct SharedReads {
    by_page: BTreeMap<Page, RunningRead>,
    pages: BTreeMap<ReadId, Page>,
}

struct RunningRead {
    below: EntryIndex,
    waiting: Vec<(ReadId, ReadRange)>,
}

impl SharedReads {
    /// Registers a read. Returns `false` if it waits for another one, and must not be started.
    pub(super) fn begin(&mut self, read: ReadId, range: ReadRange) -> bool {
        let ReadRange { partition, from, first, below, count_max, bytes_max } = range;
        let page = (partition, from, first, count_max, bytes_max);
        match self.by_page.entry(page) {
            Entry::Vacant(entry) => {
                entry.insert(RunningRead { below, waiting: Vec::new() });
                self.pages.insert(read, page);
                true
            }
            Entry::Occupied(running) if running.get().below <= below => {
                running.into_mut().waiting.push((read, range));
                false
            }
            Entry::Occupied(_) => true,
        }
    }

    /// Returns the reads that have waited for `read`. Its messages are a prefix of theirs.
    pub(super) fn end(&mut self, read: ReadId) -> Vec<(ReadId, ReadRange)> {
        let running = self.pages.remove(&read).and_then(|page| self.by_page.remove(&page));
        running.map(|running| running.waiting).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(from: u64, below: u64) -> ReadRange {
        let below = EntryIndex(below);
        ReadRange {
            partition: PartitionId(1),
            from: Offset(from),
            first: EntryIndex(1),
            below,
            count_max: 10,
            bytes_max: 1_000,
        }
    }

    #[test]
    fn only_reads_of_the_same_page_wait_for_each_other() {
        let mut reads = SharedReads::default();
        assert!(reads.begin(ReadId(1), range(5, 100)));
        assert!(!reads.begin(ReadId(2), range(5, 100)));
        assert!(!reads.begin(ReadId(3), range(5, 120)), "more was committed meanwhile");
        assert!(reads.begin(ReadId(4), range(5, 90)), "the running read may go too far");
        assert!(reads.begin(ReadId(5), range(6, 100)));
        assert!(reads.end(ReadId(4)).is_empty() && reads.end(ReadId(5)).is_empty());
        let waited: Vec<_> = reads.end(ReadId(1)).into_iter().map(|(read, _)| read).collect();
        assert_eq!(waited, [ReadId(2), ReadId(3)]);
        assert!(reads.begin(ReadId(6), range(5, 100)), "a finished read is not reused");
    }
}
