//! A read-only view of a replica's tiered storage state, for external checkers.

use super::state::State;
use super::{LocalLogStart, Replica, Segment};
use crate::cluster::remote::RemotePartition;
use crate::ids::{EntryIndex, Epoch, Offset, PartitionId};

/// A partition's manifest as of one committed entry, without its segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The partition.
    pub partition: PartitionId,
    /// The last applied entry.
    pub applied: EntryIndex,
    /// The leader epoch of the last applied entry.
    pub epoch: Epoch,
    /// Incremented whenever the set of retained segments changes.
    pub version: u64,
    /// The first retained offset.
    pub start: Offset,
    /// The local log start, if older entries are only in the object store. It is the seam at which
    /// the two tiers meet.
    pub seam: Option<LocalLogStart>,
}

impl Replica {
    /// The manifest as of the last applied entry.
    #[must_use]
    pub fn manifest(&self) -> Manifest {
        let State { applied, epoch, start, ref archive, .. } = self.state;
        let version = archive.version();
        let local_start = archive.local_start();
        Manifest { partition: self.id(), applied, epoch, version, start, seam: local_start }
    }

    /// The manifest's segments, oldest first. An inherited segment comes with its location.
    pub fn segments(&self) -> impl Iterator<Item = (Segment, Option<RemotePartition>)> + Clone {
        let archive = &self.state.archive;
        archive.segments().map(|segment| (*segment, archive.home(segment)))
    }
}
