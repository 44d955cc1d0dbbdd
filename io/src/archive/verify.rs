//! Verifies segments before they are evicted from local disks: they must be intact, and in the
//! object store that every replica reads from.
//!
//! Each boot of a node writes a node marker to its object store. A node that was given another
//! bucket, or whose folder was not mounted at startup, has no marker in the cluster's store.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use futures_util::{StreamExt as _, stream};
use sprawl_core::broker::event::ArchiveDone;
use sprawl_core::broker::log::Segment;
use sprawl_core::cluster::remote::RemotePartition;
use sprawl_core::ids::{Boot, ClusterId, DiskId, EntryIndex};
use sprawl_core::zoo::is_planted;

use super::probe_cache::CachedProbe;
use super::segment::{Generation, SegmentBound};
use super::{ArchiveClient, ArchiveError, ArchiveReadError, Superseded, try_pack};
use crate::storage::Storage;

/// Number of segments verified concurrently. Each is read in chunks of a few megabytes.
const VERIFY_CONCURRENCY: usize = 2;

/// Cached results of node marker lookups.
#[derive(Debug, Default)]
pub(super) struct NodeMarkerCache(Mutex<BTreeMap<DiskId, CachedProbe<Boot>>>);

impl NodeMarkerCache {
    /// Returns whether the marker of a boot exists, or `None` if no fresh result is cached.
    fn get(&self, disk: DiskId, boot: Boot) -> Option<bool> {
        let cached = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cached.get(&disk)?.get(&boot)
    }

    fn insert(&self, disk: DiskId, boot: Boot, exists: bool) {
        let probe = CachedProbe::new(boot, exists);
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(disk, probe);
    }
}

/// The name prefix of a node's markers.
fn prefix(cluster: ClusterId, disk: DiskId) -> String {
    format!("{cluster}/nodes/{disk}/")
}

fn name(cluster: ClusterId, disk: DiskId, boot: Boot) -> String {
    format!("{}{:016x}", prefix(cluster, disk), boot.0)
}

impl ArchiveClient {
    /// Writes the node marker for a boot, and deletes those of earlier boots.
    pub(super) async fn write_node_marker(
        &self,
        cluster: ClusterId,
        disk: DiskId,
        boot: Boot,
    ) -> Result<(), ArchiveError> {
        let prefix = prefix(cluster, disk);
        let name = name(cluster, disk, boot);
        let content = disk.to_string().into();
        self.replace(cluster, &prefix, &name, content, Superseded::From(prefix.clone())).await?;
        self.node_markers.insert(disk, boot, true);
        Ok(())
    }

    /// Returns the first of the given nodes that has no marker in this store.
    pub(super) async fn find_unmarked_node(
        &self,
        cluster: ClusterId,
        replicas: &[(DiskId, Boot)],
    ) -> Result<Option<DiskId>, ArchiveError> {
        for &(disk, boot) in replicas {
            let exists = match self.node_markers.get(disk, boot) {
                Some(cached) => cached,
                None => {
                    let found = self.exists(&name(cluster, disk, boot)).await?;
                    self.node_markers.insert(disk, boot, found);
                    found
                }
            };
            if !exists {
                return Ok(Some(disk));
            }
        }
        Ok(None)
    }

    /// Verifies archived segments before local eviction, and checks that every replica has a node
    /// marker in this store. `begins` is the first index still on the local disk.
    ///
    /// Reports how far the segments are intact. If the first segment is missing or corrupt, uploads
    /// it again.
    pub(super) async fn verify<S: Storage>(
        &self,
        storage: &S,
        begins: EntryIndex,
        home: RemotePartition,
        generation: Generation,
        segments: Vec<Segment>,
        replicas: &[(DiskId, Boot)],
    ) -> Result<ArchiveDone, ArchiveError> {
        let below = |segment: &Segment| ArchiveDone::Seen(segment.last.next());
        if is_planted("released-unseen") {
            return segments.last().map(below).ok_or(ArchiveError::NothingToArchive);
        }
        self.check_store(home.cluster).await?;
        if let Some(disk) = self.find_unmarked_node(home.cluster, replicas).await? {
            return Ok(ArchiveDone::Unseen(disk));
        }
        let checks = stream::iter(segments).map(async |one| (one, self.check(home, one).await));
        let mut checks = Box::pin(checks.buffered(VERIFY_CONCURRENCY));
        let mut verified = None;
        while let Some((segment, found)) = checks.next().await {
            match found {
                Ok(_) => {}
                // Retention has meanwhile deleted the whole segment, locally and remotely.
                Err(ArchiveReadError::Damaged(_)) if segment.last < begins => {}
                // The next call starts with this segment and handles the error.
                Err(_) if verified.is_some() => break,
                Err(error @ (ArchiveReadError::Away(_) | ArchiveReadError::MissingKey(_))) => {
                    return Err(error.into());
                }
                Err(ArchiveReadError::Damaged(why)) => {
                    self.check_store(home.cluster).await?;
                    tracing::warn!(%why, "segment is missing or corrupt; uploading it again");
                    return self.reupload(storage, begins, home, generation, segment).await;
                }
            }
            verified = Some(segment);
        }
        verified.as_ref().map(below).ok_or(ArchiveError::NothingToArchive)
    }

    /// Uploads a replacement for `segment`, built from its entries that are still retained on disk.
    async fn reupload<S: Storage>(
        &self,
        storage: &S,
        begins: EntryIndex,
        home: RemotePartition,
        generation: Generation,
        segment: Segment,
    ) -> Result<ArchiveDone, ArchiveError> {
        let range = segment.first.max(begins)..segment.last.next();
        let mut packer = match try_pack(storage, home.partition, range, u64::MAX).await? {
            Ok(packer) => packer,
            Err(failure) => return Ok(ArchiveDone::Unread(failure)),
        };
        packer.start = Some(SegmentBound::first(&segment));
        packer.end = Some(SegmentBound::last(&segment));
        let mut uploaded = Vec::new();
        let result = self.upload_rewritten(home, generation, packer, &mut uploaded).await;
        self.clean_up_on_error(home, result, uploaded).await.map(ArchiveDone::Compacted)
    }
}
