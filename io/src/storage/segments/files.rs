//! The file operations that the store needs, and the names of its files.
//!
//! There are two kinds of segment file. The number N in their names has 12 decimal digits.
//!
//! - A log file, `N.log`, is a sequence of frames without a file header. N counts from 1, and is
//!   also the file's id.
//! - A packed file, `N.packed`, holds only entries, sorted by partition and index. N counts from 0,
//!   and the file's id is 2⁶³ + N.
//!
//! In both kinds, each entry is preceded by its length (4 bytes).

use std::fmt;
use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use sprawl_core::small_limits::Limit;

use crate::storage::{CommitError, Usage};

/// Bytes that an [`Appender`] collects for one write.
const APPEND_BUFFER_BYTES: Limit<usize> =
    Limit::new(256 << 10, "append-buffer-bytes", &[300, 4_000]);
/// The size up to which it is cheaper to copy bytes together than to write them as separate parts.
const COPIED_BYTES_MAX: Limit<usize> = Limit::new(4 << 10, "append-buffer-bytes", &[300, 4_000]);

/// One directory of a file system. All operations may block.
pub trait FileSystem: Send + Sync {
    /// Lists the names of all files.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Creates an empty file, or empties an existing one. The name is durable only after
    /// [`sync_names`](Self::sync_names).
    ///
    /// # Errors
    ///
    /// Any I/O error.
    fn create(&self, name: &str) -> io::Result<Arc<dyn File>>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    fn open(&self, name: &str) -> io::Result<Arc<dyn File>>;

    /// Deletes a file. Open handles stay readable, and the file may return after a power loss.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes all earlier creations and deletions durable.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    fn sync_names(&self) -> io::Result<()>;

    /// Returns the usage of the whole file system.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    fn space(&self) -> io::Result<Usage>;

    /// Returns whether a write may use the reserve after all, and accounts for it if so.
    fn borrow_reserve(&self, _bytes: u64, _makes_room: bool) -> bool {
        false
    }
}

/// An open file. After a power loss, any part of what was not synced may be missing.
pub trait File: Send + Sync {
    /// Reads `length` bytes, or fewer at the end of the file.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    fn read_at(&self, position: u64, length: usize) -> io::Result<Bytes>;

    /// Writes all of `bytes`.
    ///
    /// # Errors
    ///
    /// Any I/O error. A part of the bytes may have been written.
    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()>;

    /// Writes all of `parts`, one behind the other.
    ///
    /// # Errors
    ///
    /// As [`write_at`](Self::write_at).
    fn write_parts_at(&self, position: u64, parts: &[Bytes]) -> io::Result<()> {
        self.write_at(position, &parts.concat())
    }

    /// Returns the length of the file.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    fn length(&self) -> io::Result<u64>;

    /// Reserves disk space for the first `length` bytes, without changing the file's length.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    fn allocate(&self, length: u64) -> io::Result<()>;

    /// Shortens the file, and releases the space that was reserved beyond `length`.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    fn truncate(&self, length: u64) -> io::Result<()>;

    /// Makes the content and the length durable.
    ///
    /// # Errors
    ///
    /// Any I/O error. The unsynced writes may then stay readable without ever becoming durable.
    fn sync(&self) -> io::Result<()>;

    /// Announces a sync, so that the disk can start to write a range.
    fn start_writeback(&self, _position: u64, _length: u64) {}

    /// Announces a read, so that the disk can serve several at once.
    fn prefetch(&self, _position: u64, _length: u64) {}

    /// Makes reads through this handle fetch only the pages that they ask for.
    fn disable_read_ahead(&self) {}
}

/// The number of a segment file. Log files count from 1, and packed files from 2⁶³.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FileId(pub u64);

impl FileId {
    pub(super) const FIRST_LOG: Self = Self(1);
    pub(super) const FIRST_PACKED: Self = Self(1 << 63);

    /// Parses a file name. Returns `None` if it is not that of a segment file.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (number, extension) = name.split_once('.')?;
        let base = if extension == "packed" { Self::FIRST_PACKED.0 } else { 0 };
        let id = Self(base.checked_add(number.parse().ok()?)?);
        (id.to_string() == name).then_some(id)
    }

    /// Whether the cleaner or a migration wrote the file. It then holds entries without frames.
    #[must_use]
    pub fn is_packed(self) -> bool {
        self >= Self::FIRST_PACKED
    }

    pub(super) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for FileId {
    /// Writes the file's name.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.checked_sub(Self::FIRST_PACKED.0) {
            Some(number) => write!(formatter, "{number:012}.packed"),
            None => write!(formatter, "{:012}.log", self.0),
        }
    }
}

/// Appends to a file in large writes, without copying large entries.
pub(super) struct Appender {
    file: Arc<dyn File>,
    /// The position of the first byte that has not been written.
    written: u64,
    /// The bytes that have not been written: first `parts`, and then `buffer`.
    parts: Vec<Bytes>,
    buffer: BytesMut,
    unwritten_bytes: usize,
}

impl Appender {
    pub(super) fn new(file: Arc<dyn File>, position: u64) -> Self {
        Self {
            file,
            written: position,
            parts: Vec::new(),
            buffer: BytesMut::new(),
            unwritten_bytes: 0,
        }
    }

    pub(super) fn file(&self) -> &Arc<dyn File> {
        &self.file
    }

    /// The position of the next byte.
    pub(super) fn position(&self) -> u64 {
        self.written + self.unwritten_bytes as u64
    }

    /// Appends a copy of `bytes`.
    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.buffer.extend_from_slice(bytes);
        self.on_appended(bytes.len())
    }

    /// Appends `bytes`, and copies them only if they are few.
    pub(super) fn append_shared(&mut self, bytes: &Bytes) -> io::Result<()> {
        if bytes.len() <= COPIED_BYTES_MAX.get() {
            return self.append(bytes);
        }
        self.end_buffer();
        self.parts.push(bytes.clone());
        self.on_appended(bytes.len())
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.end_buffer();
        if !self.parts.is_empty() {
            self.file.write_parts_at(self.written, &self.parts)?;
            self.reset(self.position());
        }
        Ok(())
    }

    /// Discards everything from `position` on.
    pub(super) fn truncate(&mut self, position: u64) -> io::Result<()> {
        self.reset(position);
        self.file.truncate(position)
    }

    fn on_appended(&mut self, bytes: usize) -> io::Result<()> {
        self.unwritten_bytes += bytes;
        if self.unwritten_bytes > APPEND_BUFFER_BYTES.get() {
            self.flush()?;
        }
        Ok(())
    }

    fn end_buffer(&mut self) {
        if !self.buffer.is_empty() {
            self.parts.push(self.buffer.split().freeze());
        }
    }

    fn reset(&mut self, position: u64) {
        self.written = position;
        self.parts.clear();
        self.buffer.clear();
        self.unwritten_bytes = 0;
    }
}

/// Classifies the error of a write. A sync error must never pass for a full disk (rule X1).
pub(super) fn write_error(error: io::Error) -> CommitError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => CommitError::NoSpace,
        _ => failure(error),
    }
}

pub(super) fn failure(error: impl ToString) -> CommitError {
    CommitError::Failed(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_segment_file_names_are_parsed() {
        for id in [FileId::FIRST_LOG, FileId(1 << 50), FileId::FIRST_PACKED, FileId(u64::MAX)] {
            assert_eq!(FileId::parse(&id.to_string()), Some(id));
        }
        for name in ["synced", "1.log", "000000000001.tmp", "+00000000001.log", ".packed", ""] {
            assert_eq!(FileId::parse(name), None, "{name}");
        }
    }
}
