//! Translates a batch into one atomic RocksDB write.

use std::collections::BTreeSet;
use std::sync::PoisonError;

use rocksdb::WriteBatch as RocksBatch;
use sprawl_core::broker::log::WriteBatch;
use sprawl_core::ids::{EntryIndex, NUMBER_MAX, PartitionId};

use super::log_starts::{Log, LogStarts};
use super::tuning::{LOG, METADATA, STATE};
use super::{OpenDb, accepted_key, cell_key, commit_error, log_key};
use crate::storage::{Batch, CommitError, MetadataWrite};

/// The bytes that a key and two lengths add to each value in RocksDB's batch.
const WRITE_OVERHEAD: usize = 40;

impl OpenDb {
    pub(super) fn write(&self, batch: &Batch) -> Result<(), CommitError> {
        let mut known = self.partitions.lock().unwrap_or_else(PoisonError::into_inner);
        let mut starts = self.starts.lock().unwrap_or_else(PoisonError::into_inner);
        let mut added = BTreeSet::new();
        // Preallocate, because growing the batch copies it.
        let capacity = batch.bytes() + WRITE_OVERHEAD * batch.writes();
        let mut write = RocksBatch::with_capacity_bytes(capacity);
        let (log, state) = (self.family(LOG), self.family(STATE));
        for store in &batch.stores {
            let partition = store.partition;
            self.add_store(&mut write, store, &mut starts);
            if store.checkpoint.is_some() {
                added.insert(partition);
            } else if (!store.records.is_empty() || store.accepted.is_some())
                && !known.contains(&partition)
                && added.insert(partition)
            {
                write.put_cf(state, partition.0.to_be_bytes(), b"");
            }
        }
        for &partition in &batch.erased {
            write.delete_range_cf(log, log_key(partition, EntryIndex(0)), log_end(partition));
            write.delete_cf(state, partition.0.to_be_bytes());
            write.delete_cf(state, accepted_key(partition));
            starts.forget(Log::Partition(partition));
        }
        for step in &batch.metadata {
            self.add_metadata(&mut write, step, &mut starts);
        }
        if write.is_empty() {
            return Ok(());
        }
        if let Err(error) = self.db.write(write) {
            // The batch's trims did not happen, and it may be retried.
            *starts = LogStarts::default();
            return Err(commit_error(error));
        }
        self.deleted.lock().unwrap_or_else(PoisonError::into_inner).record(batch);
        known.extend(added);
        for partition in &batch.erased {
            known.remove(partition);
        }
        Ok(())
    }

    fn add_store(&self, write: &mut RocksBatch, store: &WriteBatch, starts: &mut LogStarts) {
        let (log, state, partition) = (self.family(LOG), self.family(STATE), store.partition);
        if let Some(epoch) = store.accepted {
            write.put_cf(state, accepted_key(partition), epoch.0.to_be_bytes());
        }
        if let Some(last) = store.cut_after {
            write.delete_range_cf(log, log_key(partition, last.next()), log_end(partition));
        }
        for record in &store.records {
            write.put_cf(log, log_key(partition, record.header().index), record.bytes());
        }
        if let Some(lowest) = store.records.iter().map(|record| record.header().index).min() {
            starts.on_write(Log::Partition(partition), lowest.0);
        }
        let Some(checkpoint) = &store.checkpoint else { return };
        write.put_cf(state, partition.0.to_be_bytes(), &checkpoint.bytes);
        if let Some(range) = store.cut.and_then(|cut| starts.trim(Log::Partition(partition), cut.0))
        {
            let key = |index| log_key(partition, EntryIndex(index));
            write.delete_range_cf(log, key(range.start), key(range.end));
        }
    }

    fn add_metadata(&self, write: &mut RocksBatch, step: &MetadataWrite, starts: &mut LogStarts) {
        let metadata = self.family(METADATA);
        match step {
            MetadataWrite::Entry(index, bytes) => {
                write.put_cf(metadata, index.0.to_be_bytes(), bytes);
                starts.on_write(Log::Metadata, index.0);
            }
            MetadataWrite::Truncate(from) => {
                let end = (NUMBER_MAX + 1).to_be_bytes();
                write.delete_range_cf(metadata, from.0.to_be_bytes(), end);
            }
            MetadataWrite::Purge(below) => {
                if let Some(range) = starts.trim(Log::Metadata, below.0) {
                    let (from, to) = (range.start.to_be_bytes(), range.end.to_be_bytes());
                    write.delete_range_cf(metadata, from, to);
                }
            }
            MetadataWrite::Cell(cell, bytes) => write.put_cf(metadata, cell_key(*cell), bytes),
        }
    }
}

/// The first key after a partition's log.
fn log_end(partition: PartitionId) -> [u8; 16] {
    log_key(partition.next(), EntryIndex(0))
}
