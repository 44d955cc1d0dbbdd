//! The failover decision for one partition: its leader, ISR removals and replica assignment.
//!
//! There are three kinds of election:
//!
//! - Normally the leader is a live, complete ISR member. Each of those has every acknowledged
//!   entry, so any choice is safe and no quorum has to respond. Log ends only rank them.
//! - An election *on trust* is needed when no member is certain to be complete, as after a power
//!   failure of all of them. It waits for every member, and takes the most up-to-date intact log.
//!   That has all committed entries, but may lack some that were acknowledged before their sync.
//! - An *unclean* election, if the topic allows it, takes the best live replica when no member can
//!   lead. It may lose committed entries (rule P4h).
//!
//! The result is only a proposal. The metadata validates it again when it is applied.

use std::collections::{BTreeMap, BTreeSet};

use super::{ReplicaEnds, is_due_for_replacement};
use crate::cluster::message::LogEnd;
use crate::cluster::metadata::{
    IsrMember, IsrState, Partition, PartitionChange, Pins, REPLICAS_MAX, View,
};
use crate::cluster::placement::{Candidates, CopysetKind, Copysets, Move};
use crate::ids::{DiskId, IdHash, PartitionId};
use crate::marks::rare_branch;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// Optional changes to a partition, requested by rebalancing or by its leader rather than forced by
/// a failure.
#[derive(Clone, Debug, Default)]
pub(super) struct Preference {
    /// The leader, if it reported a slow ISR member that cannot be removed. Another replica should
    /// try to lead.
    pub(super) slow_reporter: Option<DiskId>,
    /// The replica to transfer leadership to, even though the current leader is healthy.
    pub(super) leader: Option<DiskId>,
    /// The nodes for new replicas, which will replace those that `replicas_to_keep` omits.
    pub(super) new_replicas: Vec<DiskId>,
    /// The replica that each new one replaces, if that is fixed in advance.
    pub(super) moves: Vec<Move>,
    /// Whether a replica may have reported its log end before it knew of the surplus.
    pub(super) keeps_surplus: bool,
}

impl Preference {
    /// Adds a replica, and leaves open which one it replaces.
    pub(super) fn adding(disk: DiskId) -> Self {
        Self { new_replicas: vec![disk], ..Self::default() }
    }

    /// Moves these replicas of one partition together.
    pub(super) fn moving(moves: Vec<Move>) -> Self {
        Self { new_replicas: moves.iter().map(|step| step.to).collect(), moves, ..Self::default() }
    }
}

/// The ISR members that a partition gives up.
struct IsrRemovals {
    /// The members that leave the ISR.
    removed: Vec<DiskId>,
    /// The corrupt members that cannot be removed, and are marked as lost instead.
    lost: Vec<DiskId>,
}

/// Makes failover decisions from the metadata, with failed nodes marked down, and from the set of
/// ISR members that have lost acknowledged entries.
pub(super) struct Elector<'a> {
    pub(super) view: &'a View,
    pub(super) corrupt: &'a BTreeSet<(PartitionId, DiskId)>,
    /// The partitions that are placed by load.
    pub(super) pins: &'a Pins,
    /// The replica moves in progress whose sources this controller has fixed.
    pub(super) moves: &'a BTreeMap<PartitionId, Vec<Move>>,
    /// The copysets of the nodes that accept partitions.
    pub(super) copysets: &'a Copysets,
}

