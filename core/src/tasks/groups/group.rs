//! One group's members and assignment, and the writes that store them (rules N1, N3).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::assignor::assign;
use super::rows::{GroupRow, MemberRow};
use crate::ids::{ChangeIndex, Generation, MemberId, PartitionId, SubscriptionId};
use crate::tasks::runtime::TaskContext;

/// The maximum number of members of a group, unless they are Kafka clients.
pub const MEMBERS_MAX: u32 = 2_048;
/// The maximum number of partitions that a group assigns. Those with the highest ids are left out.
pub const GROUP_PARTITIONS_MAX: usize = 65_536;

/// With the limits above, a step can rewrite a group twice. The table grows only while not full.
const FITS: &str = "a group's rows fit the limits of a step and of the table";

/// A group that has had a member.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) id: SubscriptionId,
    pub(super) created: ChangeIndex,
    pub(super) generation: Generation,
    pub(super) members: BTreeMap<MemberId, MemberRow>,
    /// The owner of each partition in the latest generation.
    pub(super) owners: BTreeMap<PartitionId, MemberId>,
    /// The members that were added or removed since the latest generation.
    changed: BTreeSet<MemberId>,
}

/// A partition whose owner changed, and its previous owner.
pub(super) type Move = (PartitionId, Option<MemberId>);

impl Group {
    pub(super) fn new(id: SubscriptionId, created: ChangeIndex, generation: Generation) -> Self {
        let (members, owners, changed) = Default::default();
        Self { id, created, generation, members, owners, changed }
    }

    /// Adds a member from the table.
    pub(super) fn load_member(&mut self, id: MemberId, row: MemberRow) {
        self.owners.extend(row.partitions.iter().map(|&partition| (partition, id)));
        self.members.insert(id, row);
    }

    /// The members, in the order in which they joined.
    pub(super) fn by_seniority(&self) -> Vec<(MemberId, &MemberRow)> {
        let mut members: Vec<_> = self.members.iter().map(|(&id, row)| (id, row)).collect();
        members.sort_by_key(|(_, row)| row.joined);
        members
    }

    /// The static member with this instance id.
    pub(super) fn find_instance(&self, instance: &SubscriptionId) -> Option<MemberId> {
        let found = self.members.iter().find(|(_, row)| row.instance.as_ref() == Some(instance));
        found.map(|(&id, _)| id)
    }

    /// Adds a member. It takes the seniority and the partitions of the one that it replaces.
    pub(super) fn add(
        &mut self,
        id: MemberId,
        instance: Option<SubscriptionId>,
        session_timeout: Duration,
        replaces: Option<MemberId>,
    ) {
        let (joined, partitions) = match replaces.and_then(|old| self.remove(old)) {
            Some(old) => (old.joined, old.partitions),
            None => (self.generation.next(), Vec::new()),
        };
        self.members.insert(id, MemberRow { joined, instance, session_timeout, partitions });
        self.changed.insert(id);
    }

    pub(super) fn remove(&mut self, id: MemberId) -> Option<MemberRow> {
        let row = self.members.remove(&id)?;
        self.changed.insert(id);
        Some(row)
    }

    /// Assigns `partitions` to the members, and writes a new generation if anything has changed.
    /// Returns those of `partitions` that have another owner than before.
    pub(super) fn rebalance(
        &mut self,
        partitions: &BTreeSet<PartitionId>,
        ctx: &mut TaskContext<'_>,
    ) -> Vec<Move> {
        let members = self.by_seniority().into_iter();
        let (ids, current): (Vec<MemberId>, Vec<&[PartitionId]>) =
            members.map(|(id, row)| (id, row.partitions.as_slice())).unzip();
        let assignment = assign(partitions, &current);
        let before = std::mem::take(&mut self.owners);
        for (id, assigned) in ids.into_iter().zip(assignment) {
            self.owners.extend(assigned.iter().map(|&partition| (partition, id)));
            if let Some(row) = self.members.get_mut(&id).filter(|row| row.partitions != assigned) {
                row.partitions = assigned;
                self.changed.insert(id);
            }
        }
        if !self.changed.is_empty() {
            self.start_generation(self.generation.next(), ctx);
        }
        let moved = partitions.iter().filter(|id| before.get(id) != self.owners.get(id));
        moved.map(|id| (*id, before.get(id).copied())).collect()
    }

    /// Writes the group's row with a new generation, and the rows of the changed members.
    pub(super) fn start_generation(&mut self, generation: Generation, ctx: &mut TaskContext<'_>) {
        self.generation = generation;
        let row = GroupRow { created: self.created, generation, view: ctx.view.version };
        ctx.put(GroupRow::key(&self.id), row.encode(ctx.view.level)).expect(FITS);
        for id in std::mem::take(&mut self.changed) {
            let key = MemberRow::key(&self.id, id);
            match self.members.get(&id) {
                Some(row) => ctx.put(&key, row.encode(ctx.view.level)).expect(FITS),
                None => ctx.delete(&key).expect(FITS),
            }
        }
    }

    /// Deletes the group's rows, including those of members removed since the latest generation.
    pub(super) fn delete(self, ctx: &mut TaskContext<'_>) {
        ctx.delete(GroupRow::key(&self.id)).expect(FITS);
        for &id in self.members.keys().chain(&self.changed) {
            ctx.delete(&MemberRow::key(&self.id, id)).expect(FITS);
        }
    }

    /// Checks that each partition is assigned to exactly one member.
    pub(super) fn check_assignment(&self) -> Result<(), String> {
        let Self { id: group, generation, .. } = self;
        let mut count = 0;
        for (id, row) in &self.members {
            count += row.partitions.len();
            if let Some(shared) = row.partitions.iter().find(|one| self.owners.get(one) != Some(id))
            {
                return Err(format!(
                    "group {group}, generation {generation}: partition {shared} has two owners"
                ));
            }
        }
        if count != self.owners.len() {
            return Err(format!("group {group}: a partition is assigned to a removed member"));
        }
        Ok(())
    }
}
