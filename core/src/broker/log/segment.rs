//! A part of a log in the object store, as the manifest knows it, and what its object is called.

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterId, EntryIndex, Epoch, Offset, PartitionId};
use crate::time::WallTime;

/// Consecutive committed entries of a partition that stand together in one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Segment {
    /// The reign that put it there.
    pub epoch: Epoch,
    /// Its first entry.
    pub first: EntryIndex,
    /// Its last entry.
    pub last: EntryIndex,
    /// The offset of its first message, or of the next one where it has none.
    pub start: Offset,
    /// The offset of the message that follows.
    pub end: Offset,
    /// The time of its first entry.
    pub from: WallTime,
    /// The time of its last entry.
    pub to: WallTime,
    /// How many bytes its entries have.
    pub log_bytes: u64,
    /// How many bytes the object has.
    pub object_bytes: u64,
    /// How many messages it has: not one for each offset, where some gave way to newer ones of
    /// their keys.
    pub messages: u64,
    /// Which compaction of its reign made it of others; 0 where it is as the log was.
    pub compaction: u64,
}

impl Segment {
    /// Whether some of its messages gave way to newer ones.
    pub(crate) fn is_sparse(&self) -> bool {
        self.messages < self.end.0 - self.start.0
    }

    /// What the names of a cluster's segments begin with; behind it stands the partition.
    #[must_use]
    pub fn folder(cluster: ClusterId) -> String {
        format!("{cluster}/log/")
    }

    /// What the names of a partition's objects begin with.
    #[must_use]
    pub fn prefix(cluster: ClusterId, partition: PartitionId) -> String {
        format!("{}{:016x}/", Self::folder(cluster), partition.0)
    }

    /// What its object is called: no two reigns use one name, and none names other entries, nor
    /// the same without others of them.
    #[must_use]
    pub fn name(&self, cluster: ClusterId, partition: PartitionId) -> String {
        let Self { epoch, first, last, compaction, .. } = self;
        let prefix = Self::prefix(cluster, partition);
        let name = format!("{prefix}{:016x}-{:016x}-{:016x}", epoch.0, first.0, last.0);
        if *compaction == 0 { name } else { format!("{name}-{compaction:x}") }
    }

    /// The reign that an object of this name is of; `None` where it is none of a partition's.
    #[must_use]
    pub fn epoch_of(name: &str) -> Option<Epoch> {
        let (_, name) = name.rsplit_once('/')?;
        let (epoch, _) = name.split_once('-')?;
        u64::from_str_radix(epoch, 16).ok().map(Epoch)
    }
}
