//! Partition metadata: the leader, the replicas and the in-sync replica set (ISR).
//!
//! A partition change names the epoch and version that it is based on, and does nothing if either
//! has changed. Only the current leader adds ISR members, because only it knows which replicas have
//! the entries that it acknowledged. The controller removes members, elects leaders and assigns
//! replicas.
//!
//! Every node applies the same changes in the order of the Raft log. A proposal may be stale by
//! then, so it is validated here, on a copy of the partition, and takes effect entirely or not at
//! all. Whatever was proposed:
//!
//! - The leader is in the ISR, and every ISR member has a replica.
//! - A new leader gets a new epoch, and so does a leader that has restarted.
//! - A removal leaves at least `min_in_sync` live members, one of which is complete.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::change::{
    ISR_CHANGES_MAX, IsrAddition, IsrChange, PARTITION_CHANGES_MAX, PartitionChange,
};
use super::{Nodes, View};
use crate::cluster::placement::OWNERS_MAX;
use crate::cluster::remote::Origin;
use crate::cluster::topic::TopicConfig;
use crate::ids::{Boot, ChangeIndex, DiskId, Epoch, PartitionId, TopicName};
use crate::zoo::is_planted;

/// The feature level from which partitions have more than one replica.
pub const REPLICATION_LEVEL: u32 = 2;
/// The maximum number of replicas of a partition: twice the maximum replication factor, because old
/// and new replicas coexist during moves.
pub const REPLICAS_MAX: usize = 2 * OWNERS_MAX;

/// The state of an ISR member's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum IsrState {
    /// Complete: the replica has every retained entry and may lead.
    Whole,
    /// Backfilling: the replica has a snapshot and every entry after it. It counts for commits, but
    /// cannot lead until it has the older entries too.
    Tail,
    /// The replica has lost acknowledged entries, but stays because the ISR would be too small
    /// without it. It counts as unresponsive and cannot lead.
    Lost,
    /// The node shut down uncleanly. The replica has all synced entries, and so all committed ones,
    /// but may lack entries that were acknowledged before the sync. It counts as unresponsive, and
    /// leads only after an election on trust, when no member is complete.
    Unsure,
}

/// A member of an ISR.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct IsrMember {
    /// The node.
    pub disk: DiskId,
    /// The state of the node's replica.
    pub state: IsrState,
}

impl IsrMember {
    /// Creates a member with a complete replica.
    #[must_use]
    pub fn whole(disk: DiskId) -> Self {
        Self { disk, state: IsrState::Whole }
    }

    /// Returns whether the member is eligible for leadership.
    #[must_use]
    pub fn is_electable(&self) -> bool {
        self.state == IsrState::Whole || self.state == IsrState::Tail && is_planted("tail-may-lead")
    }

    /// Returns whether the member's acknowledgements count towards commits while its node is up.
    #[must_use]
    pub fn counts(&self) -> bool {
        matches!(self.state, IsrState::Whole | IsrState::Tail)
    }

    /// Returns whether the member's disk has all committed, retained entries, barring undetected
    /// corruption.
    #[must_use]
    pub fn holds_committed(&self) -> bool {
        matches!(self.state, IsrState::Whole | IsrState::Unsure)
    }
}

/// The metadata of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Partition {
    /// The partition id, which is unique in the cluster.
    pub id: PartitionId,
    /// The partition's topic.
    pub topic: TopicName,
    /// The topic's configuration.
    pub config: Arc<TopicConfig>,
    /// The partition's number within the topic.
    pub number: u32,
    /// The change that created the partition.
    pub created: ChangeIndex,
    /// The current leader epoch.
    pub epoch: Epoch,
    /// Incremented by each accepted change to this partition, and by each rejected ISR change, so
    /// that the leader learns that its proposal was decided.
    pub version: u64,
    /// The leader, or the last leader if [`Partition::led_by`] returns `None`.
    pub leader: DiskId,
    /// The nodes that are assigned a replica.
    pub replicas: Vec<DiskId>,
    /// The ISR: the replicas that count for commits.
    pub in_sync: Vec<IsrMember>,
    /// The minimum number of live ISR members. No member is removed if fewer would remain.
    pub min_in_sync: u32,
    /// Whether the ISR has an unresponsive member that cannot be removed, so that nothing commits.
    pub frozen: bool,
    /// Whether the partition has ever acknowledged messages before all ISR members synced them.
    pub early: bool,
    /// The number of elections of a replica that may lack acknowledged messages: on trust, after an
    /// unclean shutdown of all ISR members, or because the topic allows unclean elections.
    pub trusted: u64,
    /// The checkpoint that the partition was restored from, if any.
    pub origin: Option<Origin>,
}

