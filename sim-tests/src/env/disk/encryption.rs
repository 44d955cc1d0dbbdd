//! The view that checkers have of an encrypted disk. The disk stores ciphertext, and decrypts it
//! for them with the keys in its durable keys file.
//!
//! Checks NothingStoredInClear and DataStaysDecryptable on every write.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use sprawl_core::broker::log::Record;
use sprawl_core::ids::PartitionId;
use sprawl_io::encryption::{
    DataKeys, DecryptError, KEYS_FILE, RootKeys, ValueKey, is_encrypted_entry, is_encrypted_value,
};
use sprawl_io::storage::{Batch, MetadataWrite};

use super::{DiskState, DurableState, SimDisk};
use crate::invariants::security::check_stored;

/// The keys with which the simulator reads a disk.
pub(super) struct DiskEncryption {
    /// Every root key of the run.
    roots: RootKeys,
    /// The keys in the durable keys file, if there is one.
    keys: Option<DataKeys>,
    /// Whether a keys file has ever lacked a key of the one before it.
    has_dropped_key: bool,
    /// Called when a write of the keys file begins.
    on_key_write: Box<dyn Fn() + Send + Sync>,
}

impl SimDisk {
    /// Demands that all later writes are encrypted, under data keys that one of `roots` wraps.
    pub(crate) fn require_encryption(
        &self,
        roots: RootKeys,
        on_key_write: impl Fn() + Send + Sync + 'static,
    ) {
        let mut state = self.lock();
        let on_key_write = Box::new(on_key_write);
        state.encryption =
            Some(DiskEncryption { roots, keys: None, has_dropped_key: false, on_key_write });
        state.load_data_keys();
    }

    /// Returns a value that changes when a file is written or the database is opened.
    pub(crate) fn fingerprint(&self) -> (BTreeMap<String, Vec<u8>>, u64) {
        let state = self.lock();
        (state.durable.files.clone(), state.generation)
    }

    /// Replaces the keys file. This takes time, and a crash meanwhile leaves either version.
    pub(super) async fn replace_keys_file(&self, content: &[u8]) {
        let latency = {
            let state = self.lock();
            state.encryption.iter().for_each(|encryption| (encryption.on_key_write)());
            (state.latency.sync_us_min, state.latency.sync_us_max)
        };
        self.delay((latency.0 * 2, latency.1 * 2)).await;
        {
            let mut state = self.lock();
            state.durable.files.insert(KEYS_FILE.to_owned(), content.to_vec());
            state.load_data_keys();
            state.check_keys_cover_data();
        }
        self.delay(latency).await;
    }
}

impl DiskState {
    pub(super) fn load_data_keys(&mut self) {
        let Some(encryption) = &mut self.encryption else { return };
        let file = self.durable.files.get(KEYS_FILE);
        let keys = file.and_then(|file| DataKeys::from_file(file, &encryption.roots).ok());
        if let Some(earlier) = &encryption.keys {
            encryption.has_dropped_key |= keys.as_ref().is_none_or(|keys| !keys.includes(earlier));
        }
        encryption.keys = keys;
    }

    fn data_keys(&self) -> Option<&DataKeys> {
        self.encryption.as_ref()?.keys.as_ref()
    }

    /// Decrypts a stored entry. Returns a plain or corrupt one unchanged.
    pub(super) fn plain_entry(&self, partition: PartitionId, stored: &Bytes) -> Bytes {
        let plain = self.data_keys().and_then(|keys| {
            keys.decrypt_entry(partition, &Record::open(partition, stored.clone()).ok()?).ok()
        });
        plain.map_or_else(|| stored.clone(), |record| record.bytes().clone())
    }

    /// Decrypts a stored value. Returns a plain or corrupt one unchanged.
    pub(super) fn plain_value(&self, place: ValueKey<'_>, stored: &Bytes) -> Bytes {
        let plain = self.data_keys().and_then(|keys| keys.decrypt_value(place, stored).ok());
        plain.unwrap_or_else(|| stored.clone())
    }

