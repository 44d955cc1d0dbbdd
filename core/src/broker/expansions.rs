//! Turns stored entries into a page of messages, and caches the packs that this expands (rule A8).
//!
//! Without the cache, a consumer that takes one message at a time would read and decompress a pack
//! once for each of its messages, and so would every other subscription.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::log::{BadEntry, Header, Record, Timing};
use crate::error::ReadFailure;
use crate::ids::{Epoch, Offset, PartitionId};
use crate::time::Time;

/// The time for which an expansion is cached.
const KEPT: Duration = Duration::from_secs(10);
/// Expansions may use the cache size divided by this. The latest one stays at any size.
const CACHE_DIVISOR: usize = 4;

/// A partition and its leader epoch. Within an epoch, a committed offset keeps its message.
pub(crate) type LogEpoch = (PartitionId, Epoch);

/// The messages that a reader asks for. The first one may exceed `bytes_max`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageRequest {
    pub(crate) from: Offset,
    pub(crate) count_max: usize,
    pub(crate) bytes_max: usize,
    pub(crate) packs: KeptPacks,
}

/// The packs that a reader takes as they are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeptPacks {
    None,
    Kafka,
    All,
}

/// A page that is being filled.
struct Page {
    request: PageRequest,
    records: Vec<Record>,
    bytes: usize,
}

/// The packs that a shard has recently expanded.
#[derive(Debug, Default)]
pub(crate) struct Expansions {
    /// The messages of each pack, by its first offset.
    packs: BTreeMap<(LogEpoch, Offset), Vec<Record>>,
    /// The packs with their times and sizes, oldest first.
    order: VecDeque<((LogEpoch, Offset), Time, usize)>,
    bytes: usize,
}

impl PageRequest {
    pub(crate) fn new(from: Offset, count_max: usize, bytes_max: usize) -> Self {
        Self { from, count_max, bytes_max, packs: KeptPacks::None }
    }
}

impl Page {
    fn new(request: PageRequest) -> Self {
        Self { request, records: Vec::new(), bytes: 0 }
    }

    /// Adds the wanted ones of these records. Returns whether the page is full.
    fn fill(&mut self, records: &[Record]) -> bool {
        let PageRequest { from, count_max, bytes_max, .. } = self.request;
        let unwanted = records.partition_point(|record| record.header().offset < from);
        for record in records[unwanted..].iter().take(count_max - self.records.len()) {
            self.bytes += record.len();
            if self.bytes > bytes_max && !self.records.is_empty() {
                return true;
            }
            self.records.push(record.clone());
        }
        self.records.len() == count_max
    }
}

impl Expansions {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Selects the requested messages from stored entries.
    pub(crate) fn page_of(
        &mut self,
        log: LogEpoch,
        entries: Vec<Record>,
        request: PageRequest,
        now: Time,
    ) -> Result<Vec<Record>, ReadFailure> {
        if !entries.iter().any(Record::is_pack) {
            return Ok(entries);
        }
        let mut page = Page::new(request);
        for entry in &entries {
            // The messages before `from` may have been purged, and must not leave the node.
            let is_whole = entry.header().offset >= request.from;
            let is_kept = is_whole
                && match request.packs {
                    KeptPacks::None => false,
                    KeptPacks::Kafka => entry.kafka_batch().is_some(),
                    KeptPacks::All => true,
                };
            let is_full = if !entry.is_pack() || is_kept {
                Ok(page.fill(std::slice::from_ref(entry)))
            } else if entry.count() == 1 {
                // No later page needs this pack.
                entry.expand(log.0).map(|messages| page.fill(&messages))
            } else {
                self.expand(log, entry, now).map(|messages| page.fill(messages))
            };
            match is_full {
                Ok(false) => {}
                Err(error) if page.records.is_empty() => {
                    let index = entry.header().index;
                    let reason = error.to_string();
                    return Err(ReadFailure { partition: log.0, index, reason });
                }
                Ok(true) | Err(_) => break,
            }
        }
        Ok(page.records)
    }

    /// Returns a page from one cached pack, but only a full one: a read would return no more.
    pub(crate) fn cached_page(&self, log: LogEpoch, request: PageRequest) -> Option<Vec<Record>> {
        let (_, messages) = self.packs.range((log, Offset(0))..=(log, request.from)).next_back()?;
        let mut page = Page::new(request);
        page.fill(messages).then_some(page.records)
    }

    /// Drops the expansions that are too old, or too many for a cache of this size.
    pub(crate) fn evict(&mut self, cache_bytes: usize, now: Time) {
        while let Some(&(key, at, bytes)) = self.order.front()
            && (at + KEPT <= now
                || self.bytes > cache_bytes / CACHE_DIVISOR && self.order.len() > 1)
        {
            self.order.pop_front();
            self.packs.remove(&key);
            self.bytes -= bytes;
        }
    }

    fn expand(&mut self, log: LogEpoch, pack: &Record, now: Time) -> Result<&[Record], BadEntry> {
        let key = (log, pack.header().offset);
        // A read from before a change of leader, or a salvage, may bring another entry.
        let identity = |it: &Header| (it.epoch, it.index, it.timing == Timing::of_removed());
        let is_same = |known: &Vec<Record>| identity(known[0].header()) == identity(pack.header());
        if !self.packs.get(&key).is_some_and(is_same) {
            let messages = pack.expand(log.0)?;
            let bytes = messages.iter().map(Record::footprint).sum();
            self.packs.insert(key, messages);
            self.order.push_back((key, now, bytes));
            self.bytes += bytes;
        }
        Ok(&self.packs[&key])
    }
}
