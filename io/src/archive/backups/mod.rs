//! The objects of named backups: their place, their encryption, and the copies of segments.
//!
//! Backups have their own folder and their own data keys, so that nothing in them depends on the
//! live archive.

mod location;
mod segments;

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::backoff::Backoff;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::ClusterId;
use tokio::time::{Instant, sleep};

use super::encrypted::{EncryptedStore, NO_ROOT_KEY, is_encrypted_object};
use super::objects::{LISTED_MAX, ObjectError, ObjectFuture, ObjectStore, upload_time};
use super::{ArchiveClient, ArchiveError, ArchiveReadError, REQUEST_TIMEOUT, with_timeout};
use crate::keyring::Keyring;
pub use location::LocationError;
pub use segments::{pack_entries, unpack_entries};

/// The time for which a request is repeated while the store fails.
const RETRY_TIME: Duration = Duration::from_secs(15);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// The largest object that is downloaded.
const OBJECT_BYTES_MAX: u64 = 4 << 30;

/// A bucket or folder with backups. Its requests are retried, and its errors name their objects.
#[derive(Clone, Debug)]
pub struct BackupStore {
    objects: Arc<dyn ObjectStore>,
    encrypted: Option<Arc<EncryptedStore>>,
    /// The node's archive, if this is the cluster's own object store.
    archive: Option<ArchiveClient>,
}

impl BackupStore {
    pub(crate) fn open(
        location: Option<&str>,
        archive: Option<&ArchiveClient>,
        keyring: Option<Keyring>,
        view: &Arc<RwLock<Arc<View>>>,
    ) -> Result<Self, LocationError> {
        let plain = location::open(location, archive)?;
        let encrypt = |keys| Arc::new(EncryptedStore::new(plain.clone(), keys, view.clone()));
        let encrypted = keyring.map(encrypt);
        let objects = encrypted.clone().map_or(plain, |store| store);
        let archive = if location.is_none() { archive.cloned() } else { None };
        Ok(Self { objects, encrypted, archive })
    }

    /// Wraps the keys of a cluster's backups under exactly this node's root keys.
    pub(crate) async fn rotate_keys(&self, cluster: Option<ClusterId>) -> Result<(), ArchiveError> {
        let Some((encrypted, cluster)) = self.encrypted.as_ref().zip(cluster) else {
            return Ok(());
        };
        let keys = self.list(&format!("{cluster}/keys/")).await?;
        if !keys.is_empty() {
            encrypted.rotate_key().await?;
        }
        Ok(())
    }