    pub(super) fn plain_step(&self, step: &MetadataWrite) -> MetadataWrite {
        let mut step = step.clone();
        if let Some((place, bytes)) = value_of(&mut step) {
            *bytes = self.plain_value(place, bytes);
        }
        step
    }

    /// Checks a file that is being written.
    pub(super) fn check_file(&self, name: &str, content: &[u8]) {
        if self.encryption.is_some() {
            check_stored(&format!("the file '{name}'"), content, true, &self.findings);
        }
    }

    /// Checks a batch that is being written, and returns its plaintext.
    pub(super) fn check_and_decrypt<'a>(&self, batch: &'a Batch) -> Cow<'a, Batch> {
        if self.encryption.is_none() {
            return Cow::Borrowed(batch);
        }
        let mut batch = batch.clone();
        for store in &mut batch.stores {
            let partition = store.partition;
            for record in &mut store.records {
                let is_encrypted = is_encrypted_entry(record);
                check_stored("an entry", record.bytes(), is_encrypted, &self.findings);
                self.decrypt_in_place(record, |keys, one| keys.decrypt_entry(partition, one));
            }
            if let Some(checkpoint) = &mut store.checkpoint {
                self.check_and_decrypt_value(
                    ValueKey::Checkpoint(partition),
                    &mut checkpoint.bytes,
                );
            }
        }
        for (place, bytes) in batch.metadata.iter_mut().filter_map(value_of) {
            self.check_and_decrypt_value(place, bytes);
        }
        Cow::Owned(batch)
    }

    fn check_and_decrypt_value(&self, place: ValueKey<'_>, bytes: &mut Bytes) {
        check_stored(&format!("{place:?}"), bytes, is_encrypted_value(bytes), &self.findings);
        self.decrypt_in_place(bytes, |keys, stored| keys.decrypt_value(place, stored));
    }

    fn decrypt_in_place<T>(
        &self,
        stored: &mut T,
        decrypt: impl FnOnce(&DataKeys, &T) -> Result<T, DecryptError>,
    ) {
        match self.data_keys().map(|keys| decrypt(keys, stored)) {
            Some(Ok(plain)) => *stored = plain,
            Some(Err(error)) => self.undecryptable(&format!("a write is unreadable: {error}")),
            None => self.undecryptable("a write precedes the keys file"),
        }
    }

    /// Checks that a new keys file still has the key of everything on the disk.
    fn check_keys_cover_data(&self) {
        let Some(keys) = self.data_keys() else {
            return self.undecryptable("no root key unwraps the new keys file");
        };
        // Each write was decrypted with the keys of its time, so only a dropped key can be missing.
        if self.encryption.as_ref().is_some_and(|encryption| !encryption.has_dropped_key) {
            return;
        }
        let DurableState { log, checkpoints, changes, cells, .. } = &self.durable;
        let entries = log.iter().filter_map(|(&(partition, _), stored)| {
            keys.decrypt_entry(partition, &Record::open(partition, stored.clone()).ok()?).err()
        });
        let values = (checkpoints.iter().map(|(id, stored)| (ValueKey::Checkpoint(*id), stored)))
            .chain(changes.iter().map(|(index, stored)| (ValueKey::Change(*index), stored)))
            .chain(cells.iter().map(|(cell, stored)| (ValueKey::Cell(*cell), stored)))
            .filter_map(|(place, stored)| keys.decrypt_value(place, stored).err());
        // Faults corrupt data, but do not change the key that it names.
        if let Some(error) = entries.chain(values).find(|error| *error != DecryptError::Corrupt) {
            self.undecryptable(&format!("after a rotation, {error}"));
        }
    }

    fn undecryptable(&self, detail: &str) {
        self.findings.violated("DataStaysDecryptable", detail.to_owned());
    }
}

/// Returns the value that a metadata write stores, if any.
fn value_of(step: &mut MetadataWrite) -> Option<(ValueKey<'static>, &mut Bytes)> {
    match step {
        MetadataWrite::Entry(index, bytes) => Some((ValueKey::Change(*index), bytes)),
        MetadataWrite::Cell(cell, bytes) => Some((ValueKey::Cell(*cell), bytes)),
        MetadataWrite::Truncate(_) | MetadataWrite::Purge(_) => None,
    }
}
