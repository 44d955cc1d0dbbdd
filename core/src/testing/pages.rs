//! A store for the pages of task tables, in memory.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::tasks::PageStore;

/// A [`PageStore`] that can be filled up or wiped.
#[derive(Debug, Default)]
pub struct MemoryPages(Mutex<Contents>);

#[derive(Debug, Default)]
struct Contents {
    pages: BTreeMap<u64, Bytes>,
    last_address: u64,
    is_full: bool,
}

impl MemoryPages {
    /// Returns the number of stored pages.
    #[must_use]
    pub fn count(&self) -> usize {
        self.lock().pages.len()
    }

    /// Makes writes fail, or succeed again.
    pub fn set_full(&self, is_full: bool) {
        self.lock().is_full = is_full;
    }

    /// Loses all pages.
    pub fn wipe(&self) {
        self.lock().pages.clear();
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PageStore for MemoryPages {
    fn write(&self, page: &[u8]) -> Option<u64> {
        let mut contents = Some(self.lock()).filter(|contents| !contents.is_full)?;
        let address = contents.last_address + 1;
        contents.last_address = address;
        contents.pages.insert(address, Bytes::copy_from_slice(page));
        Some(address)
    }

    fn read(&self, address: u64) -> Option<Bytes> {
        self.lock().pages.get(&address).cloned()
    }

    fn free(&self, address: u64) {
        self.lock().pages.remove(&address);
    }
}
