//! Sorted rows in pages, of which a bounded cache is in memory (rule J9).
//!
//! The other pages are in a [`PageStore`]. The first key of each stays in memory, so the store sees
//! no keys and needs no order. So do a filter of its keys and its newest writes: a random write
//! then costs a fraction of a page write, and the read of an absent key costs no page read.
//!
//! # J9. Paged rows are the fold of the log too
//!
//! Large tables keep their committed rows in a scratch file, which each start rebuilds from the
//! log. The seal's checksum covers them. A page that cannot be written stays in memory, and one
//! that cannot be read stops the node.
//!
//! *Without it:* a task answers from a page that lacks its latest rows.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::page_key::PageKey;
use super::page_rows::{KeyFilter, PageRows, append, encoded_len, writes};
use crate::small_limits::Limit;
use crate::zoo::is_planted;

/// The size above which a page is split.
const PAGE_BYTES: Limit<usize> = Limit::new(8 << 10, "task-page-bytes", &[100, 300]);
/// The maximum size of the buffered writes of one page, and of all pages of a table.
const BUFFER_BYTES_MAX: (usize, usize) = (1 << 10, 64 << 20);
/// The size of one table's pages in memory, unless the store has no space for the others.
pub(super) const CACHE_BYTES: Limit<usize> = Limit::new(16 << 20, "task-cache-bytes", &[1, 500]);

/// Scratch space for the pages of task tables. It need not survive the process.
///
/// Its methods block. A table's rows depend only on its log, so steps stay deterministic.
pub trait PageStore: fmt::Debug + Send + Sync {
    /// Stores a page, and returns its address. Returns `None` if there is no space.
    fn write(&self, page: &[u8]) -> Option<u64>;

    /// Returns a page; `None` if it is unreadable or was altered.
    fn read(&self, address: u64) -> Option<Bytes>;

    /// Releases the space of a page.
    fn free(&self, address: u64);

    /// Returns the part of `wanted` bytes that one table may now keep in memory.
    fn allowance(&self, wanted: usize) -> usize {
        wanted
    }

    /// Records a change of the bytes that one table keeps in memory.
    fn on_table_resized(&self, _before: usize, _after: usize) {}
}

/// A key and its value.
pub(super) type Row = (Bytes, Bytes);

/// An ordered map of bytes.
#[derive(Debug, Default)]
pub(super) struct Pages {
    /// Without a store, all pages stay in memory.
    store: Option<Arc<dyn PageStore>>,
    /// The positions in `pages`, each by a key that is above all keys of the previous page and at
    /// most its own.
    index: BTreeMap<PageKey, usize>,
    pages: Vec<Page>,
    unused: Vec<usize>,
    /// The pages in memory, in the order in which eviction looks at them.
    cached: VecDeque<usize>,
    pub(super) cached_bytes: usize,
    buffered_bytes: usize,
    /// The size in memory that the store last learned of.
    reported_bytes: usize,
    /// Whether the store has lost a page. The rows are then incomplete.
    pub(super) is_damaged: bool,
}

#[derive(Debug, Default)]
struct Page {
    /// The place of a copy in the store, which lacks only the writes in `buffer`.
    address: Option<u64>,
    buffer: Vec<u8>,
    /// The keys of the stored copy and of the buffer.
    filter: KeyFilter,
    /// The current rows, while the page is in memory.
    rows: Option<Box<PageRows>>,
    /// Whether the page was used again since eviction last looked at it.
    is_used: bool,
}

impl Pages {
    pub(super) fn new(store: Option<Arc<dyn PageStore>>) -> Self {
        let mut pages = Self::default();
        pages.store = store;
        pages
    }

    pub(super) fn get(&mut self, key: &[u8]) -> Option<Bytes> {
        let id = *self.page_of(key)?.1;
        if !self.pages[id].filter.may_contain(key) {
            return None;
        }
        let (found, value) = self.open(id).seek(key)?;
        (found == key).then(|| Bytes::copy_from_slice(value))
    }

