//! The committed rows of a task: those in memory, and those in pages (rule J9).

use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;

use super::layout::{TableLayout, Totals};
use super::pages::{PageStore, Pages};
use super::table::Table;
use crate::ids::Offset;

/// The fold of a task's log below `end`. It outlives the leader epochs on its node.
#[derive(Debug)]
pub(super) struct Fold {
    /// The rows that stay in memory, with the checksum of all rows.
    pub(super) resident: Table,
    /// A read moves pages into the cache.
    pub(super) pages: RefCell<Pages>,
    pub(super) totals: Totals,
    pub(super) end: Offset,
    /// An offset in the newest batch that is at most that of its seal.
    pub(super) sealed_at: Offset,
}

impl Fold {
    pub(super) fn new(layout: TableLayout, store: Option<Arc<dyn PageStore>>) -> Self {
        let pages = RefCell::new(Pages::new(store));
        let totals = Totals::new(layout);
        Self { resident: Table::default(), pages, totals, end: Offset(0), sealed_at: Offset(0) }
    }

    /// Writes a row, or deletes it if `value` is `None`.
    pub(super) fn set(&mut self, key: Bytes, value: Option<Bytes>) {
        let old = match self.totals.layout.prefix_of(&key) {
            Some(_) => self.pages.get_mut().get(&key),
            None => self.resident.get(&key).cloned(),
        };
        self.replace(key, old.as_deref(), value);
    }

    /// Like [`Self::set`], for a caller that knows the old value. It need not read the row's page.
    pub(super) fn replace(&mut self, key: Bytes, old: Option<&[u8]>, value: Option<Bytes>) {
        self.totals.on_write(&key, old, value.as_deref());
        if self.totals.layout.prefix_of(&key).is_none() {
            self.resident.set(key, value);
        } else if old != value.as_deref() {
            self.pages.get_mut().set(&key, value.as_deref());
            self.resident.count_paged(&key, old, value.as_deref());
        }
    }

    /// Returns to the start of the log.
    pub(super) fn clear(&mut self) {
        self.pages.get_mut().clear();
        self.resident = Table::default();
        self.totals = Totals::new(self.totals.layout);
        self.end = Offset(0);
        self.sealed_at = Offset(0);
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.pages.borrow().is_damaged
    }

    /// Returns a copy in which all rows are in memory.
    pub(super) fn to_table(&self) -> Table {
        let resident = self.resident.iter().map(|(key, value)| (key.clone(), value.clone()));
        let mut table = Table::default();
        for (key, value) in resident.chain(self.pages.borrow().to_vec()) {
            table.set(key, Some(value));
        }
        table
    }
}
