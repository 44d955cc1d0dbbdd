//! Identifiers of two kinds of objects in the object store: the checkpoints that restored
//! partitions start from, and the markers that tie a store to a cluster.

use serde::{Deserialize, Serialize};

use crate::ids::{
    Boot, ChangeIndex, ClusterId, DiskId, EntryIndex, Epoch, NUMBER_MAX, PartitionId,
};

/// A partition in the object store, qualified by its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RemotePartition {
    /// The cluster.
    pub cluster: ClusterId,
    /// The partition.
    pub partition: PartitionId,
}

/// A partition checkpoint in the object store, from which a partition of any cluster can be
/// restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Origin {
    /// The partition that wrote the checkpoint.
    pub home: RemotePartition,
    /// The leader epoch in which the checkpoint was written.
    pub epoch: Epoch,
    /// The last entry that the checkpoint covers.
    pub index: EntryIndex,
}

/// The cluster id in the origin of a partition that is loaded from a backup. No cluster has it.
const FROM_BACKUP: ClusterId = ClusterId(0);

impl Origin {
    /// Returns the origin of a partition that a restore loads from a backup, and that is therefore
    /// in no archive. `version` is that of the backup's metadata.
    #[must_use]
    pub fn in_backup(partition: PartitionId, epoch: Epoch, version: ChangeIndex) -> Self {
        let home = RemotePartition { cluster: FROM_BACKUP, partition };
        Self { home, epoch, index: EntryIndex(version.0) }
    }

    /// Returns whether this origin is in a backup.
    #[must_use]
    pub fn is_in_backup(&self) -> bool {
        self.home.cluster == FROM_BACKUP
    }

    /// Returns the name prefix of all checkpoints of a cluster. The partition id follows it.
    #[must_use]
    pub fn folder(cluster: ClusterId) -> String {
        format!("{cluster}/state/")
    }

    /// Returns the name prefix of a partition's checkpoints.
    #[must_use]
    pub fn prefix(RemotePartition { cluster, partition }: RemotePartition) -> String {
        format!("{}{:016x}/", Self::folder(cluster), partition.0)
    }

    /// Returns the object name. Names are unique, and later checkpoints sort higher.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}{:016x}-{:016x}", Self::prefix(self.home), self.epoch.0, self.index.0)
    }

    /// Parses an object name; `None` if it does not name a checkpoint of this partition.
    #[must_use]
    pub fn named(home: RemotePartition, name: &str) -> Option<Self> {
        let (epoch, index) = name.strip_prefix(&Self::prefix(home))?.split_once('-')?;
        let number = |text| u64::from_str_radix(text, 16).ok().filter(|one| *one < NUMBER_MAX);
        Some(Self { home, epoch: Epoch(number(epoch)?), index: EntryIndex(number(index)?) })
    }
}

/// A marker object that a node writes to an object store to claim it as the cluster's archive. A
/// node uses only one store per boot, so two stores have the same marker only if one is a copy of
/// the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoreMark {
    /// The node that wrote the marker.
    pub disk: DiskId,
    /// The node's boot.
    pub boot: Boot,
    /// The node's metadata version when it wrote the marker.
    pub version: ChangeIndex,
}

impl StoreMark {
    /// Returns the object name.
    #[must_use]
    pub fn name(&self, cluster: ClusterId) -> String {
        let Self { disk, boot, version } = self;
        format!("{cluster}/store/{disk}-{:016x}-{:016x}", boot.0, version.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_names_round_trip_and_sort_by_age() {
        let home = RemotePartition { cluster: ClusterId(1), partition: PartitionId(2) };
        let state = |epoch, index| Origin { home, epoch: Epoch(epoch), index: EntryIndex(index) };
        let names = [state(1, 300), state(2, 5), state(2, 17)].map(|one| one.name());
        assert!(names.is_sorted());
        assert_eq!(Origin::named(home, &names[2]), Some(state(2, 17)));
        let other = RemotePartition { partition: PartitionId(3), ..home };
        assert_eq!(Origin::named(other, &names[2]), None);
        assert_eq!(
            Origin::named(home, &format!("{}ffffffffffffffff-1", Origin::prefix(home))),
            None
        );
    }
}
