//! A second copy of the index, from which a damaged RocksDB is rebuilt (rule X8).
//!
//! The file holds a dump of the table, followed by every later commit. Each record ends with
//! RocksDB's sequence number after it, or 0 within a dump:
//!
//! ```text
//! length (8)   CRC32C (4)   changes …   sequence number and its CRC32C (12)
//! ```
//!
//! The changes are a map from [`Key`] to a value or a deletion, in bincode's variable-length
//! encoding. The file, `db.copy`, is read up to its first damaged record.
//!
//! Once the commits exceed the size of the dump by 1 MiB, or the copy is out of date, a new dump is
//! written as `db.copy.next`, synced and renamed.
//!
//! The segment files alone could not rebuild the index, because the files that have been deleted
//! held trims, checkpoints and votes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use sprawl_core::checksum::crc32c;

use super::table::RocksTable;
use crate::storage::CommitError;
use crate::storage::segments::{
    Changes, Entries, Key, MARKER_BYTES, Table, TableError, decode, decode_marker, encode,
    encode_marker,
};

const HEADER_BYTES: usize = 12;
/// The size of a record of a dump, and the growth below which the file is not written again.
const PART_BYTES: usize = 1 << 20;

/// The copy of an open index.
pub(super) struct IndexCopy {
    path: PathBuf,
    /// The file, while it is complete.
    file: Option<File>,
    /// The size of the records since the last dump, and that of the dump.
    appended: usize,
    dumped: usize,
}

pub(super) fn copy_path(database: &Path) -> PathBuf {
    database.with_extension("copy")
}

impl IndexCopy {
    /// Continues the copy if it ends where the table does, and writes it again otherwise.
    pub(super) fn open(database: &Path, table: &RocksTable) -> Self {
        let path = copy_path(database);
        let current = File::options().read(true).append(true).open(&path).ok().and_then(|file| {
            let length = file.metadata().ok()?.len();
            let mut end = [0; MARKER_BYTES];
            file.read_exact_at(&mut end, length.checked_sub(MARKER_BYTES as u64)?).ok()?;
            (decode_marker(&end)? == table.sequence()).then_some((file, length as usize))
        });
        let (file, appended) = current.unzip();
        let mut copy = Self { path, file, appended: appended.unwrap_or(0), dumped: 0 };
        copy.maintain(table);
        copy
    }

    /// Adds a commit. The index works without its copy, so a failure only leaves that outdated.
    pub(super) fn append(&mut self, changes: &Changes, sequence: u64) {
        let Some(file) = &mut self.file else { return };
        match write_record(file, changes, sequence).and_then(|n| file.sync_data().map(|()| n)) {
            Ok(bytes) => self.appended += bytes,
            Err(error) => {
                tracing::warn!(%error, "failed to update the copy of the index");
                self.file = None;
            }
        }
    }

    /// Writes the copy again if it is outdated, or has grown enough.
    pub(super) fn maintain(&mut self, table: &RocksTable) {
        if self.file.is_none() || self.appended > self.dumped + PART_BYTES {
            self.rewrite(table);
        }
    }

    /// Writes the copy again unless it can be read up to the table's last commit.
    pub(super) fn verify(&mut self, table: &RocksTable) {
        let mut file = File::open(&self.path).ok().map(BufReader::new);
        let last = std::iter::from_fn(|| read_record(file.as_mut()?)).last();
        if last.is_none_or(|(_, sequence)| sequence != table.sequence()) {
            self.rewrite(table);
        }
    }

    pub(super) fn rewrite(&mut self, table: &RocksTable) {
        let next = self.path.with_extension("copy.next");
        self.appended = 0;
        if let Err(error) = self.dump(table, &next) {
            tracing::warn!(%error, "failed to write the copy of the index");
            // The next dump replaces the file anyway.
            let _ = fs::remove_file(next);
        }
    }

    fn dump(&mut self, table: &RocksTable, next: &Path) -> io::Result<()> {
        let mut file = File::create(next)?;
        let mut part = Changes::new();
        let mut part_bytes = 0;
        let mut bytes = 0;
        for entry in table.all() {
            let (key, value) = entry.map_err(io::Error::other)?;
            part_bytes += size_of::<Key>() + value.len();
            part.insert(key, Some(value));
            if part_bytes >= PART_BYTES {
                bytes += write_record(&mut file, &std::mem::take(&mut part), 0)?;
                part_bytes = 0;
            }
        }
        bytes += write_record(&mut file, &part, table.sequence())?;
        file.sync_all()?;
        fs::rename(next, &self.path)?;
        self.file = Some(file);
        self.dumped = bytes;
        self.path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
    }
}

fn write_record(file: &mut File, changes: &Changes, sequence: u64) -> io::Result<usize> {
    let body = encode(changes);
    let length = (body.len() as u64).to_le_bytes();
    let checksum = crc32c(&body).to_le_bytes();
    let parts = [&length[..], &checksum, &body, &encode_marker(sequence)];
    parts.iter().map(|part| file.write_all(part).map(|()| part.len())).sum()
}

/// The content of a copy, as a read-only table.
#[derive(Default)]
pub(super) struct CopiedIndex {
    pub(super) values: BTreeMap<Key, Bytes>,
    /// RocksDB's sequence number after the last intact record; 0 if the dump is not intact.
    pub(super) sequence: u64,
}

impl CopiedIndex {
    /// Reads a copy up to its first damaged record.
    pub(super) fn read(database: &Path) -> io::Result<Self> {
        let mut file = BufReader::new(File::open(copy_path(database))?);
        let mut index = Self::default();
        while let Some((changes, sequence)) = read_record(&mut file) {
            for (key, value) in changes {
                match value {
                    Some(value) => index.values.insert(key, value),
                    None => index.values.remove(&key),
                };
            }
            index.sequence = sequence;
        }
        Ok(index)
    }
}

fn read_record(file: &mut impl Read) -> Option<(Changes, u64)> {
    let mut header = [0; HEADER_BYTES];
    let mut body = Vec::new();
    let mut end = [0; MARKER_BYTES];
    file.read_exact(&mut header).ok()?;
    let mut header = &header[..];
    file.by_ref().take(header.get_u64_le()).read_to_end(&mut body).ok()?;
    file.read_exact(&mut end).ok()?;
    if header.get_u32_le() != crc32c(&body) {
        return None;
    }
    Some((decode(&body).ok()?, decode_marker(&end)?))
}

impl Table for CopiedIndex {
    fn get(&self, key: Key) -> Result<Option<Bytes>, TableError> {
        Ok(self.values.get(&key).cloned())
    }

    fn range(&self, keys: RangeInclusive<Key>) -> Entries<'_> {
        Box::new(self.values.range(keys).map(|(key, value)| Ok((*key, value.clone()))))
    }

    fn commit(&self, _: &Changes) -> Result<(), CommitError> {
        Err(CommitError::Failed("the copy of the index is read-only".to_owned()))
    }
}