    /// Returns the first row whose key is not below `from`.
    pub(super) fn seek(&mut self, from: &[u8]) -> Option<Row> {
        let mut page = self.page_of(from).or_else(|| self.page_after(from))?;
        loop {
            let first = page.0.to_vec();
            let id = *page.1;
            if let Some((key, value)) = self.open(id).seek(from) {
                return Some((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            }
            // Buffered deletions may have emptied the page.
            self.remove_if_empty(id, &first);
            page = self.page_after(&first)?;
        }
    }

    /// Writes a row, or deletes it if `value` is `None`.
    pub(super) fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        let known = self.page_of(key).map(|(_, id)| *id);
        let id = known.unwrap_or_else(|| self.add(PageKey::LOWEST, PageRows::default()));
        let buffers_max = self.store.as_ref().map_or(0, |it| it.allowance(BUFFER_BYTES_MAX.1));
        let page = &mut self.pages[id];
        let length = encoded_len((key, value));
        let is_buffered = page.address.is_some()
            && page.buffer.len() + length <= BUFFER_BYTES_MAX.0
            && self.buffered_bytes + length <= buffers_max;
        if is_buffered && !is_planted("changed-page-not-written") {
            append((key, value), &mut page.buffer);
            page.filter.insert(key);
            self.buffered_bytes += length;
        }
        if is_buffered && page.rows.is_none() {
            return self.report_size();
        }
        let rows = self.open(id);
        let before = rows.encoded().len();
        rows.apply((key, value));
        let after = rows.encoded().len();
        self.cached_bytes = self.cached_bytes + after - before;
        if !is_buffered {
            self.discard_copy(id);
        }
        self.split(id);
        self.remove_if_empty(id, key);
        self.evict(id);
    }

    /// Returns all rows. It leaves the cache as it is.
    pub(super) fn to_vec(&self) -> Vec<Row> {
        let mut all = Vec::new();
        let copy = Bytes::copy_from_slice;
        for page in self.index.values().map(|id| &self.pages[*id]) {
            let stored = if page.rows.is_none() { self.read(page) } else { None };
            let rows = page.rows.as_deref().or(stored.as_ref()).map_or(&[][..], PageRows::encoded);
            all.extend(writes(rows).filter_map(|(key, value)| Some((copy(key), copy(value?)))));
        }
        all
    }

    /// Whether the store has had no space for many pages.
    pub(super) fn is_overfull(&mut self) -> bool {
        self.evict(usize::MAX);
        self.store.is_some() && self.cached_bytes >= 8 * CACHE_BYTES.normal()
    }

    /// Deletes all rows.
    pub(super) fn clear(&mut self) {
        *self = Self::new(self.store.clone());
    }

    fn page_of(&self, key: &[u8]) -> Option<(&[u8], &usize)> {
        let mut before = self.index.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        before.next_back().map(|(first, id)| (first.as_slice(), id))
    }

    fn page_after(&self, key: &[u8]) -> Option<(&[u8], &usize)> {
        let mut after = self.index.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded));
        after.next().map(|(first, id)| (first.as_slice(), id))
    }

    /// Adds a page whose rows already count as cached.
    fn add(&mut self, first: PageKey, rows: PageRows) -> usize {
        let id = self.unused.pop().unwrap_or_else(|| {
            self.pages.push(Page::default());
            self.pages.len() - 1
        });
        self.pages[id].rows = Some(Box::new(rows));
        self.pages[id].is_used = true;
        self.index.insert(first, id);
        self.cached.push_back(id);
        id
    }

    /// Brings a page into memory.
    fn open(&mut self, id: usize) -> &mut PageRows {
        self.pages[id].is_used = self.pages[id].rows.is_some();
        if self.pages[id].rows.is_none() {
            let rows = self.read(&self.pages[id]);
            self.is_damaged |= rows.is_none();
            let rows = rows.unwrap_or_default();
            self.cached_bytes += rows.encoded().len();
            self.pages[id].rows = Some(Box::new(rows));
            self.cached.push_back(id);
            self.evict(id);
        }
        self.pages[id].rows.as_mut().expect("a cached page")
    }

    /// Splits a cached page until no part with several rows is too large.
    fn split(&mut self, id: usize) {
        while let Some(rows) = &mut self.pages[id].rows
            && rows.count() > 1
            && PAGE_BYTES.is_reached(rows.encoded().len())
        {
            let upper = rows.split_off();
            let first = PageKey::between(rows.key_at(rows.count() - 1), upper.key_at(0));
            self.discard_copy(id);
            let upper = self.add(first, upper);
            self.split(upper);
        }
    }

    /// Removes a cached page without rows. `key` is in its range.
    fn remove_if_empty(&mut self, id: usize, key: &[u8]) {
        if self.pages[id].rows.take_if(|rows| rows.count() == 0).is_some() {
            let first = self.page_of(key).expect("an indexed page").0.to_vec();
            self.index.remove(&first[..]);
            self.discard_copy(id);
            self.cached.retain(|cached| *cached != id);
            self.unused.push(id);
        }
    }

    /// Moves pages other than `kept` to the store until the cache fits.
    fn evict(&mut self, kept: usize) {
        let Some(store) = &self.store else { return };
        while self.cached.len() > 1
            && CACHE_BYTES
                .resized(store.allowance(CACHE_BYTES.normal()))
                .is_reached(self.cached_bytes)
        {
            let page = &mut self.pages[self.cached[0]];
            if std::mem::take(&mut page.is_used) || self.cached[0] == kept {
                self.cached.rotate_left(1);
                continue;
            }
            let rows = page.rows.as_ref().expect("a cached page");
            if page.address.is_none() {
                let Some(address) = store.write(rows.encoded()) else { break };
                page.address = Some(address);
                page.filter = KeyFilter::of(rows);
            }
            self.cached_bytes -= rows.encoded().len();
            page.rows = None;
            self.cached.pop_front();
        }
        self.report_size();
    }

    fn report_size(&mut self) {
        let bytes = self.cached_bytes + self.buffered_bytes;
        if let Some(store) = &self.store
            && bytes != self.reported_bytes
        {
            store.on_table_resized(self.reported_bytes, bytes);
            self.reported_bytes = bytes;
        }
    }

    fn read(&self, page: &Page) -> Option<PageRows> {
        let mut rows = PageRows::decode(self.store.as_ref()?.read(page.address?)?.into());
        writes(&page.buffer).for_each(|write| rows.apply(write));
        Some(rows)
    }

    /// Leaves a page only in memory, so that eviction writes it anew.
    fn discard_copy(&mut self, id: usize) {
        let page = &mut self.pages[id];
        if let Some((store, address)) = self.store.as_ref().zip(page.address.take()) {
            store.free(address);
            self.buffered_bytes -= std::mem::take(&mut page.buffer).len();
            page.filter = KeyFilter::default();
        }
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        (0..self.pages.len()).for_each(|id| self.discard_copy(id));
        if let Some(store) = &self.store {
            store.on_table_resized(self.reported_bytes, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::MemoryPages;

    const LARGE: usize = 1 << 20;

    fn filled(store: &Arc<MemoryPages>) -> Pages {
        let mut pages = Pages::new(Some(store.clone()));
        for key in 0..40 {
            pages.set(&[key], Some(&vec![key; LARGE]));
        }
        pages
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn pages_agree_with_a_map(
            writes in prop::collection::vec((0..60_u8, prop::option::of(0..3_usize)), 0..300),
        ) {
            let store = Arc::new(MemoryPages::default());
            let mut pages = Pages::new(Some(store.clone()));
            let mut model = BTreeMap::new();
            let values = [0, 5_000, 2 * LARGE].map(|length| Bytes::from(vec![7; length]));
            for (key, value) in writes {
                let from = Bytes::from(vec![59 - key]);
                let key = Bytes::from(vec![key]);
                let value = value.map(|at| values[at].clone());
                let old = match value.clone() {
                    Some(value) => model.insert(key.clone(), value),
                    None => model.remove(&key),
                };
                // Without a read, the write may go to a page that is not in memory.
                prop_assert!(key[0] % 2 == 0 || pages.get(&key) == old);
                pages.set(&key, value.as_deref());
                prop_assert!(pages.get(&from).as_ref() == model.get(&from));
                let next = model.range(from.clone()..).next().map(|(k, v)| (k.clone(), v.clone()));
                prop_assert!(pages.seek(&from) == next);
            }
            prop_assert!(pages.to_vec().into_iter().eq(model));
            drop(pages);
            prop_assert_eq!(store.count(), 0);
        }
    }

    #[test]
    fn cache_is_bounded_while_the_store_has_space() {
        let store = Arc::new(MemoryPages::default());
        assert!(filled(&store).cached_bytes < CACHE_BYTES.normal() + 2 * LARGE);
        store.set_full(true);
        let mut pages = filled(&store);
        assert!(pages.cached_bytes > 40 * LARGE);
        assert_eq!(pages.get(&[0]).map(|value| value.len()), Some(LARGE));
    }

    #[test]
    fn small_writes_and_absent_keys_read_no_page() {
        let store = Arc::new(MemoryPages::default());
        let mut pages = filled(&store);
        pages.set(&[1, 1], Some(b"new"));
        pages.set(&[1], None);
        assert_eq!(pages.seek(&[1]), Some((vec![1, 1].into(), "new".into())));
        store.wipe();
        pages.set(&[0, 1], Some(b"new"));
        assert!(pages.get(&[0, 2]).is_none() && !pages.is_damaged);
    }

    #[test]
    fn lost_page_marks_the_rows_as_damaged() {
        let store = Arc::new(MemoryPages::default());
        let mut pages = filled(&store);
        store.wipe();
        assert!(pages.get(&[39]).is_some() && !pages.is_damaged);
        assert!(pages.get(&[0]).is_none() && pages.is_damaged);
    }
}