impl Partition {
    /// Returns the leader, or `None` if the last leader is no longer eligible to lead.
    #[must_use]
    pub fn led_by(&self) -> Option<DiskId> {
        self.member(self.leader).filter(IsrMember::is_electable).map(|member| member.disk)
    }

    /// Returns the node's ISR entry, if it is in the ISR.
    #[must_use]
    pub fn member(&self, disk: DiskId) -> Option<IsrMember> {
        self.in_sync.iter().find(|member| member.disk == disk).copied()
    }

    /// Returns the disk ids of the ISR members.
    pub fn members(&self) -> impl Iterator<Item = DiskId> {
        self.in_sync.iter().map(|member| member.disk)
    }

    /// Returns whether the partition needs an election on trust: no member is certain to have all
    /// acknowledged entries, but one has all committed entries.
    #[must_use]
    pub fn is_forsaken(&self) -> bool {
        let members = || self.in_sync.iter();
        !members().any(IsrMember::is_electable) && members().any(IsrMember::holds_committed)
    }

    /// Returns the key by which the partition's nodes are ranked.
    pub(crate) fn placement_key(&self) -> u64 {
        crate::cluster::topic::key(&self.topic, self.number).slot()
    }

    pub(super) fn set_member_state(&mut self, disk: DiskId, state: IsrState) {
        if let Some(member) = self.in_sync.iter_mut().find(|member| member.disk == disk) {
            member.state = state;
        }
    }
}

impl View {
    /// Returns the effective replication factor for a topic with this configuration.
    #[must_use]
    pub fn replicas_wanted(&self, config: &TopicConfig) -> usize {
        if self.level < REPLICATION_LEVEL {
            return 1;
        }
        (config.replication as usize).clamp(1, OWNERS_MAX).min(self.nodes.staying_count().max(1))
    }

    /// Returns the minimum ISR size for a topic with this configuration. The default is half of the
    /// replicas, rounded up.
    #[must_use]
    pub fn min_in_sync_wanted(&self, config: &TopicConfig) -> u32 {
        let replicas = self.replicas_wanted(config) as u32;
        config.min_in_sync.map_or(replicas.div_ceil(2), |least| least.clamp(1, replicas))
    }

    /// Returns the leader to report to clients and operators. Unlike [`Partition::led_by`], it is
    /// never a node that is down.
    #[must_use]
    pub fn live_leader(&self, partition: &Partition) -> Option<DiskId> {
        partition.led_by().filter(|_| !self.is_leaderless(partition))
    }

    /// Returns whether a partition has no live leader.
    #[must_use]
    pub fn is_leaderless(&self, partition: &Partition) -> bool {
        let leader = partition.led_by().and_then(|disk| partition.member(disk));
        leader.is_none_or(|leader| !self.nodes.is_live(&leader))
    }

    /// Returns whether a partition has fewer live, complete ISR members than its replication
    /// factor.
    #[must_use]
    pub fn is_under_replicated(&self, partition: &Partition) -> bool {
        let topic = self.topics.get(&partition.topic);
        let wanted = topic.map_or(1, |topic| self.replicas_wanted(&topic.config));
        let whole = |member: &&IsrMember| member.is_electable() && self.nodes.is_live(member);
        partition.in_sync.iter().filter(whole).count() < wanted
    }

    /// Returns whether more nodes with replicas are down than a rolling restart explains.
    #[must_use]
    pub fn has_mass_failure(&self) -> bool {
        let down = self.nodes.iter().filter(|(_, node)| node.down.is_some());
        down.filter(|(disk, _)| self.partitions.count_held_by(**disk) > 0).nth(1).is_some()
    }

    /// Returns whether a replicated partition has only one complete replica on a live node.
    #[must_use]
    pub fn has_one_copy_left(&self, partition: &Partition) -> bool {
        let whole = |member: &&IsrMember| member.is_electable() && self.nodes.is_live(member);
        partition.in_sync.iter().filter(whole).count() == 1
            && self.replicas_wanted(&partition.config) > 1
    }

    /// Applies the controller's partition changes.
    pub(super) fn apply_partition_changes(&mut self, changes: &[PartitionChange]) {
        for change in changes.iter().take(PARTITION_CHANGES_MAX.normal()) {
            let choice = self.partitions.get(&change.partition).zip(change.leader);
            let is_unclean = choice.is_some_and(|(it, leader)| self.is_unclean_choice(it, leader));
            if let Some(next) = change.applied_to(self, is_unclean) {
                if is_unclean {
                    self.settings.record_unclean_election(&next);
                }
                self.store_partition(next);
            }
        }
    }

