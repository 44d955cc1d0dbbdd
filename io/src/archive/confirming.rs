//! What the disks are about to give up is looked at once more: whether it is in the object store,
//! and whether that is the one in which every replica would look for it.
//!
//! Each run of a node leaves a sign of itself where it archives. One that was given another bucket,
//! or whose folder was not mounted when it started, leaves none.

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

/// How many segments are read at a time, each by pieces of some megabytes.
const READ_AT_ONCE: usize = 2;

/// Whether the signs of nodes were there.
#[derive(Debug, Default)]
pub(super) struct Signs(Mutex<BTreeMap<DiskId, Look<Boot>>>);

impl Signs {
    /// Whether a run's sign is there; `None` where that is to be looked up.
    fn know(&self, (disk, boot): (DiskId, Boot)) -> Option<bool> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.get(&disk)?.says(&boot)
    }

    fn learn(&self, (disk, boot): (DiskId, Boot), is_there: bool) {
        let look = Look::new(boot, is_there);
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(disk, look);
    }
}

/// What the names of a node's signs begin with.
fn prefix(cluster: ClusterId, disk: DiskId) -> String {
    format!("{cluster}/nodes/{disk}/")
}

fn name(cluster: ClusterId, (disk, boot): (DiskId, Boot)) -> String {
    format!("{}{:016x}", prefix(cluster, disk), boot.0)
}

impl Archivist {
    /// Leaves the sign of a run, in the place of those before.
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

    /// Whoever of these has left no sign here.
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

    /// Reads segments that the disks still have, from the entry `begins` on, and looks for the
    /// signs of those who have them. What is seen counts; if the first one is gone or damaged, it
    /// is made anew.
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
                // All of it was removed meanwhile, here and there.
                Err(Unread::Damaged(_)) if segment.last < begins => {}
                // Next time it is the first one.
                Err(_) if seen.is_some() => break,
                Err(Unread::Away(why)) => return Err(why),
                Err(Unread::Damaged(why)) => {
                    self.still_belongs(home.cluster).await?;
                    tracing::warn!(%why, "it is put there anew");
                    return self.renew((storage, begins), (home, made), segment).await;
                }
            }
            seen = Some(segment);
        }
        seen.as_ref().map(below).ok_or_else(|| NOTHING.to_owned())
    }

    /// Makes what takes the place of a segment of what the disk has of it: all that is retained.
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
