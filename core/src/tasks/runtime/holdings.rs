//! The bytes that each holder has in a task's table, by which a task divides it fairly.
//!
//! The totals follow from the rows, so they are not stored.

use std::collections::BTreeMap;

use super::table::{Section, Table, row_bytes};
use crate::ids::IdHash;

/// A party whose rows count together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::tasks) struct Holder(u128);

/// A function from the key of a task's row to its holder.
pub(in crate::tasks) type HolderOf = fn(&[u8]) -> Option<Holder>;

/// The total of each holder that has rows.
#[derive(Debug)]
pub(super) struct Holdings {
    holder_of: HolderOf,
    bytes: BTreeMap<Holder, usize>,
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

impl Holdings {
    pub(super) fn new(table: &Table, holder_of: HolderOf) -> Self {
        let mut holdings = Self { holder_of, bytes: BTreeMap::new() };
        table.iter().for_each(|(key, value)| holdings.on_write(key, None, Some(value)));
        holdings
    }

    pub(super) fn of(&self, holder: Holder) -> usize {
        self.bytes.get(&holder).copied().unwrap_or_default()
    }

    pub(super) fn on_write(&mut self, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        let own = key.strip_prefix(&[Section::Task as u8]);
        let Some(holder) = own.and_then(self.holder_of) else { return };
        let size = |value: Option<&[u8]>| value.map_or(0, |value| row_bytes(key, value));
        match self.of(holder) + size(new) - size(old) {
            0 => self.bytes.remove(&holder),
            total => self.bytes.insert(holder, total),
        };
    }
}
