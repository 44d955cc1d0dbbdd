//! What a cluster goes on with when nodes are lost for good: without what they alone had counted,
//! and with partitions that begin anew from the object store.

use std::sync::Arc;

use super::{Leaving, Member, Partition, View};
use crate::cluster::origin::Origin;
use crate::cluster::topic::Topic;
use crate::ids::{DiskId, PartitionId, TopicName};

/// How many partitions others may have made of which a node that goes on alone knows nothing.
const PARTITIONS_PASSED: u64 = 1 << 20;

impl View {
    /// Whether nobody ever leads a partition again: no member of the set holds what it
    /// acknowledged. A tail may yet get the rest, as long as there is another copy.
    #[must_use]
    pub fn is_lost(&self, partition: &Partition) -> bool {
        let copies = partition.replicas.iter().filter(|disk| self.nodes.contains_key(*disk));
        !partition.in_sync.iter().any(Member::holds_committed)
            && (copies.count() == 1 || !partition.in_sync.iter().any(Member::counts))
    }

    /// How many partitions would be lost with a node's disk.
    pub(in crate::cluster) fn alone_on(&self, disk: DiskId) -> usize {
        let mut without = self.clone();
        without.remove(disk);
        without.bereave(disk);
        let is_lost = |one: &&Arc<Partition>| {
            let left = without.partitions.get(&one.id);
            !self.is_lost(one) && left.is_some_and(|left| without.is_lost(left))
        };
        self.held_by(disk).filter(is_lost).count()
    }

    /// Whether a node may be retired: another one that runs may lead each partition that it holds,
    /// or it was given up. What was decided when there was another one may come late.
    #[must_use]
    pub fn can_spare(&self, disk: DiskId) -> bool {
        let may_lead = |one: &Member| one.disk != disk && one.is_electable() && self.is_live(one);
        let has_heir = |held: &Partition| held.in_sync.iter().any(may_lead);
        let node = self.nodes.get(&disk);
        node.is_some_and(|node| node.leaving == Some(Leaving::GivenUp))
            || self.held_by(disk).all(|held| has_heir(held) || self.is_lost(held))
    }

    /// One node goes on without a majority of the others. These may have made partitions and begun
    /// reigns of which it knows nothing: no partition and no reign from now on is called like one
    /// of them, on no disk and not in the object store. Those that are lost leave for ever.
    pub(super) fn succeed(&mut self, lost: &[DiskId]) {
        let beyond = PartitionId(self.last_partition.0 + PARTITIONS_PASSED);
        Arc::make_mut(&mut self.passed).push((self.last_partition.next(), beyond));
        self.last_partition = beyond;
        for id in self.partitions.keys().copied().collect::<Vec<_>>() {
            let mut next = Partition::clone(&self.partitions[&id]);
            next.epoch = next.epoch.next_line();
            self.put(next);
        }
        lost.iter().for_each(|disk| self.dismiss(*disk));
    }

    /// Lost partitions begin anew, under new names, with what the object store has of them; others
    /// stay as they are.
    pub(super) fn regain(&mut self, name: &TopicName, lost: &[(PartitionId, Option<Origin>)]) {
        let Some(mut topic) = self.topics.get(name).map(|topic| Topic::clone(topic)) else {
            return;
        };
        for (number, range) in (0..).zip(&mut topic.partitions) {
            let found = lost.iter().find(|(id, _)| *id == range.partition);
            let held = self.partitions.get(&range.partition).cloned();
            let Some(((id, origin), held)) = found.zip(held).filter(|(_, held)| self.is_lost(held))
            else {
                continue;
            };
            self.partitions.remove(id);
            self.let_go(&held);
            range.partition = self.make_partition(name, number, &held.config);
            Arc::make_mut(&mut self.heirs).push((*id, range.partition));
            if let Some(origin) = origin {
                self.begin_with(range.partition, *origin);
            }
        }
        self.topics.insert(name.clone(), Arc::new(topic));
    }

    /// The partition that began anew in the place of a lost one, as long as that is there.
    #[must_use]
    pub fn heir(&self, lost: PartitionId) -> Option<PartitionId> {
        let (_, heir) = self.heirs.iter().find(|(id, _)| *id == lost)?;
        if self.partitions.contains_key(heir) { Some(*heir) } else { self.heir(*heir) }
    }

    /// Whether a partition began anew in the place of a lost one.
    #[must_use]
    pub fn is_heir(&self, id: PartitionId) -> bool {
        self.heirs.iter().any(|(_, heir)| *heir == id)
    }

    /// Whether what a partition that is no more has in the object store stays there: another one
    /// begins with it, or nodes had it that are lost.
    #[must_use]
    pub fn spares(&self, id: PartitionId) -> bool {
        let others_may_have = |(first, last): &(_, _)| (first..=last).contains(&&id);
        self.passed.iter().any(others_may_have) || self.heir(id).is_some()
    }

    /// How many parts of its history the cluster went on without. What it says of itself in the
    /// object store counts before all that it said with fewer.
    #[must_use]
    pub fn successions(&self) -> u64 {
        self.passed.len() as u64
    }
}
