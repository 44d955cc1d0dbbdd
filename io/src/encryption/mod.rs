//! Encryption at rest (ADR 0018).
//!
//! [`EncryptedDisk`] wraps any [`Disk`], and encrypts each entry, checkpoint and metadata value on
//! its way to the storage. A node that starts from such a disk also encrypts its archive.
//!
//! Encryption wraps the storage traits because RocksDB's C API offers none, and so that the
//! simulator runs the same code.

mod storage;
mod values;

use std::io;
use std::sync::Arc;

use sprawl_core::tasks::PageStore;

pub use crate::archive::encrypted::{ArchiveKeysStatus, EncryptedStore, is_encrypted_object};
use crate::clock::Clock;
use crate::data_dir::is_encrypted;
#[cfg(not(madsim))]
pub use crate::keyring::generate_root_key;
pub use crate::keyring::{
    DATA_KEYS_MAX, DataKeys, EncryptionError, KEYS_FILE, KeyId, KeySource, Keyring, KeyringStatus,
    ROOT_KEYS_MAX, RootKeys,
};
use crate::keyring::{KeyringIo, SaveFuture};
use crate::storage::{Disk, Files as _, OpenError};
pub use storage::EncryptedStorage;
pub use values::{DecryptError, ValueKey, is_encrypted_entry, is_encrypted_value};

/// A disk whose database is encrypted, or a plain disk behind the same type.
#[derive(Debug)]
pub struct EncryptedDisk<D> {
    disk: Arc<D>,
    keyring: Option<Keyring>,
}

impl<D: Disk> EncryptedDisk<D> {
    /// Wraps a disk without encrypting it.
    #[must_use]
    pub fn plain(disk: D) -> Self {
        Self { disk: Arc::new(disk), keyring: None }
    }

    /// Unwraps the directory's data keys, or creates the first one. Data that was stored in clear
    /// stays readable.
    ///
    /// `entropy` seeds keys and nonces. It must be secret, new at every call, and used for nothing
    /// else.
    ///
    /// # Errors
    ///
    /// Fails if the root key is wrong, or the keys file is missing or corrupt. The directory is
    /// then unchanged (rule E2).
    pub async fn unlock(
        disk: D,
        roots: RootKeys,
        entropy: [u8; 32],
        clock: impl Clock,
    ) -> Result<Self, EncryptionError> {
        let failed = |error: io::Error| EncryptionError::Io(error.to_string());
        let file = disk.files().read(KEYS_FILE).await.map_err(failed)?;
        if file.is_none() && is_encrypted(disk.files()).await.map_err(failed)? {
            return Err(EncryptionError::KeysMissing);
        }
        let disk = Arc::new(disk);
        // The keyring outlives the node, and must not keep the directory locked.
        let weak = Arc::downgrade(&disk);
        let save = move |content: Vec<u8>| -> SaveFuture {
            let disk = weak.upgrade();
            Box::pin(async move {
                let disk = disk.ok_or_else(|| io::Error::other("the node has stopped"))?;
                disk.files().replace(KEYS_FILE, &content).await
            })
        };
        let io = KeyringIo { save: Box::new(save), now: Box::new(move || clock.now().wall) };
        let keyring = Keyring::open(file.as_deref(), roots, entropy, io).await?;
        Ok(Self { disk, keyring: Some(keyring) })
    }

    /// Calls [`unlock`](Self::unlock) with the root keys from `source`, and follows their changes.
    /// Without a source, calls [`plain`](Self::plain).
    ///
    /// # Errors
    ///
    /// As [`unlock`](Self::unlock) and [`KeySource::load`].
    #[cfg(not(madsim))]
    pub async fn with_source(disk: D, source: Option<KeySource>) -> Result<Self, EncryptionError> {
        let Some(source) = source else { return Ok(Self::plain(disk)) };
        let roots = source.load().await?;
        let clock = crate::clock::SystemClock::start();
        let unlocked = Self::unlock(disk, roots, KeySource::entropy()?, clock).await?;
        if let Some(keyring) = &unlocked.keyring {
            keyring.follow(source);
        }
        Ok(unlocked)
    }
}

impl<D: Disk> Disk for EncryptedDisk<D> {
    type Storage = EncryptedStorage<D::Storage>;
    type Files = D::Files;

    const FORMAT_MIN: u32 = D::FORMAT_MIN;

    fn files(&self) -> &D::Files {
        self.disk.files()
    }

    async fn open(&self) -> Result<Self::Storage, OpenError> {
        Ok(EncryptedStorage::new(self.disk.open().await?, self.keyring.clone()))
    }

    async fn open_stripes(
        &self,
        recorded: usize,
        wanted: usize,
    ) -> Result<Vec<Self::Storage>, OpenError> {
        let stores = self.disk.open_stripes(recorded, wanted).await?;
        let encrypted = |store| EncryptedStorage::new(store, self.keyring.clone());
        Ok(stores.into_iter().map(encrypted).collect())
    }

    fn keyring(&self) -> Option<&Keyring> {
        self.keyring.as_ref().or_else(|| self.disk.keyring())
    }

    fn page_store(&self) -> Result<Option<Arc<dyn PageStore>>, OpenError> {
        // The page store needs no wrapper, because it encrypts its pages with a key of its own.
        self.disk.page_store()
    }
}
