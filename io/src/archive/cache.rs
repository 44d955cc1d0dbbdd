//! LRU cache of segment indexes and blocks, for sequential and concurrent readers of the archive.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use lru::LruCache;
use sprawl_core::broker::log::Record;
use sprawl_core::small_limits::Limit;

use super::segment::SegmentIndex;

/// Maximum number of cached indexes.
const INDEXES_MAX: Limit<usize> = Limit::new(1_024, "archive-indexes", &[1, 2]);

/// Object name and block number.
type BlockKey = (Arc<str>, usize);

/// Cached indexes and blocks. Clones share the same cache.
#[derive(Clone, Debug)]
pub(super) struct SegmentCache {
    inner: Arc<Mutex<Inner>>,
    bytes_max: usize,
}

#[derive(Debug)]
struct Inner {
    indexes: LruCache<Arc<str>, Arc<SegmentIndex>>,
    blocks: LruCache<BlockKey, (Arc<[Record]>, usize)>,
    bytes: usize,
}

impl SegmentCache {
    /// Creates a cache for `bytes_max` bytes of blocks. The newest block is kept even if it is
    /// larger.
    pub(super) fn new(bytes_max: usize) -> Self {
        let indexes = LruCache::unbounded();
        let blocks = LruCache::unbounded();
        Self { inner: Arc::new(Mutex::new(Inner { indexes, blocks, bytes: 0 })), bytes_max }
    }

    pub(super) fn bytes(&self) -> usize {
        self.lock().bytes
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn index(&self, name: &Arc<str>) -> Option<Arc<SegmentIndex>> {
        self.lock().indexes.get(name).cloned()
    }

    pub(super) fn insert_index(&self, name: &Arc<str>, index: &Arc<SegmentIndex>) {
        let mut inner = self.lock();
        inner.indexes.put(name.clone(), index.clone());
        if inner.indexes.len() > INDEXES_MAX.applied_to(inner.indexes.len()) {
            inner.indexes.pop_lru();
        }
    }

    pub(super) fn block(&self, name: &Arc<str>, number: usize) -> Option<Arc<[Record]>> {
        self.lock().blocks.get(&(name.clone(), number)).map(|(records, _)| records.clone())
    }

    pub(super) fn insert_block(&self, name: &Arc<str>, number: usize, records: &Arc<[Record]>) {
        let bytes = records.iter().map(Record::len).sum();
        let mut inner = self.lock();
        let replaced = inner.blocks.put((name.clone(), number), (records.clone(), bytes));
        inner.bytes = inner.bytes + bytes - replaced.map_or(0, |(_, bytes)| bytes);
        while inner.bytes > self.bytes_max
            && inner.blocks.len() > 1
            && let Some((_, (_, bytes))) = inner.blocks.pop_lru()
        {
            inner.bytes -= bytes;
        }
    }
}
