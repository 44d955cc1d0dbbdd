//! The index's table in RocksDB.
//!
//! Numbers in keys have 8 bytes and are big-endian, so that keys sort in numeric order. Below, ‖
//! joins the parts of a key. The values of the `index` family use bincode's variable-length
//! encoding, without a format byte.
//!
//! | Column family | Key | Value |
//! |---|---|---|
//! | `index` | `r` ‖ partition ‖ index after the row | the row |
//! | `index` | `i` ‖ file id ‖ partition ‖ index after the row | empty; lists the rows of a file |
//! | `index` | `f` ‖ file id | size, live bytes, and whether the file holds deleted entries |
//! | `index` | `p` | where replay starts: file id, position, the previous frame's sequence number |
//! | `index` | `m` | the partition and index where a migration continues; both 2⁶⁴ − 1 after it |
//! | `state` | partition | the checkpoint; empty before the first |
//! | `state` | partition ‖ a zero byte | the accepted leader epoch (8 bytes, big-endian) |
//! | `metadata` | index | a Raft entry |
//! | `metadata` | the byte `0xff` ‖ cell (1 byte) | the cell's value |
//! | `log` | partition ‖ index | an entry |
//!
//! The cells are the membership (0), the vote (1), the committed position (2), the purged position
//! (3) and the snapshot (4). The `log` family exists only in directory formats 1 to 4, and only the
//! migration reads it (rule X7).

use std::fs::File;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Buf as _, Bytes};
use rocksdb::{
    BoundColumnFamily, DBWithThreadMode, ErrorKind, IteratorMode, MultiThreaded, ReadOptions,
    WriteBatch,
};
use sprawl_core::ids::PartitionId;

use super::index_copy::{IndexCopy, copy_path};
use super::salvage::rebuild_path;
use super::sync_marker::SyncMarker;
use super::tuning::{FAMILIES, INDEX, METADATA, STATE};
use crate::storage::segments::{Changes, Entries, FileId, Key, Table, TableError};
use crate::storage::{Cell, CommitError};

/// In this mode, a column family can be dropped through a shared reference.
pub(crate) type Database = DBWithThreadMode<MultiThreaded>;

/// The cells, in the order of their stored numbers.
const CELLS: [Cell; 5] =
    [Cell::Membership, Cell::Vote, Cell::Committed, Cell::Purged, Cell::Snapshot];

pub(super) struct RocksTable {
    pub(super) db: Database,
    /// `None` if the database is read-only.
    marker: Option<SyncMarker>,
    /// Locked during a commit, so that a dump sees none half done.
    copy: Mutex<Option<IndexCopy>>,
    /// Whether a read has found corruption that the next start can repair. The stripes share it, so
    /// that the next write to any of them stops the node.
    needs_rebuild: Arc<AtomicBool>,
}

impl RocksTable {
    pub(super) fn read_only(db: Database) -> Self {
        Self { db, marker: None, copy: Mutex::default(), needs_rebuild: Arc::default() }
    }

    pub(super) fn writable(
        db: Database,
        marker: SyncMarker,
        needs_rebuild: Arc<AtomicBool>,
    ) -> Self {
        Self { marker: Some(marker), needs_rebuild, ..Self::read_only(db) }
    }

    /// Keeps a copy of the table from now on.
    pub(super) fn start_copy(&self, database: &Path) {
        *self.lock_copy() = Some(IndexCopy::open(database, self));
    }

    pub(super) fn verify_copy(&self) {
        self.lock_copy().iter_mut().for_each(|copy| copy.verify(self));
    }

