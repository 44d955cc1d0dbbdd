//! Adds entries to the store without frames, for the migration of an earlier directory format.

use std::ops::Range;

use sprawl_core::broker::log::Record;
use sprawl_core::ids::PartitionId;

use super::SegmentStore;
use super::files::failure;
use super::index::MigrationCursor;
use super::packer::Packer;
use super::row::Row;
use super::table::{Key, decode};
use crate::storage::CommitError;

/// Writes entries into packed files, in the order of their partitions and indexes.
pub(crate) struct Import<'a> {
    store: &'a SegmentStore,
    packer: Option<Packer<'a>>,
    /// The rows since the last commit.
    rows: Vec<(PartitionId, Row)>,
}

impl<'a> Import<'a> {
    pub(crate) fn new(store: &'a SegmentStore) -> Self {
        Self { store, packer: None, rows: Vec::new() }
    }

    /// Returns the place that the last commit has recorded, also before a restart.
    pub(crate) fn cursor(&self) -> Result<MigrationCursor, CommitError> {
        let stored = self.store.index().table().get(Key::Migration).map_err(failure)?;
        stored.map_or(Ok((0, 0)), |next| decode(&next)).map_err(failure)
    }

    /// The size at which a file is full.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.store.options.file_bytes
    }

    pub(crate) fn is_file_full(&self) -> bool {
        self.packer.as_ref().is_some_and(|packer| packer.bytes() >= self.file_bytes())
    }

    pub(crate) fn append(
        &mut self,
        partition: PartitionId,
        record: &Record,
    ) -> Result<(), CommitError> {
        let index = record.header().index;
        let packer = match &mut self.packer {
            Some(packer) => packer,
            None => self.packer.insert(Packer::create(self.store)?),
        };
        let continues = |(of, row): &mut (PartitionId, Row)| {
            *of == partition && row.continues_with(index.0, packer.id())
        };
        let row = self.rows.pop_if(continues).map(|(_, row)| row);
        let mut row = row.unwrap_or_else(|| Row::starting(index.0, packer.id()));
        packer.append(&mut row, record)?;
        self.rows.push((partition, row));
        Ok(())
    }

    /// Adds entries that the index names, but that fail to be read.
    pub(crate) fn append_lost(&mut self, partition: PartitionId, indexes: Range<u64>) {
        self.rows.push((partition, Row::lost(indexes)));
    }

    /// Makes the entries durable, together with the place at which the import continues.
    pub(crate) fn commit(&mut self, next: MigrationCursor) -> Result<(), CommitError> {
        if let Some(packer) = self.packer.take() {
            let id = packer.id();
            let bytes = packer.finish()?;
            self.store.index_mut().begin_install(id, bytes);
        }
        {
            let mut index = self.store.index_mut();
            index.import(&std::mem::take(&mut self.rows), next);
            index.end_install();
        }
        self.store.flush()
    }
}
