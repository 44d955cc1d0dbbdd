//! The ordered key-value table that stores the index, and a write buffer in front of it.
//!
//! A lookup sees three layers, of which the newest wins: the recent changes, the frozen changes
//! that are being committed, and the table. It thus gets the same answer before, during and after
//! a commit, and the commit needs no lock on the index.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sprawl_core::ids::PartitionId;

use super::files::FileId;
use crate::storage::{Cell, CommitError};

/// The memory that a buffered change takes besides its value.
const CHANGE_OVERHEAD_BYTES: usize = 96;

/// A key of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, serde::Deserialize)]
pub enum Key {
    /// A partition's checkpoint, which is empty until the first is written.
    Checkpoint(PartitionId),
    /// The highest leader epoch that a partition has accepted.
    Epoch(PartitionId),
    /// An entry of the metadata log.
    Change(u64),
    /// A value of Raft state.
    Cell(Cell),
    /// The row of a partition's log that ends before this entry index.
    Row(PartitionId, u64),
    /// An empty value for each row, to find the rows of a file.
    RowInFile(FileId, PartitionId, u64),
    /// The size of a file, and how much of it is in use.
    File(FileId),
    /// The place in the log files up to which the table is current.
    Position,
    /// The next entry that a migration has to copy.
    Migration,
}

/// New values of keys, or `None` for a deletion.
pub type Changes = BTreeMap<Key, Option<Bytes>>;

/// Keys and their values, in ascending order. An error ends the iteration.
pub type Entries<'a> = Box<dyn Iterator<Item = Result<(Key, Bytes), TableError>> + 'a>;

/// An error from reading the table.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    /// Stored data failed its checksum, or cannot be decoded.
    #[error("{0}")]
    Corrupt(String),
    /// Any other failure, which may be temporary.
    #[error("{0}")]
    Failed(String),
}

/// A durable, ordered key-value table. All operations may block.
pub trait Table: Send + Sync {
    /// Reads one value.
    ///
    /// # Errors
    ///
    /// [`TableError`] if the value cannot be read.
    fn get(&self, key: Key) -> Result<Option<Bytes>, TableError>;

    /// Iterates over a range whose bounds are the same variant of [`Key`].
    fn range(&self, keys: RangeInclusive<Key>) -> Entries<'_>;

    /// Applies changes atomically and durably. Called by one thread at a time.
    ///
    /// # Errors
    ///
    /// After a [`CommitError`], the table holds all of the changes or none.
    fn commit(&self, changes: &Changes) -> Result<(), CommitError>;
}

/// A table with the changes that have not been committed to it yet.
pub(super) struct BufferedTable {
    table: Arc<dyn Table>,
    /// The changes that are being committed, or whose commit has failed for lack of space.
    frozen: Arc<Changes>,
    /// The changes since then.
    recent: Changes,
    recent_bytes: usize,
}

impl BufferedTable {
    pub(super) fn new(table: Arc<dyn Table>) -> Self {
        Self { table, frozen: Arc::default(), recent: Changes::new(), recent_bytes: 0 }
    }

    pub(super) fn get(&self, key: Key) -> Result<Option<Bytes>, TableError> {
        match self.recent.get(&key).or_else(|| self.frozen.get(&key)) {
            Some(value) => Ok(value.clone()),
            None => self.table.get(key),
        }
    }

    pub(super) fn range(
        &self,
        keys: RangeInclusive<Key>,
    ) -> impl Iterator<Item = Result<(Key, Bytes), TableError>> {
        let older = overlay(self.table.range(keys.clone()), &self.frozen, keys.clone());
        overlay(older, &self.recent, keys)
    }

    pub(super) fn put(&mut self, key: Key, value: Bytes) {
        self.set(key, Some(value));
    }

    pub(super) fn delete(&mut self, key: Key) {
        self.set(key, None);
    }

    fn set(&mut self, key: Key, value: Option<Bytes>) {
        let size =
            |value: &Option<Bytes>| CHANGE_OVERHEAD_BYTES + value.as_ref().map_or(0, Bytes::len);
        self.recent_bytes += size(&value);
        self.recent_bytes -= self.recent.insert(key, value).as_ref().map_or(0, size);
    }

    /// The memory that the changes since the last `freeze` take.
    pub(super) fn buffered_bytes(&self) -> usize {
        self.recent_bytes
    }

    /// Returns all uncommitted changes. They stay visible until `on_committed`.
    pub(super) fn freeze(&mut self) -> Arc<Changes> {
        Arc::make_mut(&mut self.frozen).append(&mut self.recent);
        self.recent_bytes = 0;
        self.frozen.clone()
    }

    /// Records that the table holds the frozen changes.
    pub(super) fn on_committed(&mut self) {
        self.frozen = Arc::default();
    }
}

/// Iterates over `base` as if `changes` had been applied to it.
fn overlay(
    base: impl Iterator<Item = Result<(Key, Bytes), TableError>>,
    changes: &Changes,
    keys: RangeInclusive<Key>,
) -> impl Iterator<Item = Result<(Key, Bytes), TableError>> {
    let mut base = base.peekable();
    let mut changes = changes.range(keys).peekable();
    std::iter::from_fn(move || {
        loop {
            let Some(&(&changed, value)) = changes.peek() else { return base.next() };
            let is_earlier = |entry: &Result<(Key, Bytes), TableError>| {
                !entry.as_ref().is_ok_and(|(key, _)| *key >= changed)
            };
            if let Some(entry) = base.next_if(is_earlier) {
                return Some(entry);
            }
            base.next_if(|entry| entry.as_ref().is_ok_and(|(key, _)| *key == changed));
            changes.next();
            if let Some(value) = value {
                return Some(Ok((changed, value.clone())));
            }
        }
    })
}

/// Encodes a value in bincode's variable-length encoding.
pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    let encoded = bincode::serde::encode_to_vec(value, bincode::config::standard());
    encoded.expect("stored types can be encoded").into()
}

/// Decodes a value whose checksum has been verified.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, TableError> {
    match bincode::serde::decode_from_slice(bytes, bincode::config::standard()) {
        Ok((value, length)) if length == bytes.len() => Ok(value),
        Ok(_) => Err(TableError::Corrupt("a stored value has trailing bytes".to_owned())),
        Err(error) => Err(TableError::Corrupt(format!("a stored value is malformed: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_replace_insert_and_delete() {
        let entry = |number, value| (Key::Change(number), Bytes::from_static(value));
        let base = [entry(1, &b"a"[..]), entry(3, b"b"), entry(5, b"c"), entry(7, b"d")];
        let changes = [(0, Some("x")), (3, Some("y")), (4, None), (5, None), (9, Some("z"))];
        let changes: Changes =
            changes.map(|(number, value)| (Key::Change(number), value.map(Bytes::from))).into();
        let merged = overlay(base.into_iter().map(Ok), &changes, Key::Change(0)..=Key::Change(9));
        let expected =
            [entry(0, b"x"), entry(1, b"a"), entry(3, b"y"), entry(7, b"d"), entry(9, b"z")];
        assert!(merged.eq(expected.map(Ok)));
    }
}