    fn lock_copy(&self) -> MutexGuard<'_, Option<IndexCopy>> {
        self.copy.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn sequence(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// Iterates over the whole table.
    pub(super) fn all(&self) -> impl Iterator<Item = Result<(Key, Bytes), TableError>> {
        FAMILIES.into_iter().flat_map(move |name| {
            let entries = self.db.iterator_cf(&self.family(name), IteratorMode::Start);
            entries.filter_map(move |entry| match entry {
                Ok((key, value)) => Some(Ok((decode_key(name, &key)?, value.into()))),
                Err(error) => Some(Err(self.read_error(error))),
            })
        })
    }

    /// Converts the error of a read. After corruption, the next start rebuilds the table.
    fn read_error(&self, error: rocksdb::Error) -> TableError {
        let path = self.db.path();
        if error.kind() == ErrorKind::Corruption
            && self.marker.is_some()
            && copy_path(path).exists()
            && File::create(rebuild_path(path)).is_ok()
        {
            self.needs_rebuild.store(true, Ordering::Relaxed);
        }
        table_error(error)
    }

    /// Stops the node once it knows of corruption. Its entries only seem to be lost.
    pub(super) fn check_intact(&self) -> Result<(), CommitError> {
        if self.needs_rebuild.load(Ordering::Relaxed) {
            let reason = "the index is corrupt, and will be rebuilt at the next start";
            return Err(CommitError::Failed(reason.to_owned()));
        }
        Ok(())
    }

    fn family(&self, name: &str) -> Arc<BoundColumnFamily<'_>> {
        self.db.cf_handle(name).expect("all column families are opened with the database")
    }

    /// Compacts deleted values out of the database.
    pub(super) fn compact(&self) {
        for name in FAMILIES {
            self.db.compact_range_cf(&self.family(name), None::<&[u8]>, None::<&[u8]>);
        }
        self.lock_copy().iter_mut().for_each(|copy| copy.rewrite(self));
    }

    /// Flushes all memtables, and stops RocksDB's background work.
    pub(super) fn close(&self) {
        for name in FAMILIES {
            if let Err(error) = self.db.flush_cf(&self.family(name)) {
                tracing::warn!(%error, "flush on close failed; the next start will replay the \
                     write-ahead log");
            }
        }
        self.db.cancel_all_background_work(true);
    }
}

impl Table for RocksTable {
    fn get(&self, key: Key) -> Result<Option<Bytes>, TableError> {
        let (name, key) = encode_key(key);
        Ok(self
            .db
            .get_cf(&self.family(name), key)
            .map_err(|error| self.read_error(error))?
            .map(Bytes::from))
    }

    fn range(&self, keys: RangeInclusive<Key>) -> Entries<'_> {
        let (name, first) = encode_key(*keys.start());
        let (_, mut end) = encode_key(*keys.end());
        end.push(0);
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(end);
        let mut iterator = self.db.raw_iterator_cf_opt(&self.family(name), options);
        iterator.seek(first);
        let mut iterator = Some(iterator);
        Box::new(std::iter::from_fn(move || {
            let open = iterator.as_mut()?;
            while let Some((key, value)) = open.item() {
                // A column family holds several kinds of keys.
                let key = decode_key(name, key).filter(|key| keys.contains(key));
                let entry = key.map(|key| (key, Bytes::copy_from_slice(value)));
                open.next();
                if let Some(entry) = entry {
                    return Some(Ok(entry));
                }
            }
            iterator.take()?.status().err().map(|error| Err(self.read_error(error)))
        }))
    }

    fn commit(&self, changes: &Changes) -> Result<(), CommitError> {
        let failed = CommitError::Failed;
        let marker = self.marker.as_ref().ok_or_else(|| failed("it is read-only".to_owned()))?;
        let mut batch = WriteBatch::default();
        for (key, value) in changes {
            let (name, key) = encode_key(*key);
            match value {
                Some(value) => batch.put_cf(&self.family(name), key, value),
                None => batch.delete_cf(&self.family(name), key),
            }
        }
        // The copy goes first, so that it is never behind. Each change takes a sequence number.
        let mut copy = self.lock_copy();
        let sequence = self.sequence() + changes.len() as u64;
        copy.iter_mut().for_each(|copy| copy.append(changes, sequence));
        self.db.write(batch).map_err(commit_error)?;
        // Never report a failed sync as `NoSpace`: the state on disk is unknown.
        self.db.flush_wal(true).map_err(|error| failed(one_line(error)))?;
        let written = marker.write(self.sequence());
        copy.iter_mut().for_each(|copy| copy.maintain(self));
        written.map_err(|error| failed(format!("failed to write the sync marker: {error}")))
    }
}

