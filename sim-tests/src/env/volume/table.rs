//! The database of the simulated volume: the table of the index, and the logs of an earlier format.

use std::io::{self, ErrorKind};
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use sprawl_core::ids::{EntryIndex, PartitionId};
use sprawl_io::legacy::LegacyLog;
use sprawl_io::storage::CommitError;
use sprawl_io::storage::segments::{Changes, Entries, Key, Table, TableError};

use super::{Operation, SimVolume};
use crate::env::threads::StorePoint;

/// The free space below which half of the commits fail.
const COMMIT_BYTES: u64 = 1_024;

impl SimVolume {
    /// Stores an entry of the earlier format. `None` stands for an entry in a corrupt block.
    pub(crate) fn put_legacy(&self, partition: PartitionId, index: u64, entry: Option<Bytes>) {
        self.lock().legacy.insert((partition, index), entry);
    }
}

impl Table for SimVolume {
    fn get(&self, key: Key) -> Result<Option<Bytes>, TableError> {
        let mut state = self.enter(StorePoint::Read);
        state
            .atomically(Operation::Read, |state| Ok(state.table.get(&key).cloned()))
            .map_err(failed)
    }

    fn range(&self, keys: RangeInclusive<Key>) -> Entries<'_> {
        let snapshot = self
            .enter(StorePoint::Read)
            .atomically(Operation::Read, |state| Ok(state.table.clone()));
        let table = match snapshot {
            Ok(table) => table,
            Err(error) => return Box::new(std::iter::once(Err(failed(error)))),
        };
        let mut start = Bound::Included(*keys.start());
        let end = Bound::Included(*keys.end());
        Box::new(std::iter::from_fn(move || {
            let (key, value) = table.range((start, end)).next()?;
            start = Bound::Excluded(*key);
            Some(Ok((*key, value.clone())))
        }))
    }

    fn commit(&self, changes: &Changes) -> Result<(), CommitError> {
        let result = self.enter(StorePoint::Commit).atomically(Operation::Commit, |state| {
            let is_full = state.free_bytes() < COMMIT_BYTES && state.rng.percent(50);
            // A commit that reports an error may still have taken effect.
            if !is_full || state.rng.percent(25) {
                let table = Arc::make_mut(&mut state.table);
                for (key, value) in changes {
                    match value {
                        Some(value) => table.insert(*key, value.clone()),
                        None => table.remove(key),
                    };
                }
            }
            if is_full { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
        });
        result.map_err(|error| match error.kind() {
            ErrorKind::StorageFull => CommitError::NoSpace,
            _ => CommitError::Failed(error.to_string()),
        })
    }
}

impl LegacyLog for SimVolume {
    fn scan(
        &self,
        partition: PartitionId,
        from: EntryIndex,
        bytes_max: usize,
    ) -> Result<Vec<(EntryIndex, Bytes)>, TableError> {
        let mut state = self.lock();
        state.atomically(Operation::Read, |_| Ok(())).map_err(failed)?;
        let mut found = Vec::new();
        let mut bytes = 0;
        for ((_, index), entry) in state.legacy.range((partition, from.0)..=(partition, u64::MAX)) {
            let Some(entry) = entry else {
                if found.is_empty() {
                    return Err(TableError::Corrupt("block checksum mismatch".to_owned()));
                }
                break;
            };
            bytes += entry.len();
            if bytes > bytes_max && !found.is_empty() {
                break;
            }
            found.push((EntryIndex(*index), entry.clone()));
        }
        Ok(found)
    }

    fn release(&self, partition: PartitionId, below: EntryIndex) {
        // After a crash, the caller's next operation fails as well.
        drop(self.lock().atomically(Operation::Write, |state| {
            state.legacy.retain(|key, _| *key >= (partition, below.0));
            Ok(())
        }));
    }
}

fn failed(error: io::Error) -> TableError {
    TableError::Failed(error.to_string())
}
