//! What a replica's committed entries say of the tiers, for whoever checks them from outside.

use super::state::State;
use super::{Replica, Seam, Segment};
use crate::cluster::origin::Home;
use crate::ids::{EntryIndex, Epoch, Offset, PartitionId};

/// A partition's manifest as of one committed entry, but for its segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The partition.
    pub partition: PartitionId,
    /// The entry.
    pub applied: EntryIndex,
    /// The epoch of that entry.
    pub epoch: Epoch,
    /// How often it has changed which segments are retained.
    pub version: u64,
    /// The first offset that is retained.
    pub start: Offset,
    /// Where the log begins on the disks, if something older is in the object store alone.
    pub seam: Option<Seam>,
}

impl Replica {
    /// Its manifest as of the last entry that it has applied.
    #[must_use]
    pub fn manifest(&self) -> Manifest {
        let State { applied, epoch, start, ref archive, .. } = self.state;
        let (version, seam) = (archive.version(), archive.seam());
        Manifest { partition: self.id(), applied, epoch, version, start, seam }
    }

    /// The segments of that manifest from the oldest on, and whose each is that was inherited.
    pub fn segments(&self) -> impl Iterator<Item = (Segment, Option<Home>)> + Clone {
        let archive = &self.state.archive;
        archive.segments().map(|segment| (*segment, archive.home(segment)))
    }
}