/// Returns the column family and the bytes of a key. Numbers are big-endian.
fn encode_key(key: Key) -> (&'static str, Vec<u8>) {
    let bytes = |prefix: &[u8], numbers: &[u64]| {
        let mut bytes = Vec::with_capacity(32);
        bytes.extend_from_slice(prefix);
        numbers.iter().for_each(|number| bytes.extend_from_slice(&number.to_be_bytes()));
        bytes
    };
    match key {
        Key::Checkpoint(partition) => (STATE, bytes(&[], &[partition.0])),
        Key::Epoch(partition) => (STATE, [&partition.0.to_be_bytes()[..], &[0]].concat()),
        Key::Change(index) => (METADATA, bytes(&[], &[index])),
        Key::Cell(cell) => {
            let number = CELLS.iter().position(|one| *one == cell).expect("all cells are listed");
            (METADATA, vec![0xff, number as u8])
        }
        Key::Row(partition, end) => (INDEX, bytes(b"r", &[partition.0, end])),
        Key::RowInFile(file, partition, end) => (INDEX, bytes(b"i", &[file.0, partition.0, end])),
        Key::File(file) => (INDEX, bytes(b"f", &[file.0])),
        Key::Position => (INDEX, b"p".to_vec()),
        Key::Migration => (INDEX, b"m".to_vec()),
    }
}

fn decode_key(family: &str, key: &[u8]) -> Option<Key> {
    let mut numbers = key.get(usize::from(family == INDEX)..)?;
    let mut number = || numbers.try_get_u64().ok();
    Some(match (family, key) {
        (STATE, _) if key.len() == 8 => Key::Checkpoint(PartitionId(number()?)),
        (STATE, _) => Key::Epoch(PartitionId(number()?)),
        (METADATA, [0xff, cell]) => Key::Cell(*CELLS.get(usize::from(*cell))?),
        (METADATA, _) => Key::Change(number()?),
        (_, [b'r', ..]) => Key::Row(PartitionId(number()?), number()?),
        (_, [b'i', ..]) => Key::RowInFile(FileId(number()?), PartitionId(number()?), number()?),
        (_, [b'f', ..]) => Key::File(FileId(number()?)),
        (_, b"p") => Key::Position,
        (_, b"m") => Key::Migration,
        _ => return None,
    })
}

pub(crate) fn table_error(error: rocksdb::Error) -> TableError {
    match error.kind() {
        ErrorKind::Corruption => TableError::Corrupt(one_line(error)),
        _ => TableError::Failed(one_line(error)),
    }
}

/// Classifies a write error. RocksDB exposes the OS error only as text. After `ENOSPC` it has kept
/// nothing of the batch, and accepts writes again once space is free.
fn commit_error(error: rocksdb::Error) -> CommitError {
    let reason = one_line(error);
    if reason.contains("No space left on device") {
        CommitError::NoSpace
    } else {
        CommitError::Failed(reason)
    }
}

/// Formats a RocksDB error as one line.
pub(crate) fn one_line(error: rocksdb::Error) -> String {
    error.into_string().replace('\n', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_round_trip() {
        let partition = PartitionId(300);
        let file = FileId(1 << 63);
        let keys = [
            Key::Checkpoint(partition),
            Key::Epoch(partition),
            Key::Change(u64::MAX),
            Key::Row(partition, 9),
            Key::RowInFile(file, partition, 9),
            Key::File(file),
            Key::Position,
            Key::Migration,
        ];
        for key in keys.into_iter().chain(CELLS.map(Key::Cell)) {
            let (family, bytes) = encode_key(key);
            assert_eq!(decode_key(family, &bytes), Some(key));
        }
    }
}
