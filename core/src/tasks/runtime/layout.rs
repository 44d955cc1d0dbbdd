//! The way in which a task divides its table, and the totals of each part.
//!
//! The totals follow from the rows, so they are not stored.

use std::collections::BTreeMap;

use super::table::{Section, row_bytes};
use crate::ids::IdHash;

/// The rows of a task that may leave memory, and the holders between which it divides its table.
/// By default all rows stay in memory.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct TableLayout {
    /// The starts of the keys of paged rows. None is the start of another.
    pub(in crate::tasks) paged: &'static [&'static [u8]],
    /// Whether the task limits its paged rows itself. Otherwise they count towards
    /// [`TABLE_BYTES_MAX`](super::TABLE_BYTES_MAX).
    pub(in crate::tasks) has_own_limits: bool,
    pub(in crate::tasks) holder_of: Option<HolderOf>,
}

/// A party whose rows count together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::tasks) struct Holder(u128);

/// A function from the key of a task's row to its holder.
pub(in crate::tasks) type HolderOf = fn(&[u8]) -> Option<Holder>;

/// The number and the size of some rows.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::tasks) struct RowUsage {
    pub(in crate::tasks) rows: usize,
    pub(in crate::tasks) bytes: usize,
}

/// The totals of each paged prefix, and of each holder that has rows.
#[derive(Clone, Debug)]
pub(super) struct Totals {
    pub(super) layout: TableLayout,
    paged: BTreeMap<&'static [u8], RowUsage>,
    held: BTreeMap<Holder, usize>,
}

impl TableLayout {
    /// Returns the prefix of a paged row. The key includes its section.
    pub(super) fn prefix_of(&self, key: &[u8]) -> Option<&'static [u8]> {
        let own = key.strip_prefix(&[Section::Task as u8])?;
        self.paged.iter().copied().find(|prefix| own.starts_with(prefix))
    }
}

impl Holder {
    pub(in crate::tasks) fn numbered(number: u64) -> Self {
        Self(number.into())
    }

    /// Returns the holder of all names with the same first level. Coordinators know no principals,
    /// but grants separate teams by that level. Names of one level count together.
    pub(in crate::tasks) fn namespace(name: &[u8]) -> Self {
        let dot = name.iter().position(|byte| *byte == b'.');
        Self(dot.map_or(0, |dot| IdHash::of(&name[..dot]).0))
    }
}

impl Totals {
    pub(super) fn new(layout: TableLayout) -> Self {
        Self { layout, paged: BTreeMap::new(), held: BTreeMap::new() }
    }

    pub(super) fn held_by(&self, holder: Holder) -> usize {
        self.held.get(&holder).copied().unwrap_or_default()
    }

    pub(super) fn of_prefix(&self, prefix: &[u8]) -> RowUsage {
        self.paged.get(prefix).copied().unwrap_or_default()
    }

    pub(super) fn paged_bytes(&self) -> usize {
        self.paged.values().map(|amount| amount.bytes).sum()
    }

    pub(super) fn on_write(&mut self, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        let size = |value: Option<&[u8]>| value.map_or(0, |value| row_bytes(key, value));
        if let Some(prefix) = self.layout.prefix_of(key) {
            let RowUsage { rows, bytes } = self.paged.entry(prefix).or_default();
            *rows = (*rows + usize::from(new.is_some())).saturating_sub(old.is_some().into());
            *bytes = (*bytes + size(new)).saturating_sub(size(old));
        }
        let own = key.strip_prefix(&[Section::Task as u8]).zip(self.layout.holder_of);
        let Some(holder) = own.and_then(|(own, holder_of)| holder_of(own)) else { return };
        match (self.held_by(holder) + size(new)).saturating_sub(size(old)) {
            0 => self.held.remove(&holder),
            total => self.held.insert(holder, total),
        };
    }
}
