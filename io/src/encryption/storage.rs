//! A [`Storage`] that encrypts what it writes to another one, and decrypts what it reads.
//!
//! A value that is not authentic is reported like any corrupt value. A missing key is a failure of
//! the disk, which stops the node and repairs nothing (rule E2).

use bytes::Bytes;
use sprawl_core::broker::log::{Checkpoint, RECORD_BYTES_MAX, Record, WriteBatch};
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::{ChangeIndex, EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::time::WallTime;
use sprawl_core::zoo::is_planted;

use super::values::{
    DecryptError, ENTRY_OVERHEAD_BYTES, ValueKey, has_entry_mark, is_encrypted_entry,
};
use crate::keyring::{DataKeys, Keyring};
use crate::storage::{
    Batch, Cell, CommitError, MetadataWrite, Progress, ReadError, ReadRange, Reclaim, Storage,
    StorageStats, Usage,
};

/// The storage of an [`EncryptedDisk`](super::EncryptedDisk).
#[derive(Clone, Debug)]
pub struct EncryptedStorage<S> {
    storage: S,
    keyring: Option<Keyring>,
}

impl<S> EncryptedStorage<S> {
    pub(super) fn new(storage: S, keyring: Option<Keyring>) -> Self {
        Self { storage, keyring }
    }

    /// Decrypts a value. A corrupt one is returned as it is, and fails its reader's checksum.
    fn decrypt(&self, place: ValueKey<'_>, bytes: Bytes) -> Result<Bytes, ReadError> {
        match self.keyring.as_ref().map(|keyring| keyring.decrypt_value(place, &bytes)) {
            Some(Ok(plain)) => Ok(plain),
            None | Some(Err(DecryptError::Corrupt)) => Ok(bytes),
            Some(Err(error @ DecryptError::UnknownKey(_))) => {
                Err(ReadError::Failed(error.to_string()))
            }
        }
    }
}

impl<S: Storage> Storage for EncryptedStorage<S> {
    fn is_blocking(&self) -> bool {
        self.storage.is_blocking()
    }

    /// Encrypts the messages. The writer still reads control records and checkpoints, to learn
    /// which format of the data directory they need.
    fn prepare(&self, store: &mut WriteBatch) {
        let Some(keyring) = &self.keyring else { return };
        for record in store.records.iter_mut().filter(|record| record.header().is_message) {
            *record = keyring.encrypt_entry(store.partition, record);
        }
    }

    async fn write(&self, batch: &Batch) -> Result<(), CommitError> {
        let encrypted = self.keyring.as_ref().map(|keyring| encrypt(keyring, batch)).transpose()?;
        self.storage.write(encrypted.as_ref().unwrap_or(batch)).await
    }

    fn sync(&self) -> impl Future<Output = Result<(), CommitError>> + Send {
        self.storage.sync()
    }

    fn reclaim(&self, what: Reclaim, progress: Progress) -> impl Future<Output = ()> + Send {
        self.storage.reclaim(what, progress)
    }

    fn holds_deleted(&self) -> bool {
        self.storage.holds_deleted()
    }

    fn stats(&self) -> Option<StorageStats> {
        self.storage.stats()
    }

    fn has_reserve(&self, usage: Usage) -> bool {
        self.storage.has_reserve(usage)
    }

    async fn verify_index(&self) {
        self.storage.verify_index().await;
    }

    async fn cut_off_entries(&self) -> Vec<(PartitionId, std::ops::Range<EntryIndex>)> {
        self.storage.cut_off_entries().await
    }

    async fn read(&self, range: ReadRange) -> Result<Vec<Record>, ReadError> {
        let Some(keyring) = &self.keyring else { return self.storage.read(range).await };
        // Encrypted entries are larger. Read enough of them to reach the limit in plain bytes.
        let bytes_max = range.bytes_max.saturating_add(stored_excess(range));
        let stored = self.storage.read(ReadRange { bytes_max, ..range }).await?;
        let keys = keyring.data_keys();
        let mut records = Vec::new();
        let mut bytes = 0;
        for record in &stored {
            match decrypt_entry(&keys, range.partition, record) {
                Ok(record) => {
                    bytes += record.len();
                    if bytes > range.bytes_max && !records.is_empty() {
                        break;
                    }
                    records.push(record);
                }
                Err(ReadError::Unreadable(..)) if !records.is_empty() => break,
                Err(error) => return Err(error),
            }
        }
        Ok(records)
    }

    fn seek(
        &self,
        partition: PartitionId,
        at: WallTime,
        first: EntryIndex,
        below: EntryIndex,
    ) -> impl Future<Output = Result<Option<Offset>, ReadError>> + Send {
        self.storage.seek(partition, at, first, below)
    }

    fn partitions(&self) -> impl Future<Output = Result<Vec<PartitionId>, ReadError>> + Send {
        self.storage.partitions()
    }

    async fn checkpoint(&self, partition: PartitionId) -> Result<Option<Bytes>, ReadError> {
        let stored = self.storage.checkpoint(partition).await?;
        stored.map(|bytes| self.decrypt(ValueKey::Checkpoint(partition), bytes)).transpose()
    }

    fn accepted(
        &self,
        partition: PartitionId,
    ) -> impl Future<Output = Result<Option<Epoch>, ReadError>> + Send {
        self.storage.accepted(partition)
    }

    async fn scan(
        &self,
        partition: PartitionId,
        from: EntryIndex,
        bytes_max: usize,
    ) -> Result<Vec<(EntryIndex, Bytes)>, ReadError> {
        let mut entries = self.storage.scan(partition, from, bytes_max).await?;
        let Some(keys) = self.keyring.as_ref().map(Keyring::data_keys) else { return Ok(entries) };
        for (_, bytes) in entries.iter_mut().filter(|(_, bytes)| has_entry_mark(bytes)) {
            // The caller finds the same checksum mismatch.
            let Ok(record) = Record::open(partition, bytes.clone()) else { continue };
            *bytes = match decrypt_entry(&keys, partition, &record) {
                Ok(plain) => plain.bytes().clone(),
                // The ciphertext has a valid checksum, and must not pass for an entry.
                Err(ReadError::Unreadable(..)) => Bytes::new(),
                Err(error) => return Err(error),
            };
        }
        Ok(entries)
    }

    async fn changes(
        &self,
        from: ChangeIndex,
        bytes_max: usize,
    ) -> Result<Vec<(ChangeIndex, Bytes)>, ReadError> {
        let stored = self.storage.changes(from, bytes_max).await?.into_iter();
        stored.map(|(at, bytes)| Ok((at, self.decrypt(ValueKey::Change(at), bytes)?))).collect()
    }

    async fn cell(&self, cell: Cell) -> Result<Option<Bytes>, ReadError> {
        let stored = self.storage.cell(cell).await?;
        stored.map(|bytes| self.decrypt(ValueKey::Cell(cell), bytes)).transpose()
    }

    fn usage(&self) -> impl Future<Output = Result<Usage, ReadError>> + Send {
        self.storage.usage()
    }

    fn close(&self) -> impl Future<Output = ()> + Send {
        self.storage.close()
    }
}

/// The most bytes by which the messages of a read can be larger when they are encrypted.
fn stored_excess(range: ReadRange) -> usize {
    // The overhead of an entry is less than its header, so it at most doubles the size.
    range.count_max.saturating_mul(ENTRY_OVERHEAD_BYTES).min(range.bytes_max)
}

fn decrypt_entry(
    keys: &DataKeys,
    partition: PartitionId,
    record: &Record,
) -> Result<Record, ReadError> {
    keys.decrypt_entry(partition, record).map_err(|error| {
        let index = record.header().index;
        let reason = error.to_string();
        match error {
            DecryptError::UnknownKey(_) => ReadError::Failed(reason),
            DecryptError::Corrupt => ReadFailure { partition, index, reason }.into(),
        }
    })
}

fn encrypt(keyring: &Keyring, batch: &Batch) -> Result<Batch, CommitError> {
    let metadata = batch.metadata.iter().map(|write| match write {
        MetadataWrite::Entry(index, bytes) => {
            MetadataWrite::Entry(*index, keyring.encrypt_value(ValueKey::Change(*index), bytes))
        }
        MetadataWrite::Cell(cell, bytes) => {
            MetadataWrite::Cell(*cell, keyring.encrypt_value(ValueKey::Cell(*cell), bytes))
        }
        MetadataWrite::Truncate(_) | MetadataWrite::Purge(_) => write.clone(),
    });
    let stores: Vec<_> = batch.stores.iter().map(|store| encrypt_store(keyring, store)).collect();
    // Requests are limited far below this size. Such an entry could not be read back.
    if stores.iter().flat_map(|store| &store.records).any(|one| one.len() > RECORD_BYTES_MAX) {
        return Err(CommitError::Failed("an entry is too large to be encrypted".to_owned()));
    }
    Ok(Batch { stores, erased: batch.erased.clone(), metadata: metadata.collect() })
}

fn encrypt_store(keyring: &Keyring, store: &WriteBatch) -> WriteBatch {
    let partition = store.partition;
    let records = store.records.iter().map(|record| match is_encrypted_entry(record) {
        true => record.clone(),
        false => keyring.encrypt_entry(partition, record),
    });
    let checkpoint = store.checkpoint.as_ref().map(|checkpoint| {
        if is_planted("checkpoint-stored-in-clear") {
            return checkpoint.clone();
        }
        let bytes = keyring.encrypt_value(ValueKey::Checkpoint(partition), &checkpoint.bytes);
        Checkpoint { bytes, ..*checkpoint }
    });
    WriteBatch { records: records.collect(), checkpoint, ..*store }
}
