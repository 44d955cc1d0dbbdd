//! The partitions, their index by node, and the history of partition ids.

use std::ops::Deref;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::Partition;
use crate::ids::{DiskId, PartitionId};

/// The partitions of a cluster. It reads as the map of the existing partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partitions {
    all: OrdMap<PartitionId, Arc<Partition>>,
    /// The partitions that have a replica on each node.
    held: OrdMap<DiskId, OrdSet<PartitionId>>,
    /// The number of partitions that name each node as their leader.
    led: OrdMap<DiskId, u64>,
    /// The highest partition id assigned so far.
    pub(super) last_id: PartitionId,
    /// Inclusive ranges of partition ids that unsafe recoveries skipped, because the lost nodes may
    /// have assigned them.
    pub(super) skipped_ids: Arc<Vec<(PartitionId, PartitionId)>>,
    /// Pairs of a lost partition and the partition that replaced it.
    pub(super) replacements: Arc<Vec<(PartitionId, PartitionId)>>,
}

impl Deref for Partitions {
    type Target = OrdMap<PartitionId, Arc<Partition>>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl Partitions {
    /// Returns the highest partition id assigned so far.
    #[must_use]
    pub fn last_id(&self) -> PartitionId {
        self.last_id
    }

    /// Returns whether the partition with this id once existed and was deleted. Ids are never
    /// reused.
    #[must_use]
    pub fn has_deleted(&self, id: PartitionId) -> bool {
        self.has_known(id) && !self.contains_key(&id)
    }

    /// Returns whether this partition was lost, and another has replaced it.
    pub(crate) fn has_replaced(&self, id: PartitionId) -> bool {
        self.replacements.iter().any(|(lost, _)| *lost == id)
    }

    /// Returns whether this partition id was ever assigned.
    #[must_use]
    pub fn has_known(&self, id: PartitionId) -> bool {
        id <= self.last_id
    }

    /// Returns the number of partitions that have a replica on a node.
    #[must_use]
    pub fn count_held_by(&self, disk: DiskId) -> usize {
        self.held.get(&disk).map_or(0, |held| held.len())
    }

    /// Returns the partitions that have a replica on a node.
    pub fn held_by(&self, disk: DiskId) -> impl Iterator<Item = &Arc<Partition>> {
        let held = self.held.get(&disk).into_iter().flat_map(|held| held.iter());
        held.filter_map(|id| self.get(id))
    }

    /// Returns the existing partition that replaced a lost one, following repeated replacements.
    #[must_use]
    pub fn heir(&self, lost: PartitionId) -> Option<PartitionId> {
        let (_, replacement) = self.replacements.iter().find(|(id, _)| *id == lost)?;
        if self.contains_key(replacement) { Some(*replacement) } else { self.heir(*replacement) }
    }

    /// Returns whether a partition is the replacement of a lost one.
    #[must_use]
    pub fn is_heir(&self, id: PartitionId) -> bool {
        self.replacements.iter().any(|(_, replacement)| *replacement == id)
    }

    /// Returns whether a removed partition's objects must stay in the object store: a replacement
    /// starts from them, or the id was skipped and may belong to lost nodes.
    #[must_use]
    pub fn spares(&self, id: PartitionId) -> bool {
        let others_may_have = |(first, last): &(_, _)| (first..=last).contains(&&id);
        self.skipped_ids.iter().any(others_may_have) || self.heir(id).is_some()
    }

    /// Returns the number of unsafe recoveries in the cluster's history. In the object store,
    /// metadata with a higher count supersedes all metadata with a lower one.
    #[must_use]
    pub fn successions(&self) -> u64 {
        self.skipped_ids.len() as u64
    }

    /// Returns the number of partitions that name a node as their leader.
    pub(super) fn count_led_by(&self, disk: DiskId) -> u64 {
        self.led.get(&disk).copied().unwrap_or_default()
    }

    /// Adds or replaces a partition.
    pub(super) fn insert(&mut self, partition: Partition) {
        match self.all.get(&partition.id).cloned() {
            None => self.index_replicas(&partition),
            Some(old) if old.replicas == partition.replicas && old.leader == partition.leader => {}
            Some(old) => {
                self.unindex_replicas(&old);
                self.index_replicas(&partition);
            }
        }
        self.all.insert(partition.id, Arc::new(partition));
    }

    pub(super) fn remove(&mut self, id: PartitionId) {
        if let Some(partition) = self.all.remove(&id) {
            self.unindex_replicas(&partition);
        }
    }

    /// Returns a partition for a change that leaves its leader and its replicas alone.
    pub(crate) fn get_mut(&mut self, id: &PartitionId) -> Option<&mut Partition> {
        self.all.get_mut(id).map(Arc::make_mut)
    }

    /// Checks that the indexes by node are accurate.
    pub(super) fn check(&self) -> Result<(), String> {
        let mut expected = Self::default();
        for partition in self.all.values() {
            expected.index_replicas(partition);
        }
        if expected.held != self.held || expected.led != self.led {
            return Err(
                "(7) the index of replicas by node does not match the partitions".to_owned()
            );
        }
        Ok(())
    }

    /// Adds a partition to the index of replicas by node.
    fn index_replicas(&mut self, partition: &Partition) {
        *self.led.entry(partition.leader).or_default() += 1;
        for disk in &partition.replicas {
            self.held.entry(*disk).or_default().insert(partition.id);
        }
    }

    /// Removes a partition from the index of replicas by node.
    fn unindex_replicas(&mut self, partition: &Partition) {
        if let Some(count @ 2..) = self.led.remove(&partition.leader) {
            self.led.insert(partition.leader, count - 1);
        }
        for disk in &partition.replicas {
            if let Some(held) = self.held.get_mut(disk) {
                held.remove(&partition.id);
                if held.is_empty() {
                    self.held.remove(disk);
                }
            }
        }
    }
}
