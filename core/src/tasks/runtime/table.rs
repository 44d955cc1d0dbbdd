//! A task's table: the newest value of each key in its log.
//!
//! Each row is a message of the log, and a deletion is a tombstone. Keys and values are stored
//! forms. The first byte of a key says what the row holds (see [`Section`]):
//!
//! | Byte | Row |
//! |---|---|
//! | `t` | A row of the task |
//! | `i` | The position of an input |
//! | `o` | A message in the outbox, or a list of them |
//! | `d` | The writer state for a destination of the outbox |
//! | `s` | The *seal*, written by every batch: the task's leader epoch and the table's checksum |

use std::hash::Hasher;

use bytes::Bytes;
use imbl::OrdMap;

use crate::broker::log::Message;
use crate::digest::Digest;
use crate::ids::Epoch;
use crate::wire;

/// The key of the row that every batch writes: its leader epoch and the table's checksum.
pub(super) const SEAL_KEY: &[u8] = b"s";
/// The bytes that a row counts in addition to its key and value.
const ROW_OVERHEAD_BYTES: usize = 64;

/// The owner of a row.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(super) enum Section {
    /// The task itself.
    Task = b't',
    /// The position of an input.
    Input = b'i',
    /// The writer state for a destination of the outbox.
    Destination = b'd',
    /// A message in the outbox.
    Outbox = b'o',
}

/// The rows of a task, including those of the runtime. Cloning is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    /// The sum of the hashes of all rows except the seal.
    checksum: u64,
    bytes: usize,
    rows: OrdMap<Bytes, Bytes>,
}

/// Returns the leader epoch of the task that wrote a batch. One message of each batch names it.
#[must_use]
pub fn batch_epoch(message: &Message) -> Option<Epoch> {
    if message.key.as_deref() != Some(SEAL_KEY) {
        return None;
    }
    let seal = message.payload.as_ref()?;
    wire::decode::<(Epoch, u64)>(seal).ok().map(|(epoch, _)| epoch)
}

impl Section {
    pub(super) fn key(self, name: &[u8]) -> Bytes {
        [&[self as u8], name].concat().into()
    }
}

impl Table {
    /// Folds a message of the task's log into the table.
    pub fn apply(&mut self, message: &Message) {
        if let Some(key) = &message.key {
            // A copy, so that a row does not keep a whole page of the log in memory.
            let value = message.payload.as_deref().map(Bytes::copy_from_slice);
            self.set(Bytes::copy_from_slice(key), value);
        }
    }

    /// The rows, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.rows.iter()
    }

    /// The size that counts towards the table's limit.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// A hash of the rows.
    #[must_use]
    pub fn checksum(&self) -> u64 {
        self.checksum
    }

    pub(super) fn get(&self, key: &Bytes) -> Option<&Bytes> {
        self.rows.get(key)
    }

    /// The rows whose keys start with `prefix`, sorted by key.
    pub(super) fn scan(&self, prefix: Bytes) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        let rows = self.rows.range(prefix.clone()..);
        rows.take_while(move |(key, _)| key.starts_with(&prefix))
    }

    /// Writes a row, or deletes it if `value` is `None`.
    pub(super) fn set(&mut self, key: Bytes, value: Option<Bytes>) {
        if let Some(old) = self.rows.remove(&key) {
            self.bytes -= row_bytes(&key, &old);
            self.checksum = self.checksum.wrapping_sub(row_hash(&key, &old));
        }
        if let Some(value) = value {
            self.bytes += row_bytes(&key, &value);
            self.checksum = self.checksum.wrapping_add(row_hash(&key, &value));
            self.rows.insert(key, value);
        }
    }

    /// Includes a change of a paged row in the checksum.
    pub(super) fn count_paged(&mut self, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        let hash = |value: Option<&[u8]>| value.map_or(0, |value| row_hash(key, value));
        self.checksum = self.checksum.wrapping_sub(hash(old)).wrapping_add(hash(new));
    }

    /// Returns the row that ends a batch which leads to this table.
    pub(super) fn seal(&self, epoch: Epoch) -> (Bytes, Bytes) {
        (Bytes::from_static(SEAL_KEY), wire::encode(&(epoch, self.checksum)).into())
    }

    /// Whether the rows are those that the newest batch left (rule J2).
    pub(super) fn is_intact(&self) -> bool {
        match self.get(&Bytes::from_static(SEAL_KEY)) {
            Some(seal) => {
                wire::decode::<(Epoch, u64)>(seal).is_ok_and(|(_, sum)| sum == self.checksum)
            }
            None => self.rows.is_empty() && self.checksum == 0,
        }
    }
}

/// The size of a row in the table's limit.
pub(in crate::tasks) fn row_bytes(key: &[u8], value: &[u8]) -> usize {
    key.len() + value.len() + ROW_OVERHEAD_BYTES
}

fn row_hash(key: &[u8], value: &[u8]) -> u64 {
    if key == SEAL_KEY {
        return 0;
    }
    let mut hash = Digest::default();
    hash.write(key);
    hash.write(value);
    hash.finish()
}