    /// Applies a leader's ISR changes.
    pub(super) fn apply_isr_changes(
        &mut self,
        leader: DiskId,
        boot: Boot,
        isr_changes: &[IsrChange],
    ) {
        for isr_change in isr_changes.iter().take(ISR_CHANGES_MAX.normal()) {
            let Some(before) = self.partitions.get(&isr_change.partition) else { continue };
            let is_stale =
                before.version != isr_change.version && !is_planted("stale-isr-change-applied");
            if is_stale
                || before.epoch != isr_change.epoch
                || before.led_by() != Some(leader)
                || !self.nodes.has_registered(leader, boot)
            {
                continue;
            }

            let next = isr_change.applied_to(before, &self.nodes);
            // An invalid change still increments the version, so that the leader stops waiting for
            // it.
            self.store_partition(next.unwrap_or_else(|| Partition::clone(before)));
        }
    }

    /// Stores a changed partition and increments its version.
    pub(super) fn store_partition(&mut self, mut next: Partition) {
        let id = next.id;
        let before = self.partitions.get(&id).expect("a changed partition exists").clone();
        // Two leaders in one epoch could write different entries with the same epoch and index.
        assert!(
            next.leader == before.leader
                || next.epoch != before.epoch
                || is_planted("epoch-inherited"),
            "a new leader of partition {id} needs a new epoch"
        );

        next.version = before.version + 1;
        self.refresh_isr_status(&mut next);
        self.partitions.insert(next);
    }

    /// Recomputes `min_in_sync` and `frozen`. The minimum drops at once, but rises only when the
    /// ISR has that many live members.
    fn refresh_isr_status(&self, next: &mut Partition) {
        let wanted = self.min_in_sync_wanted(&next.config);
        let live = next.in_sync.iter().filter(|member| self.nodes.is_live(member)).count();
        if wanted < next.min_in_sync || live >= wanted as usize {
            next.min_in_sync = wanted;
        }
        next.frozen = live < next.in_sync.len() || next.frozen && is_planted("frozen-for-good");
    }

    /// Recomputes the minimum ISR size of the partitions in `ids` after the node count or their
    /// topic's configuration has changed.
    pub(super) fn refresh_min_isr(&mut self, ids: &[PartitionId]) {
        for id in ids {
            let Some(before) = self.partitions.get(id) else { continue };
            let mut next = Partition::clone(before);
            // A change of `frozen` alone is not stored here: the controller has to decide it.
            self.refresh_isr_status(&mut next);
            if next.min_in_sync != before.min_in_sync {
                self.store_partition(next);
            }
        }
    }

    /// Recomputes every partition's minimum ISR size after a node has joined or started leaving.
    /// Does nothing if the cluster is too large for the node count to cap any replication factor.
    pub(super) fn refresh_all_min_isr(&mut self) {
        if self.nodes.staying_count() <= OWNERS_MAX && self.level >= REPLICATION_LEVEL {
            let ids: Vec<PartitionId> = self.partitions.keys().copied().collect();
            self.refresh_min_isr(&ids);
        }
    }

    /// Updates a node's partitions for a new boot. Those that it led get a new epoch, and the
    /// version increment voids proposals about the previous boot.
    ///
    /// After an unclean shutdown the disk may lack entries that the node received. In partitions
    /// that acknowledge before syncing, its replica becomes `Unsure`. It leaves the ISR only once a
    /// remaining member has responded, because all other members and their disks may be gone.
    pub(super) fn on_node_boot(&mut self, disk: DiskId, clean: bool) {
        let held: Vec<Partition> =
            self.partitions.held_by(disk).map(|held| Partition::clone(held)).collect();
        for mut next in held {
            // The leader may have sent entries that it had not synced. In the same epoch, it could
            // now write different ones at their indexes (rule P2).
            if next.leader == disk {
                next.epoch = next.epoch.next();
            }

            // With a backfilling member, only committed entries are acknowledged, and it has those.
            let was_complete =
                next.member(disk).is_some_and(|member| member.state == IsrState::Whole);
            let may_lack_entries = next.early && !clean && !is_planted("unclean-run-counts");
            if was_complete && may_lack_entries {
                next.set_member_state(disk, IsrState::Unsure);
            }
            self.store_partition(next);
        }
    }

    /// Unfreezes the partitions that could not commit only because this node was down.
    pub(super) fn unfreeze(&mut self, disk: DiskId) {
        let whole = |held: &Partition| held.in_sync.iter().all(|member| self.nodes.is_live(member));
        let frozen = self.partitions.held_by(disk).filter(|held| held.frozen && whole(held));
        let held: Vec<Partition> = frozen.map(|held| Partition::clone(held)).collect();
        held.into_iter().for_each(|next| self.store_partition(next));
    }

