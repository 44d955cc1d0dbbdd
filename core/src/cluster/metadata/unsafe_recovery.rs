//! Recovery from the permanent loss of nodes: continuing without a quorum, and replacing lost
//! partitions from the object store.

use std::sync::Arc;

use super::{IsrMember, Leaving, Partition, View};
use crate::cluster::remote::Origin;
use crate::cluster::topic::Topic;
use crate::ids::{DiskId, PartitionId, TopicName};

/// The number of partition ids that an unsafe recovery skips, because the lost nodes may have
/// assigned them.
const PARTITION_IDS_SKIPPED: u64 = 1 << 20;

impl View {
    /// Returns whether a partition can never have a leader again, because no ISR member has all
    /// committed entries. It is not lost while a backfilling member has another replica to copy
    /// from.
    #[must_use]
    pub fn is_lost(&self, partition: &Partition) -> bool {
        let replicas = partition.replicas.iter().filter(|disk| self.nodes.contains_key(*disk));
        !partition.in_sync.iter().any(IsrMember::holds_committed)
            && (replicas.count() == 1 || !partition.in_sync.iter().any(IsrMember::counts))
    }

    /// Returns the number of partitions that would be lost if this node's disk were lost.
    pub(in crate::cluster) fn partitions_lost_with(&self, disk: DiskId) -> usize {
        let mut without = self.clone();
        without.nodes.move_to_retired(disk, self.version);
        without.remove_retired_replicas(disk);
        let is_lost = |one: &&Arc<Partition>| {
            let left = without.partitions.get(&one.id);
            !self.is_lost(one) && left.is_some_and(|left| without.is_lost(left))
        };
        self.partitions.held_by(disk).filter(is_lost).count()
    }

    /// Returns whether a node may be retired: each of its partitions has another live member that
    /// can lead, or the operator accepted data loss ([`Leaving::GivenUp`]). This is checked when
    /// the retirement is applied, because the ISR may have shrunk since it was proposed.
    #[must_use]
    pub fn can_spare(&self, disk: DiskId) -> bool {
        let may_lead =
            |one: &IsrMember| one.disk != disk && one.is_electable() && self.nodes.is_live(one);
        let has_successor = |partition: &Partition| partition.in_sync.iter().any(may_lead);
        let node = self.nodes.get(&disk);
        node.is_some_and(|node| node.leaving == Some(Leaving::GivenUp))
            || self
                .partitions
                .held_by(disk)
                .all(|partition| has_successor(partition) || self.is_lost(partition))
    }

    /// Continues without a quorum and retires the `lost` nodes. They may have assigned partition
    /// ids and leader epochs that this node does not know, so both jump ahead to avoid collisions
    /// on disks and in the object store.
    pub(super) fn force_recover(&mut self, lost: &[DiskId]) {
        let beyond = PartitionId(self.partitions.last_id.0 + PARTITION_IDS_SKIPPED);
        Arc::make_mut(&mut self.partitions.skipped_ids)
            .push((self.partitions.last_id.next(), beyond));
        self.partitions.last_id = beyond;
        for id in self.partitions.keys().copied().collect::<Vec<_>>() {
            let mut next = Partition::clone(&self.partitions[&id]);
            next.epoch = next.epoch.next_line();
            self.store_partition(next);
        }
        lost.iter().for_each(|disk| self.force_retire(*disk));
    }

    /// Replaces lost partitions with new ones, under new ids, restored from the object store.
    /// Partitions that are not lost are skipped.
    pub(super) fn replace_lost_partitions(
        &mut self,
        name: &TopicName,
        lost: &[(PartitionId, Option<Origin>)],
    ) {
        let Some(mut topic) = self.topics.get(name).map(|topic| Topic::clone(topic)) else {
            return;
        };
        for (number, range) in (0..).zip(&mut topic.partitions) {
            let found = lost.iter().find(|(id, _)| *id == range.partition);
            let partition = self.partitions.get(&range.partition).cloned();
            let Some(((id, origin), partition)) =
                found.zip(partition).filter(|(_, partition)| self.is_lost(partition))
            else {
                continue;
            };
            self.partitions.remove(*id);
            range.partition = self.create_partition(name, number, &partition.config);
            Arc::make_mut(&mut self.partitions.replacements).push((*id, range.partition));
            if let Some(origin) = origin {
                self.set_origin(range.partition, *origin);
            }
        }
        self.topics.insert(name.clone(), Arc::new(topic));
    }
}
