//! The store marker: an object that identifies the cluster's object store.
//!
//! If the cluster has not chosen a store yet, a node writes a marker to the store that it is
//! configured with and proposes that store; the first proposal is committed. From then on nothing
//! is archived to a store that lacks the marker, such as another bucket or the mount point of an
//! unmounted disk.
//!
//! The marker's size also says whether the archive is encrypted. If so, a node without a root
//! key uploads nothing (rule E5).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::remote::StoreMark;
use sprawl_core::ids::{Boot, ClusterId, DiskId};
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::zoo::is_planted;

use super::probe_cache::CachedProbe;
use super::{ArchiveClient, ArchiveError};

/// The content of a marker object, and of one in an encrypted archive.
const CONTENT: Bytes = Bytes::from_static(b"a cluster archives here\n");
const ENCRYPTED_CONTENT: Bytes = Bytes::from_static(b"encrypted: a cluster archives here\n");

/// Cached result of the latest store marker lookup.
#[derive(Debug, Default)]
pub(super) struct StoreMarkerCache {
    probe: Mutex<Option<CachedProbe<StoreMark>>>,
    /// Whether the marker said that the archive is encrypted.
    is_encrypted: AtomicBool,
}

impl StoreMarkerCache {
    fn get(&self, marker: StoreMark) -> Option<bool> {
        let cached = *self.probe.lock().unwrap_or_else(PoisonError::into_inner);
        cached?.get(&marker)
    }

    fn insert(&self, marker: StoreMark, exists: bool) {
        let probe = CachedProbe::new(marker, exists);
        *self.probe.lock().unwrap_or_else(PoisonError::into_inner) = Some(probe);
    }
}

impl ArchiveClient {
    /// Checks that the configured object store has the cluster's store marker, using a cached
    /// result if there is one.
    pub(super) async fn check_store_cached(&self, cluster: ClusterId) -> Result<(), ArchiveError> {
        match self.view().store.and_then(|marker| self.store_marker.get(marker)) {
            Some(true) => match self.needs_encrypted_marker().await? {
                true => self.check_store(cluster).await,
                false => Ok(()),
            },
            Some(false) if !is_planted("any-store-taken") => Err(ArchiveError::WrongStore),
            Some(false) | None => self.check_store(cluster).await,
        }
    }

    /// Checks that the configured object store has the cluster's store marker, bypassing the cache.
    pub(super) async fn check_store(&self, cluster: ClusterId) -> Result<(), ArchiveError> {
        let committed = self.view().store;
        // Send a request even if no marker is committed yet.
        let name = committed
            .map_or_else(|| format!("{cluster}/store/none"), |marker| marker.name(cluster));
        // An unreachable store is the more useful error, so it is reported first.
        let size = self.size_of(&name).await?;
        let exists = size.is_some();
        if exists {
            let is_encrypted = size == Some(ENCRYPTED_CONTENT.len() as u64);
            self.store_marker.is_encrypted.store(is_encrypted, Ordering::Relaxed);
        }
        self.store_marker.insert(committed.ok_or(ArchiveError::StoreNotChosen)?, exists);
        if !exists {
            return if is_planted("any-store-taken") {
                Ok(())
            } else {
                Err(ArchiveError::WrongStore)
            };
        }
        if self.needs_encrypted_marker().await? {
            let uploaded = self.upload(&name, ENCRYPTED_CONTENT).await;
            uploaded.map_err(|error| ArchiveError::Upload { name, error })?;
            self.store_marker.is_encrypted.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Checks that this node has the root key of an encrypted archive. Returns whether the node
    /// encrypts, but the marker does not say so yet.
    async fn needs_encrypted_marker(&self) -> Result<bool, ArchiveError> {
        let is_marked = self.store_marker.is_encrypted.load(Ordering::Relaxed);
        match &self.encrypted {
            None if is_marked => Err(ArchiveError::NoRootKey),
            Some(store) if self.view().level >= OLDEST_LEVEL => {
                store.upload_key().await?;
                Ok(!is_marked)
            }
            Some(_) | None => Ok(false),
        }
    }

    /// Writes a store marker and returns the request that makes this the cluster's object store.
    /// Returns `None` if it already is.
    ///
    /// # Errors
    ///
    /// Fails if the marker cannot be written or the node has no cluster yet. The call can be
    /// retried.
    pub async fn adopt(
        &self,
        (disk, boot): (DiskId, Boot),
    ) -> Result<Option<ControlRequest>, String> {
        self.mark_store(disk, boot).await.map_err(|error| error.to_string())
    }

    /// Does the work of [`adopt`](Self::adopt), with a typed error.
    pub(super) async fn mark_store(
        &self,
        disk: DiskId,
        boot: Boot,
    ) -> Result<Option<ControlRequest>, ArchiveError> {
        let view = self.view();
        let cluster = view.cluster.ok_or(ArchiveError::NoCluster)?;
        if view.store.is_some() && self.check_store(cluster).await.is_ok() {
            return Ok(None);
        }
        // A new marker must not make an encrypted archive plain again.
        if self.encrypted.is_none() {
            self.needs_encrypted_marker().await?;
        }
        let store = StoreMark { disk, boot, version: view.version };
        let name = store.name(cluster);
        let content = if self.encrypted.is_some() { ENCRYPTED_CONTENT } else { CONTENT };
        let uploaded = self.upload(&name, content).await;
        uploaded.map_err(|error| ArchiveError::Upload { name, error })?;
        Ok(Some(ControlRequest::SetObjectStore { store, instead_of: view.store }))
    }
}