    /// Removes a retired node from each ISR that has enough members without it, and marks it as
    /// lost in the others.
    pub(super) fn remove_retired_replicas(&mut self, disk: DiskId) {
        let held: Vec<Partition> =
            self.partitions.held_by(disk).map(|held| Partition::clone(held)).collect();
        for mut next in held {
            let wanted = self.min_in_sync_wanted(&next.config);
            next.min_in_sync = next.min_in_sync.min(wanted);
            let old_leader = next.led_by();
            if self.nodes.remove_or_mark_lost(&mut next, disk) {
                next.replicas.retain(|held| *held != disk);
            }
            if next.led_by() != old_leader {
                next.epoch = next.epoch.next();
            }
            self.store_partition(next);
        }
    }
}

impl PartitionChange {
    /// Returns the partition after this change, or `None` if the change is stale or invalid.
    fn applied_to(&self, view: &View, is_unclean: bool) -> Option<Partition> {
        let PartitionChange { partition, epoch, version, leader, filled, removed, .. } = self;
        let PartitionChange { lost, placed, dropped, .. } = self;
        let before = view.partitions.get(partition)?;
        if (before.epoch, before.version) != (*epoch, *version) {
            return None;
        }

        // Finished backfills come first, so that such a member counts as complete below.
        let mut next = Partition::clone(before);
        let is_backfilling =
            |disk| next.member(disk).is_some_and(|one| one.state == IsrState::Tail);
        if !filled.iter().all(|disk| is_backfilling(*disk)) {
            return None;
        }
        filled.iter().for_each(|disk| next.set_member_state(*disk, IsrState::Whole));

        // A node can be marked as down without a new partition version, so the remaining members
        // are counted again here.
        next.in_sync.retain(|member| !removed.contains(&member.disk));
        lost.iter().for_each(|disk| next.set_member_state(*disk, IsrState::Lost));
        if removed.iter().chain(lost).any(|disk| before.member(*disk).is_none())
            || !removed.is_empty() && !view.nodes.is_enough(&next.in_sync, next.min_in_sync)
        {
            return None;
        }

        // A new replica starts outside the ISR. Its leader adds it once it has caught up.
        next.replicas.retain(|disk| !dropped.contains(disk));
        for disk in placed {
            if next.replicas.contains(disk) || !view.nodes.contains_key(disk) {
                return None;
            }
            next.replicas.push(*disk);
            if is_planted("moved-before-in-sync") {
                next.in_sync.push(IsrMember::whole(*disk));
            }
        }

        if let Some(leader) = leader {
            if is_unclean {
                // The log now continues from the new leader's, which the members may not match.
                next.in_sync.iter_mut().for_each(|member| member.state = IsrState::Lost);
            }
            if is_unclean || before.is_forsaken() && view.nodes.is_up(*leader) {
                // The new leader may have been removed from the ISR while other members were
                // believed to be live.
                next.in_sync.retain(|member| member.disk != *leader);
                next.in_sync.push(IsrMember::whole(*leader));
                next.trusted += 1;
            }
            let member = next.member(*leader)?;
            if !member.is_electable() || !view.nodes.is_live(&member) {
                return None;
            }
            next.leader = *leader;
        }

        // A new epoch fences the deposed leader from members that do not know of the change yet.
        let is_new_leader = leader.is_some() || next.led_by() != before.led_by();
        if is_new_leader && !is_planted("epoch-inherited") {
            next.epoch = next.epoch.next();
        }

        let fits = next.members().all(|disk| next.replicas.contains(&disk))
            && next.member(next.leader).is_some()
            && next.replicas.len() <= REPLICAS_MAX;
        fits.then_some(next)
    }
}

impl IsrChange {
    /// Returns the partition after its leader's change, or `None` if the change is invalid.
    fn applied_to(&self, before: &Partition, nodes: &Nodes) -> Option<Partition> {
        let IsrChange { added, removed, .. } = self;
        let mut next = Partition::clone(before);
        if removed.contains(&before.leader) {
            return None;
        }
        next.in_sync.retain(|member| !removed.contains(&member.disk));
        for IsrAddition { disk, boot, state } in added {
            let member = IsrMember { disk: *disk, state: *state };

            // The leader saw this boot catch up. A later boot may have lost unsynced entries.
            let known = nodes.has_registered(*disk, *boot) && nodes.is_live(&member);
            // The change was proposed before early acknowledgements were enabled, so the replica
            // may lack some acknowledged messages.
            let is_late = before.early && *state == IsrState::Tail;
            if !known || is_late || !before.replicas.contains(disk) || removed.contains(disk) {
                return None;
            }
            match next.in_sync.iter_mut().find(|member| member.disk == *disk) {
                // A complete replica never goes back to backfilling without first being marked as
                // lost.
                Some(held) if held.state == IsrState::Whole && *held != member => return None,
                Some(held) => *held = member,
                None => next.in_sync.push(member),
            }
        }

        let fits = removed.is_empty() || nodes.is_enough(&next.in_sync, next.min_in_sync);
        fits.then_some(next)
    }
}
