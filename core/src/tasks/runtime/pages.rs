//! Sorted rows in pages, of which a bounded cache is in memory (rule J9).
//!
//! The other pages are in a [`PageStore`]. Only the first key of each stays in memory, so the store
//! sees no keys and needs no order.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};

use super::table::row_bytes;
use crate::small_limits::Limit;
use crate::zoo::{Bug, planted};

/// The size above which a page is split.
const PAGE_BYTES: usize = 16 << 10;
/// The size of one table's pages in memory, unless the store has no space for the others.
pub(super) const CACHE_BYTES: usize = 16 << 20;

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
}

/// A key and its value.
pub(super) type Row = (Bytes, Bytes);

/// An ordered map of bytes.
#[derive(Debug, Default)]
pub(super) struct Pages {
    /// Without a store, all pages stay in memory.
    store: Option<Arc<dyn PageStore>>,
    /// The pages, each by a key that is above all keys of the previous one and at most its own.
    index: BTreeMap<Bytes, Page>,
    /// The pages in memory, by their latest use.
    cached: BTreeMap<u64, Bytes>,
    pub(super) cached_bytes: usize,
    uses: u64,
    /// Whether the store has lost a page. The rows are then incomplete.
    pub(super) is_damaged: bool,
}

#[derive(Debug, Default)]
struct Page {
    /// The place of an unchanged copy in the store.
    address: Option<u64>,
    /// Empty while the page is not in memory.
    rows: Vec<Row>,
    /// The key in `cached`, or 0.
    used: u64,
}

impl Pages {
    pub(super) fn new(store: Option<Arc<dyn PageStore>>) -> Self {
        let mut pages = Self::default();
        pages.store = store;
        pages
    }

    pub(super) fn get(&mut self, key: &[u8]) -> Option<Bytes> {
        let first = self.page_of(key)?;
        let rows = &self.open(&first).rows;
        Some(rows[search(rows, key).ok()?].1.clone())
    }

    /// Returns the first row whose key is not below `from`.
    pub(super) fn seek(&mut self, from: &[u8]) -> Option<Row> {
        let mut first = self.page_of(from).or_else(|| self.index.keys().next().cloned())?;
        loop {
            let rows = &self.open(&first).rows;
            if let Some(row) = rows.get(search(rows, from).unwrap_or_else(|at| at)) {
                return Some(row.clone());
            }
            let later = (Bound::Excluded(&first[..]), Bound::Unbounded);
            first = self.index.range::<[u8], _>(later).next()?.0.clone();
        }
    }

    /// Writes a row, or deletes it if `value` is `None`. Returns the old value.
    pub(super) fn set(&mut self, key: Bytes, value: Option<Bytes>) -> Option<Bytes> {
        let first = self.page_of(&key).unwrap_or_default();
        self.index.entry(first.clone()).or_default();
        let added = value.as_ref().map_or(0, |value| row_bytes(&key, value));
        let page = self.open(&first);
        let old = match (search(&page.rows, &key), value) {
            (Ok(at), Some(value)) => Some(std::mem::replace(&mut page.rows[at].1, value)),
            (Ok(at), None) => Some(page.rows.remove(at).1),
            (Err(at), value) => {
                value.into_iter().for_each(|value| page.rows.insert(at, (key.clone(), value)));
                None
            }
        };
        let is_kept = planted(Bug::ChangedPageNotWritten) && !page.rows.is_empty();
        let address = page.address.take_if(|_| !is_kept);
        self.free(address);
        self.cached_bytes += added;
        self.cached_bytes -= old.as_ref().map_or(0, |old| row_bytes(&key, old));
        self.rebalance(&first);
        old
    }

    /// Returns all rows. It leaves the cache as it is.
    pub(super) fn to_vec(&self) -> Vec<Row> {
        let rows = |page: &Page| match page.used {
            0 => self.read(page.address).unwrap_or_default(),
            _ => page.rows.clone(),
        };
        self.index.values().flat_map(rows).collect()
    }

    /// Deletes all rows.
    pub(super) fn clear(&mut self) {
        *self = Self::new(self.store.clone());
    }

    fn page_of(&self, key: &[u8]) -> Option<Bytes> {
        let before = self.index.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        before.map(|(first, _)| first.clone()).next_back()
    }