impl Elector<'_> {
    /// Returns whether a node is up and not being decommissioned.
    pub(super) fn is_staying(&self, disk: DiskId) -> bool {
        self.view.nodes.get(&disk).is_some_and(|node| node.takes_partitions())
    }

    fn is_complete(&self, partition: &Partition, member: &IsrMember) -> bool {
        member.is_electable() && !self.corrupt.contains(&(partition.id, member.disk))
    }

    /// Returns whether a node is a live ISR member with every acknowledged entry.
    pub(super) fn is_in_sync(&self, partition: &Partition, disk: DiskId) -> bool {
        let member = partition.member(disk);
        member.is_some_and(|one| self.view.nodes.is_live(&one) && self.is_complete(partition, &one))
    }

    /// Returns whether the partition has a live, in-sync leader.
    pub(super) fn has_leader(&self, partition: &Partition) -> bool {
        partition.led_by().is_some_and(|leader| self.is_in_sync(partition, leader))
    }

    /// Returns whether a node is a live ISR member that is still backfilling, according to the
    /// metadata.
    fn is_backfilling(&self, partition: &Partition, disk: DiskId) -> bool {
        let member = partition.member(disk);
        member.is_some_and(|one| one.state == IsrState::Tail && self.view.nodes.is_live(&one))
    }

    /// Returns the candidates for leadership, whose log ends are requested. Normally these are the
    /// live, complete ISR members. In an election on trust, or an unclean one, they are all live
    /// replicas. If no complete member is live, they are the backfilling members, which may have
    /// finished by now.
    pub(super) fn candidates(&self, partition: &Partition) -> impl Iterator<Item = DiskId> {
        let is_open = self.view.is_election_open(partition);
        let has_complete = self.has_complete_replica(partition);
        partition.replicas.iter().copied().filter(move |disk| match (is_open, has_complete) {
            (true, _) => self.view.nodes.is_up(*disk),
            (false, true) => self.is_in_sync(partition, *disk),
            (false, false) => self.is_backfilling(partition, *disk),
        })
    }

    /// Returns whether any live ISR member has every acknowledged entry.
    fn has_complete_replica(&self, partition: &Partition) -> bool {
        partition.members().any(|disk| self.is_in_sync(partition, disk))
    }

    /// Chooses the leader in an election on trust: the replica with the most up-to-date intact log,
    /// if its node is up.
    ///
    /// Every ISR member that is not retired must have responded. At least one member that has
    /// synced all committed entries must have an intact log, so that any more up-to-date log has
    /// those entries too.
    fn trusted_leader(&self, partition: &Partition, ends: &ReplicaEnds) -> Option<DiskId> {
        let mut registered = partition.members().filter(|disk| self.view.nodes.contains_key(disk));
        let is_intact = |one: &IsrMember| ends.get(&one.disk).is_some_and(|end| !end.damaged);
        let mut holders = partition.in_sync.iter().filter(|one| one.holds_committed());
        if !registered.all(|disk| ends.contains_key(&disk)) || !holders.any(is_intact) {
            return None;
        }
        self.most_up_to_date(partition, ends)
    }

    /// Returns whether a partition needs an election on trust that these log ends cannot decide.
    pub(super) fn awaits_trusted_leader(&self, id: PartitionId, ends: &ReplicaEnds) -> bool {
        self.view.partitions.get(&id).is_some_and(|partition| {
            partition.is_forsaken() && self.best_candidate(partition, None, ends).is_none()
        })
    }

    /// Chooses the leader in an unclean election, once all live replicas have responded. An empty
    /// replica never leads, because that would lose the whole log (rule P4h).
    fn unclean_leader(&self, partition: &Partition, ends: &ReplicaEnds) -> Option<DiskId> {
        let has_all = self.candidates(partition).all(|disk| ends.contains_key(&disk));
        self.most_up_to_date(partition, ends).filter(|disk| has_all && ends[disk].last.0 > 0)
    }

    /// Returns the replica with the most up-to-date intact log, if its node is up.
    fn most_up_to_date(&self, partition: &Partition, ends: &ReplicaEnds) -> Option<DiskId> {
        // A replica that verifies its log would rank below any shorter log. It stops reporting
        // that once its own view shows this election.
        let is_verifying = |end: &LogEnd| !end.damaged && end.is_unverified;
        if ends.values().any(is_verifying) && !is_planted("verifying-log-ranked-last") {
            return None;
        }
        let intact = ends.iter().filter(|(_, end)| !end.damaged);

        // The epoch ranks above the length: a longer log from an older epoch may end in entries
        // that a later leader has replaced.
        let greatest = intact
            .max_by_key(|(disk, end)| {
                let epoch = (!is_planted("longest-log-trusted")).then_some(end.verified_epoch());
                (epoch, end.last, std::cmp::Reverse(**disk))
            })
            .map(|(disk, _)| *disk);
        greatest.filter(|disk| partition.replicas.contains(disk) && self.view.nodes.is_up(*disk))
    }

    /// Returns whether a partition lacks a healthy leader, has the wrong number of replicas, or has
    /// a replica out of sync. Such a partition is checked again later, even if nothing can be done
    /// now.
    pub(super) fn is_unhealthy(&self, partition: &Partition) -> bool {
        let wanted = self.view.replicas_wanted(&partition.config);
        let staying = partition.replicas.iter().filter(|disk| self.is_staying(**disk)).count();
        let is_in_sync = |disk: &DiskId| self.is_in_sync(partition, *disk);
        !self.has_leader(partition)
            || staying != wanted
            || partition.replicas.len() != wanted
            || !partition.replicas.iter().all(is_in_sync)
    }

    /// Returns the nodes that are copying a partition. Without a leader, none can.
    pub(super) fn incoming_replicas(&self, partition: &Partition) -> impl Iterator<Item = DiskId> {
        partition.replicas.iter().copied().filter(move |disk| {
            let is_complete = partition.member(*disk).is_some_and(|one| one.is_electable());
            !is_complete
                && self.is_staying(*disk)
                && !self.view.nodes.is_full(*disk)
                && self.has_leader(partition)
        })
    }

    /// Returns the kind of the partition's copysets.
    pub(super) fn kind(&self, partition: &Partition) -> CopysetKind {
        self.view.copyset_kind(&partition.topic, &partition.config)
    }

    /// Chooses the nodes for up to `count` more replicas of a partition.
    pub(super) fn choose_replicas(
        &self,
        partition: &Partition,
        count: usize,
        candidates: &mut Candidates,
    ) -> Vec<DiskId> {
        let sets = self.copysets.of(self.kind(partition));
        candidates.choose_in(sets, partition.placement_key(), &partition.replicas, count)
    }

    /// Returns the replicas that the partition should keep, chosen from those on nodes that are up
    /// and not being decommissioned.
    pub(super) fn replicas_to_keep(
        &self,
        partition: &Partition,
        candidates: &Candidates,
    ) -> Vec<DiskId> {
        let wanted = self.view.replicas_wanted(&partition.config);
        let staying = partition.replicas.iter().copied().filter(|disk| self.is_staying(*disk));
        let mut kept: Vec<DiskId> = staying.collect();
        if kept.len() <= wanted {
            return kept;
        }

        // A part of a move to another set could leave a zone without a replica.
        let mut moves = self.moves.get(&partition.id).map_or(&[][..], Vec::as_slice);
        let is_several = moves.len() > 1;
        let has_failed = |step: &Move| {
            !kept.contains(&step.to) || is_several && self.view.nodes.is_full(step.to)
        };
        if moves.iter().any(has_failed) {
            moves = &[];
        }
        // Without a record of a move, the replicas themselves show its target.
        let has_sets = !self.copysets.of(self.kind(partition)).is_empty();
        if has_sets && moves.is_empty() {
            let mut with_space = kept.clone();
            with_space.retain(|disk| !self.view.nodes.is_full(*disk));
            if let Some(set) = self.copysets.latest_among(self.kind(partition), &with_space) {
                return set.clone();
            }
        }

        // Ties favour the leader, and then in-sync replicas.
        let leads = |disk: &DiskId| Some(*disk) == partition.led_by();
        kept.sort_by_key(|disk| (!leads(disk), !self.is_in_sync(partition, *disk)));
        let moved = |kept: &[DiskId]| {
            let pinned = self.pins.move_source(partition.id, kept).filter(|_| !has_sets);
            let is_open = |step: &&Move| kept.contains(&step.to) && kept.contains(&step.from);
            let source = pinned.or(moves.iter().find(is_open).map(|step| step.from))?;
            kept.iter().position(|disk| *disk == source)
        };
        // Drop replicas on full disks first, which frees space there.
        let full = |kept: &[DiskId]| {
            let source = moved(kept).filter(|at| self.view.nodes.is_full(kept[*at]));
            source.or_else(|| kept.iter().rposition(|disk| self.view.nodes.is_full(*disk)))
        };
        while kept.len() > wanted
            && let Some(at) =
                full(&kept).or_else(|| moved(&kept)).or_else(|| candidates.surplus(&kept))
        {
            kept.remove(at);
        }
        kept
    }

    /// Returns whether `kept` meets the replication factor and is fully in sync, so that no other
    /// replica is needed.
    fn suffices(&self, partition: &Partition, kept: &[DiskId]) -> bool {
        kept.len() >= self.view.replicas_wanted(&partition.config)
            && kept.iter().all(|disk| self.is_in_sync(partition, *disk))
    }

    /// Returns whether the partition needs a new leader.
    pub(super) fn must_elect(&self, partition: &Partition, preference: &Preference) -> bool {
        !self.has_leader(partition) || preference.slow_reporter.is_some()
    }

    /// Returns whether a new leader is needed or preferred.
    pub(super) fn should_elect(
        &self,
        partition: &Partition,
        preference: &Preference,
        kept: &[DiskId],
    ) -> bool {
        let steps_down = || !kept.contains(&partition.leader) && self.suffices(partition, kept);
        self.must_elect(partition, preference) || preference.leader.is_some() || steps_down()
    }

    /// Returns whether an ISR member or a replica should be removed under the current leader.
    pub(super) fn should_shrink(&self, partition: &Partition, kept: &[DiskId]) -> bool {
        let drops = || partition.replicas.iter().any(|disk| !kept.contains(disk));
        self.has_leader(partition)
            && (self.suffices(partition, kept) && kept.contains(&partition.leader) && drops()
                || !self.isr_removals(partition, partition.leader).removed.is_empty()
                || !self.replicas_in_the_way(partition).is_empty())
    }

    /// Returns the followers to drop because a repair needs their slots. A move of a whole copyset
    /// can take every slot, and its nodes may then fail, fill up or leave.
    ///
    /// The latest replicas go first, because they have the least. An ISR member goes only if the
    /// others still meet the replication factor.
    fn replicas_in_the_way(&self, partition: &Partition) -> Vec<DiskId> {
        let wanted = self.view.replicas_wanted(&partition.config);
        if partition.replicas.len() + wanted <= REPLICAS_MAX {
            return Vec::new();
        }
        let is_member = |disk: DiskId| partition.member(disk).is_some();
        let is_useful = |disk: DiskId| {
            self.is_staying(disk) && (is_member(disk) || !self.view.nodes.is_full(disk))
        };
        let latest_first = || partition.replicas.iter().rev().copied();
        let lacking = wanted.saturating_sub(latest_first().filter(|it| is_useful(*it)).count());
        let needed = (partition.replicas.len() + lacking).saturating_sub(REPLICAS_MAX);

        let useless = || latest_first().filter(|it| !is_useful(*it) && *it != partition.leader);
        let in_sync = latest_first().filter(|disk| self.is_in_sync(partition, *disk)).count();
        let leaving = useless().filter(|disk| self.is_in_sync(partition, *disk));
        let outsiders = useless().filter(|disk| !is_member(*disk));
        outsiders.chain(leaving.take(in_sync.saturating_sub(wanted))).take(needed).collect()
    }

    /// Decides the partition's change, given the replicas to keep. Returns `None` if nothing needs
    /// to change.
    pub(super) fn decide(
        &self,
        partition: &Partition,
        preference: &Preference,
        kept: &[DiskId],
        ends: &ReplicaEnds,
        time: WallTime,
        candidates: &mut Candidates,
    ) -> Option<PartitionChange> {
        let Partition { id, epoch, version, .. } = *partition;
        let leader = if self.must_elect(partition, preference) {
            self.best_candidate(partition, preference.slow_reporter, ends)
        } else if self.should_elect(partition, preference, kept) {
            self.successor(partition, preference, kept, ends)
        } else {
            None
        };
        let next_leader = leader.unwrap_or(partition.leader);

        // A backfilling member that is elected has no leader to record that it is complete.
        let filled =
            leader.filter(|disk| self.is_backfilling(partition, *disk)).into_iter().collect();

        let IsrRemovals { mut removed, lost } = self.isr_removals(partition, next_leader);
        let mut dropped = Vec::new();
        if !ends.contains_key(&next_leader) {
            // The leader did not respond and may be down too. A removed member could be the last
            // complete replica.
            removed.clear();
        } else if !ends[&next_leader].is_unverified && !preference.keeps_surplus {
            if self.suffices(partition, kept) && kept.contains(&next_leader) {
                // The outgoing leader keeps its replica in this change. It responds to its
                // in-flight requests once it learns their outcome from the new leader.
                let steps_down = leader.is_some() && self.view.nodes.is_up(partition.leader);
                let outgoing_leader = steps_down.then_some(partition.leader);
                let is_dropped = |disk: &&DiskId| {
                    !kept.contains(disk) && !lost.contains(disk) && Some(**disk) != outgoing_leader
                };
                dropped.extend(partition.replicas.iter().filter(is_dropped));
            } else if leader.is_none() {
                dropped = self.replicas_in_the_way(partition);
            }
        }
        if !dropped.is_empty() {
            dropped.iter().for_each(|disk| candidates.give_up(*disk));
            let is_in_sync = |disk: &&DiskId| partition.member(**disk).is_some();
            removed.extend(dropped.iter().filter(is_in_sync));
            removed.sort_unstable();
            removed.dedup();
        }

        // A new replica needs a leader to copy from.
        let mut placed = Vec::new();
        if leader.is_some() || !self.view.is_leaderless(partition) {
            // If no node accepts partitions, do not fall back on nodes that are leaving.
            let any_staying = candidates.nodes().iter().any(|node| self.is_staying(node.disk));
            let missing =
                if any_staying { self.missing_replicas(partition, &removed, time) } else { 0 };
            let free_slots = REPLICAS_MAX - (partition.replicas.len() - dropped.len());
            let count = missing.min(free_slots);
            placed = self.choose_replicas(partition, count, candidates);
            let fits = |to: &DiskId| !partition.replicas.contains(to) && self.is_staying(*to);
            let new = &preference.new_replicas;
            if count == 0 && new.len() <= free_slots && new.iter().all(fits) {
                new.iter().for_each(|to| candidates.take(*to));
                placed.extend(new);
            }
        }

        let change = PartitionChange {
            partition: id,
            epoch,
            version,
            leader,
            filled,
            removed,
            lost,
            placed,
            dropped,
        };

        // Even an empty change makes the metadata recompute `frozen`, which records that a dead
        // member stays in the ISR and blocks commits.
        let live = |member: &IsrMember| self.view.nodes.is_live(member);
        let freezes = !partition.frozen && !partition.in_sync.iter().all(live);
        let has_changes = change.leader.is_some()
            || [&change.removed, &change.lost, &change.placed, &change.dropped]
                .iter()
                .any(|part| !part.is_empty());
        (has_changes || freezes).then_some(change)
    }

    /// Returns the candidate with the most up-to-date log. Candidates that did not respond rank
    /// below those that did, and a leader that reported a slow ISR member is never chosen.
    fn best_candidate(
        &self,
        partition: &Partition,
        slow_reporter: Option<DiskId>,
        ends: &ReplicaEnds,
    ) -> Option<DiskId> {
        if self.view.may_elect_uncleanly(partition) {
            return self.unclean_leader(partition, ends);
        }
        if partition.is_forsaken() {
            rare_branch("election-on-trust", Some(partition.id));
            return self.trusted_leader(partition, ends);
        }

        // A backfilling replica may lead once it reports that it is complete.
        let is_intact = |disk: &DiskId| ends.get(disk).is_some_and(|end| !end.damaged);
        let is_eligible = |disk: &DiskId| !self.is_backfilling(partition, *disk) || is_intact(disk);
        let best = self.candidates(partition).filter(is_eligible).max_by_key(|disk| {
            let end =
                ends.get(disk).map(|end| (is_warm(partition, end), end.verified_epoch(), end.last));
            (Some(*disk) != slow_reporter, end, tie_breaker(partition, *disk))
        });
        best.filter(|best| Some(*best) != slow_reporter)
    }

    /// Chooses the successor of a healthy leader from the candidates that reported their log end.
    fn successor(
        &self,
        partition: &Partition,
        preference: &Preference,
        kept: &[DiskId],
        ends: &ReplicaEnds,
    ) -> Option<DiskId> {
        let fits = |disk: &DiskId| match preference.leader {
            Some(wanted) => *disk == wanted,
            None => kept.contains(disk),
        };
        let others = self.candidates(partition).filter(|disk| *disk != partition.leader);
        let responded = others.filter(fits).filter_map(|disk| Some((ends.get(&disk)?, disk)));
        let warm = responded.filter(|(end, _)| is_warm(partition, end));
        let best = warm.max_by_key(|(end, disk)| {
            (end.verified_epoch(), end.last, tie_breaker(partition, *disk))
        });
        best.map(|(_, disk)| disk)
    }

    /// Decides which dead or corrupt members to give up under this leader.
    fn isr_removals(&self, partition: &Partition, leader: DiskId) -> IsrRemovals {
        let is_corrupt = |one: &IsrMember| {
            one.holds_committed() && self.corrupt.contains(&(partition.id, one.disk))
        };
        let is_dead = |one: &IsrMember| !self.view.nodes.is_live(one);
        let members = |which: &dyn Fn(&IsrMember) -> bool| {
            let members = partition.in_sync.iter().filter(|one| which(one) && one.disk != leader);
            members.map(|one| one.disk).collect::<Vec<DiskId>>()
        };
        let can_remove = |removed: &[DiskId]| {
            let left = partition.in_sync.iter().filter(|one| !removed.contains(&one.disk));
            let left: Vec<IsrMember> = left.copied().collect();
            self.view.nodes.is_enough(&left, partition.min_in_sync)
        };

        let mut corrupt = members(&is_corrupt);
        let all = members(&|one| is_corrupt(one) || is_dead(one));
        let is_leader_corrupt = partition.member(leader).as_ref().is_some_and(is_corrupt);

        // A corrupt leader without an alternative keeps leading: no replica has more, and its
        // intact entries stay readable.
        let has_alternative = partition.is_forsaken() || self.has_complete_replica(partition);
        if is_leader_corrupt && has_alternative {
            corrupt.push(leader);
            return IsrRemovals { removed: Vec::new(), lost: corrupt };
        }

        // If the ISR would become too small, dead members stay, because they may return with their
        // logs. A corrupt member must never be elected, so it is at least marked as lost.
        if can_remove(&all) {
            IsrRemovals { removed: all, lost: Vec::new() }
        } else if can_remove(&corrupt) {
            IsrRemovals { removed: corrupt, lost: Vec::new() }
        } else {
            IsrRemovals { removed: Vec::new(), lost: corrupt }
        }
    }

    /// Returns the number of replicas to add. A replica on a leaving node is replaced at once. A
    /// node that is down gets time to return first, unless the partition cannot commit, or a mass
    /// failure has left it one copy (rule C14).
    fn missing_replicas(&self, partition: &Partition, removed: &[DiskId], time: WallTime) -> usize {
        let wanted = self.view.replicas_wanted(&partition.config);
        let staying = partition.replicas.iter().filter(|disk| self.is_staying(**disk)).count();
        let mut left = partition.in_sync.iter().filter(|one| !removed.contains(&one.disk));
        let freezes = left.any(|one| !self.view.nodes.is_live(one));
        let is_endangered = self.view.has_one_copy_left(partition)
            && self.view.has_mass_failure()
            && !is_planted("last-copy-waits");
        let is_urgent = freezes || is_endangered;
        let gone = |disk: &DiskId| match self.view.nodes.get(disk) {
            Some(node) => {
                let is_gone = |since| is_urgent || is_due_for_replacement(since, time);
                node.leaving.is_some() || node.down.is_some_and(is_gone)
            }
            None => true,
        };
        let gone = partition.replicas.iter().filter(|disk| gone(disk)).count();
        let gone = if is_planted("lost-copies-stay-lost") { 0 } else { gone };
        let unassigned = wanted.saturating_sub(partition.replicas.len());
        wanted.saturating_sub(staying).min(gone + unassigned)
    }
}

/// Ranks replicas with equal logs. The order differs from partition to partition, so that the
/// partitions of a failed node spread over all survivors.
fn tie_breaker(partition: &Partition, disk: DiskId) -> IdHash {
    let pair = [u128::from(partition.id.0).to_le_bytes(), disk.0.to_le_bytes()];
    IdHash::of(pair.as_flattened())
}

/// Whether a replica could serve at once. Tasks acknowledge only committed entries, so a warm
/// replica with a shorter log loses nothing.
fn is_warm(partition: &Partition, end: &LogEnd) -> bool {
    !(partition.topic.is_internal() && end.is_cold)
}
