//! Writes a packed file: entries sorted by partition and index, without frames.

use sprawl_core::broker::log::Record;
use sprawl_core::zoo::is_planted;

use super::files::{Appender, FileId, failure, write_error};
use super::row::{Extent, Row, append_entry};
use super::{SegmentStore, lock, log};
use crate::storage::CommitError;

/// An unfinished packed file. It is deleted if it is dropped before `finish`.
pub(super) struct Packer<'a> {
    store: &'a SegmentStore,
    id: FileId,
    appender: Appender,
    is_finished: bool,
}

impl<'a> Packer<'a> {
    pub(super) fn create(store: &'a SegmentStore) -> Result<Self, CommitError> {
        let id = {
            let mut next = lock(&store.next_packed);
            let id = *next;
            *next = id.next();
            id
        };
        let appender = Appender::new(log::create(&*store.files, id)?, 0);
        Ok(Self { store, id, appender, is_finished: false })
    }

    pub(super) fn id(&self) -> FileId {
        self.id
    }

    pub(super) fn bytes(&self) -> u64 {
        self.appender.position()
    }

    /// Writes the entry that follows `row`, and adds it to the row.
    pub(super) fn append(&mut self, row: &mut Row, record: &Record) -> Result<(), CommitError> {
        row.push(Extent::of(record, self.appender.position()));
        append_entry(&mut self.appender, record).map_err(write_error)
    }

    /// Makes the file durable, so that the index may name it (rule X6). Returns its size.
    pub(super) fn finish(mut self) -> Result<u64, CommitError> {
        self.appender.flush().map_err(write_error)?;
        if !is_planted("packed-file-not-synced") {
            self.appender.file().sync().map_err(failure)?;
        }
        self.is_finished = true;
        Ok(self.bytes())
    }
}

impl Drop for Packer<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            self.store.remove_file(self.id);
        }
    }
}
