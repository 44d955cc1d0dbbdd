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
use sprawl_core::cluster::origin::Home;
use sprawl_core::ids::{Boot, ClusterId, DiskId, EntryIndex, Epoch};
use sprawl_core::zoo::{Bug, planted};

use super::looks::Look;
use super::segment::Point;
use super::{Archivist, NOTHING, Older, Unread, packed};
use crate::storage::Storage;

/// Number of segments verified concurrently. Each is read in chunks of a few megabytes.
const READ_AT_ONCE: usize = 2;

/// Cached results of node marker lookups.
#[derive(Debug, Default)]
pub(super) struct Signs(Mutex<BTreeMap<DiskId, Look<Boot>>>);

impl Signs {
    /// Returns whether the marker of a boot exists, or `None` if no fresh result is cached.
    fn know(&self, (disk, boot): (DiskId, Boot)) -> Option<bool> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.get(&disk)?.says(&boot)
    }

    fn learn(&self, (disk, boot): (DiskId, Boot), is_there: bool) {
        let look = Look::new(boot, is_there);
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(disk, look);
    }
}

/// The name prefix of a node's markers.
fn prefix(cluster: ClusterId, disk: DiskId) -> String {
    format!("{cluster}/nodes/{disk}/")
}

fn name(cluster: ClusterId, (disk, boot): (DiskId, Boot)) -> String {
    format!("{}{:016x}", prefix(cluster, disk), boot.0)
}

impl Archivist {
    /// Writes the node marker for a boot, and deletes those of earlier boots.
    pub(super) async fn sign(
        &self,
        cluster: ClusterId,
        (disk, boot): (DiskId, Boot),
    ) -> Result<(), String> {
        let (prefix, name) = (prefix(cluster, disk), name(cluster, (disk, boot)));
        let content = disk.to_string().into();
        self.keep(cluster, (&prefix, &name), content, Older::From(prefix.clone())).await?;
        self.signs.learn((disk, boot), true);
        Ok(())
    }

    /// Returns the first of the given nodes that has no marker in this store.
    pub(super) async fn unseen(
        &self,
        cluster: ClusterId,
        runs: &[(DiskId, Boot)],
    ) -> Result<Option<DiskId>, String> {
        for &run in runs {
            let is_there = match self.signs.know(run) {
                Some(known) => known,
                None => {
                    let found = self.has(&name(cluster, run)).await?;
                    self.signs.learn(run, found);
                    found
                }
            };
            if !is_there {
                return Ok(Some(run.0));
            }
        }
        Ok(None)
    }

    /// Verifies segments whose entries are still on disk from index `begins` on, and checks the
    /// node markers of their replicas.
    ///
    /// Reports the verified prefix. If the first segment is missing or corrupt, uploads it again.
    pub(super) async fn confirm<S: Storage>(
        &self,
        (storage, begins): (&S, EntryIndex),
        (home, made): (Home, (Epoch, u64)),
        segments: Vec<Segment>,
        runs: &[(DiskId, Boot)],
    ) -> Result<ArchiveDone, String> {
        let below = |segment: &Segment| ArchiveDone::Seen(segment.last.next());
        if planted(Bug::ReleasedUnseen) {
            return segments.last().map(below).ok_or_else(|| NOTHING.to_owned());
        }
        self.still_belongs(home.cluster).await?;
        if let Some(disk) = self.unseen(home.cluster, runs).await? {
            return Ok(ArchiveDone::Unseen(disk));
        }
        let looks = stream::iter(segments).map(async |one| (one, self.check(home, one).await));
        let mut looks = Box::pin(looks.buffered(READ_AT_ONCE));
        let mut seen = None;
        while let Some((segment, found)) = looks.next().await {
            match found {
                Ok(_) => {}
                // Retention has meanwhile deleted the whole segment, locally and remotely.
                Err(Unread::Damaged(_)) if segment.last < begins => {}
                // The next call starts with this segment and handles the error.
                Err(_) if seen.is_some() => break,
                Err(Unread::Away(why)) => return Err(why),
                Err(Unread::Damaged(why)) => {
                    self.still_belongs(home.cluster).await?;
                    tracing::warn!(%why, "segment is missing or corrupt; uploading it again");
                    return self.renew((storage, begins), (home, made), segment).await;
                }
            }
            seen = Some(segment);
        }
        seen.as_ref().map(below).ok_or_else(|| NOTHING.to_owned())
    }

    /// Uploads a replacement for `segment`, built from its entries that are still retained on disk.
    async fn renew<S: Storage>(
        &self,
        (storage, begins): (&S, EntryIndex),
        (home, made): (Home, (Epoch, u64)),
        segment: Segment,
    ) -> Result<ArchiveDone, String> {
        let range = (segment.first.max(begins), segment.last.next());
        let mut packer = match packed(storage, home.partition, range, u64::MAX).await? {
            Ok(packer) => packer,
            Err(unread) => return Ok(ArchiveDone::Unread(unread)),
        };
        packer.begins = Some(Point::first(&segment));
        packer.ends = Some(Point::last(&segment));
        let mut put = Vec::new();
        let done = self.put_anew((home, made), packer, &mut put).await;
        self.or_none(home, done, put).await.map(ArchiveDone::Compacted)
    }
}
