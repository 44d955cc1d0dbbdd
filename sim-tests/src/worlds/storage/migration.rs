//! The start of some runs: a directory of an earlier format is migrated, with interruptions.

use bytes::Bytes;
use sprawl_core::broker::log::WriteBatch;
use sprawl_io::storage::segments::{Changes, Key, SegmentStore, Table as _};
use sprawl_io::storage::{Batch, CommitError};

use super::model::{History, Model};
use super::reads::{EntrySet, find_unreadable};
use super::workload::trim_to_start;
use super::{StorageEvent, World};
use crate::invariants::wording;

impl World {
    /// Migrates a directory, checks the result, and repairs its corrupt entries as a replica would.
    pub(super) fn migrate(&self) -> Result<(), String> {
        self.count(StorageEvent::Migration);
        let model = self.state().workload.legacy_model();
        self.volume.commit(&legacy_values(&model)).map_err(|error| error.to_string())?;
        let corrupt = self.store_legacy_entries(&model);
        let store = self.migrate_with_faults()?;
        let unreadable = find_unreadable(&store, &model)?;
        if unreadable != corrupt {
            return Err(format!(
                "the corrupt entries were {}, but the unreadable ones are {}",
                describe_entries(&corrupt),
                describe_entries(&unreadable)
            ));
        }
        if !corrupt.is_empty() {
            self.count(StorageEvent::CorruptEntryMigrated);
            let repaired = store.write(&repair(&model, &corrupt)).and_then(|()| store.sync());
            repaired.map_err(|error| format!("the repair failed: {error}"))?;
        }
        self.state().history = History::new(model);
        Ok(())
    }

    /// Stores the model's entries in the earlier format. Returns those that it has corrupted.
    fn store_legacy_entries(&self, model: &Model) -> EntrySet {
        let mut corrupt = EntrySet::new();
        let has_corruption = self.percent(50);
        for (&partition, log) in &model.partitions {
            let mut block_end = 0;
            for (&index, record) in &log.entries {
                if has_corruption && self.percent(4) {
                    block_end = index + self.range(1, 5);
                }
                let mut bytes = record.bytes().to_vec();
                if has_corruption && self.percent(4) {
                    let position = self.range(0, bytes.len() as u64 - 1) as usize;
                    bytes[position] ^= 1;
                }
                let stored = (index >= block_end).then(|| Bytes::from(bytes));
                if stored.as_ref() != Some(record.bytes()) {
                    corrupt.insert((partition, index));
                }
                self.volume.put_legacy(partition, index, stored);
            }
        }
        corrupt
    }

    /// Restarts the migration until a process completes it without a fault.
    fn migrate_with_faults(&self) -> Result<SegmentStore, String> {
        loop {
            let store = self.open_with_faults()?;
            match self.range(0, 9) {
                0..=6 => self.arm(15),
                7 => self.fill_disk(),
                _ => {}
            }
            let result = store.migrate(&self.volume);
            self.heal();
            if self.volume.struck().is_none() && !matches!(result, Err(CommitError::NoSpace)) {
                return result.map(|()| store).map_err(|error| error.to_string());
            }
            drop(store);
            self.count(StorageEvent::MigrationInterrupted);
            self.crash();
        }
    }
}

/// The values that the earlier formats already kept under the keys of the table.
fn legacy_values(model: &Model) -> Changes {
    let mut values = Changes::new();
    for (&partition, log) in &model.partitions {
        values.insert(Key::Checkpoint(partition), log.checkpoint.clone());
        let epoch = log.accepted.map(|epoch| Bytes::copy_from_slice(&epoch.0.to_be_bytes()));
        values.insert(Key::Epoch(partition), epoch);
    }
    values.extend(model.changes.iter().map(|(at, bytes)| (Key::Change(*at), Some(bytes.clone()))));
    values.extend(model.cells.iter().map(|(cell, bytes)| (Key::Cell(*cell), Some(bytes.clone()))));
    values
}

/// Returns a batch that writes the corrupt entries again.
fn repair(model: &Model, corrupt: &EntrySet) -> Batch {
    let mut batch = Batch::default();
    for &(partition, index) in corrupt {
        let log = &model.partitions[&partition];
        // A corrupt first block also makes the indexes below the log's start unreadable.
        let records = vec![log.entries[&index].clone()];
        batch.stores.push(WriteBatch { records, ..trim_to_start(partition, log) });
    }
    batch
}

fn describe_entries(entries: &EntrySet) -> String {
    wording::list(entries.iter().map(|(id, index)| format!("entry {index} of partition {id}")))
}