    /// Returns whether new objects are encrypted.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.encrypted.is_some()
    }

    /// Writes an object.
    ///
    /// # Errors
    ///
    /// Fails if the store stays unavailable.
    pub async fn put(&self, name: &str, content: Bytes) -> Result<(), ArchiveReadError> {
        let put = || self.objects.put(name, content.clone());
        request("write", name, upload_time(content.len()), put).await
    }

    /// Reads an object of about `size` bytes.
    ///
    /// # Errors
    ///
    /// Fails if the object is missing, its key is, or the store stays unavailable.
    pub async fn get(&self, name: &str, size: u64) -> Result<Bytes, ArchiveReadError> {
        download(&*self.objects, name, size).await
    }

    /// Returns the size of an object, or `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// Fails if the store stays unavailable.
    pub async fn size(&self, name: &str) -> Result<Option<u64>, ArchiveReadError> {
        match request("read", name, Duration::ZERO, || self.objects.get(name, 0..1)).await {
            Ok((_, size)) => Ok(Some(size)),
            Err(ArchiveReadError::Damaged(_)) => Ok(None),
            Err(error @ (ArchiveReadError::Away(_) | ArchiveReadError::MissingKey(_))) => {
                Err(error)
            }
        }
    }

    /// Returns the sizes of the objects below `prefix`, as far as listings tell them. The result
    /// may omit any object, so a failure only ends it early.
    ///
    /// It is empty if the store is encrypted: only a read shows that an object's key still exists.
    pub async fn listed_sizes(&self, prefix: &str) -> BTreeMap<String, u64> {
        let mut sizes = BTreeMap::new();
        let mut after = String::new();
        loop {
            let page = with_timeout(REQUEST_TIMEOUT, self.objects.list_sizes(prefix, &after)).await;
            let page = page.unwrap_or_default();
            match page.last() {
                Some((last, _)) if *last > after => after.clone_from(last),
                Some(_) | None => return sizes,
            }
            sizes.extend(page);
        }
    }

    /// Lists the names that start with `prefix`, which ends in a slash, in ascending order.
    ///
    /// # Errors
    ///
    /// Fails if the store stays unavailable.
    pub async fn list(&self, prefix: &str) -> Result<Vec<String>, ArchiveReadError> {
        let mut all: Vec<String> = Vec::new();
        loop {
            let after = all.last().cloned().unwrap_or_default();
            let list = || self.objects.list(prefix, &after);
            let page = request("list", prefix, Duration::ZERO, list).await?;
            let is_last = !LISTED_MAX.is_reached(page.len());
            if page.first().is_some_and(|first| *first <= after) {
                return Err(ArchiveReadError::Away(format!("the listing of {prefix} repeats")));
            }
            all.extend(page);
            if is_last {
                return Ok(all);
            }
        }
    }

    /// Deletes an object, if it exists.
    ///
    /// # Errors
    ///
    /// Fails if the store stays unavailable.
    pub async fn remove(&self, name: &str) -> Result<(), ArchiveReadError> {
        request("delete", name, Duration::ZERO, || self.objects.remove(name)).await
    }

    /// Checks that the default location is the cluster's object store, not an empty mount point.
    ///
    /// # Errors
    ///
    /// Fails if it is another store, or stays unavailable.
    pub async fn check_place(&self, cluster: ClusterId) -> Result<(), ArchiveReadError> {
        let Some(archive) = &self.archive else { return Ok(()) };
        let check = || -> ObjectFuture<'_, ()> {
            Box::pin(async move { archive.check_store(cluster).await.map_err(ObjectError::from) })
        };
        request("find", "the store's marker", Duration::ZERO, check).await
    }
}

/// Reads a whole object of about `size` bytes.
async fn download(
    objects: &dyn ObjectStore,
    name: &str,
    size: u64,
) -> Result<Bytes, ArchiveReadError> {
    let get = || -> ObjectFuture<'_, Bytes> {
        Box::pin(async move {
            let (content, size) = objects.get(name, 0..OBJECT_BYTES_MAX).await?;
            if is_encrypted_object(&content) {
                Err(ObjectError::MissingKey(NO_ROOT_KEY.to_owned()))
            } else if (content.len() as u64) < size.min(OBJECT_BYTES_MAX) {
                Err(ObjectError::Failed("incomplete response".to_owned()))
            } else {
                Ok(content)
            }
        })
    };
    request("read", name, upload_time(size as usize), get).await
}

/// Repeats a request until it succeeds, finds its object or key missing, or has failed for long.
async fn request<'a, T>(
    verb: &str,
    name: &str,
    transfer: Duration,
    send: impl Fn() -> ObjectFuture<'a, T>,
) -> Result<T, ArchiveReadError> {
    let deadline = Instant::now() + RETRY_TIME;
    let mut backoff = BACKOFF.min;
    loop {
        let error = match with_timeout(REQUEST_TIMEOUT + transfer, send()).await {
            Ok(result) => return Ok(result),
            Err(ObjectError::Absent) => {
                return Err(ArchiveReadError::Damaged(format!("the object {name} is missing")));
            }
            Err(error) => ArchiveReadError::of_request(verb, name, &error),
        };
        if matches!(error, ArchiveReadError::MissingKey(_)) || Instant::now() >= deadline {
            return Err(error);
        }
        sleep(backoff).await;
        backoff = BACKOFF.after(backoff);
    }
}