    /// Brings a page into memory, and makes it the most recently used one.
    fn open(&mut self, first: &Bytes) -> &mut Page {
        let Page { address, used, .. } = self.index[first];
        if used == 0 || used < self.uses {
            let loaded = (used == 0).then(|| self.read(address));
            self.is_damaged |= loaded.as_ref().is_some_and(Option::is_none);
            self.cached.remove(&used);
            self.uses += 1;
            self.cached.insert(self.uses, first.clone());
            let page = self.index.get_mut(first).expect("an indexed page");
            page.used = self.uses;
            if let Some(rows) = loaded.flatten() {
                self.cached_bytes += size(&rows);
                page.rows = rows;
            }
            self.evict();
        }
        self.index.get_mut(first).expect("an indexed page")
    }

    /// Removes a page that has become empty, and splits one that has become too large.
    fn rebalance(&mut self, first: &Bytes) {
        let page = self.index.get_mut(first).expect("an indexed page");
        if page.rows.is_empty() {
            self.cached.remove(&page.used);
            self.index.remove(first);
        } else if page.rows.len() > 1
            && Limit::TaskPageBytes.is_reached(size(&page.rows), PAGE_BYTES)
        {
            let rows = page.rows.split_off(page.rows.len() / 2);
            // A copy, so that the index does not keep the page's buffer in memory.
            let first = Bytes::copy_from_slice(&rows[0].0);
            self.uses += 1;
            self.cached.insert(self.uses, first.clone());
            self.index.insert(first, Page { address: None, rows, used: self.uses });
            self.evict();
        }
    }

    /// Moves pages to the store until the cache fits. The most recently used one stays.
    fn evict(&mut self) {
        let Some(store) = &self.store else { return };
        while self.cached.len() > 1
            && Limit::TaskCacheBytes.is_reached(self.cached_bytes, CACHE_BYTES)
            && let Some(oldest) = self.cached.first_entry()
        {
            let page = self.index.get_mut(oldest.get()).expect("an indexed page");
            page.address = page.address.or_else(|| store.write(&encode(&page.rows)));
            if page.address.is_none() {
                return;
            }
            self.cached_bytes -= size(&std::mem::take(&mut page.rows));
            page.used = 0;
            oldest.remove();
        }
    }

    fn read(&self, address: Option<u64>) -> Option<Vec<Row>> {
        let Some((store, address)) = self.store.as_ref().zip(address) else {
            return Some(Vec::new());
        };
        decode(store.read(address)?)
    }

    fn free(&self, address: Option<u64>) {
        if let Some((store, address)) = self.store.as_ref().zip(address) {
            store.free(address);
        }
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        self.index.values().for_each(|page| self.free(page.address));
    }
}

fn search(rows: &[Row], key: &[u8]) -> Result<usize, usize> {
    rows.binary_search_by(|(own, _)| own[..].cmp(key))
}

fn size(rows: &[Row]) -> usize {
    rows.iter().map(|(key, value)| row_bytes(key, value)).sum()
}

fn encode(rows: &[Row]) -> Vec<u8> {
    let mut page = Vec::with_capacity(size(rows));
    for part in rows.iter().flat_map(|(key, value)| [key, value]) {
        page.put_u32_le(part.len() as u32);
        page.put_slice(part);
    }
    page
}

/// The rows share the page's buffer.
fn decode(mut page: Bytes) -> Option<Vec<Row>> {
    let part = |page: &mut Bytes| {
        let length = page.try_get_u32_le().ok()? as usize;
        (length <= page.len()).then(|| page.split_to(length))
    };
    let mut rows = Vec::new();
    while !page.is_empty() {
        rows.push((part(&mut page)?, part(&mut page)?));
    }
    Some(rows)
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
            pages.set(vec![key].into(), Some(vec![key; LARGE].into()));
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
            let (mut pages, mut model) = (Pages::new(Some(store.clone())), BTreeMap::new());
            let values = [0, 5_000, 2 * LARGE].map(|length| Bytes::from(vec![7; length]));
            for (key, value) in writes {
                let (from, key) = (Bytes::from(vec![59 - key]), Bytes::from(vec![key]));
                let value = value.map(|at| values[at].clone());
                let old = match value.clone() {
                    Some(value) => model.insert(key.clone(), value),
                    None => model.remove(&key),
                };
                prop_assert!(pages.set(key, value) == old);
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
        assert!(filled(&store).cached_bytes < CACHE_BYTES + 2 * LARGE);
        store.set_full(true);
        let mut pages = filled(&store);
        assert!(pages.cached_bytes > 40 * LARGE);
        assert_eq!(pages.get(&[0]).map(|value| value.len()), Some(LARGE));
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
