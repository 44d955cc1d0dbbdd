//! The failover decision for one partition: its leader, ISR removals and replica assignment.

use std::collections::BTreeSet;

use super::{Ends, is_away};
use crate::cluster::metadata::{Member, Partition, REPLICAS_MAX, Ruling, Standing, View};
use crate::cluster::placement::Candidates;
use crate::ids::{DiskId, PartitionId};
use crate::time::WallTime;
use crate::zoo::{Bug, planted};

/// Requests for a partition beyond what its state requires.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Wish {
    /// The leader, if it reported a slow ISR member that cannot be removed. Another replica should
    /// try to lead.
    pub(super) complainer: Option<DiskId>,
    /// The preferred leader, although the current one could continue.
    pub(super) leader: Option<DiskId>,
    /// The node for a new replica, which will replace the one on the most loaded node.
    pub(super) holder: Option<DiskId>,
}

/// The inputs of the decision: the metadata with failed nodes marked down, and the ISR members that
/// have lost acknowledged entries.
pub(super) struct Judge<'a> {
    pub(super) view: &'a View,
    pub(super) damaged: &'a BTreeSet<(PartitionId, DiskId)>,
}

impl Judge<'_> {
    /// Returns whether a node is up and not being decommissioned.
    pub(super) fn stays(&self, disk: DiskId) -> bool {
        self.view.nodes.get(&disk).is_some_and(|node| node.takes_partitions())
    }

    fn is_whole(&self, partition: &Partition, member: &Member) -> bool {
        member.is_electable() && !self.damaged.contains(&(partition.id, member.disk))
    }

    /// Returns whether a node is a live ISR member with every acknowledged entry.
    pub(super) fn counts(&self, partition: &Partition, disk: DiskId) -> bool {
        let member = partition.member(disk);
        member.is_some_and(|one| self.view.is_live(&one) && self.is_whole(partition, &one))
    }

    /// Returns whether the partition has a leader that can continue.
    pub(super) fn is_led(&self, partition: &Partition) -> bool {
        partition.led_by().is_some_and(|leader| self.counts(partition, leader))
    }

    /// Returns whether a node is a live ISR member that is still backfilling, according to the
    /// metadata.
    fn is_tail(&self, partition: &Partition, disk: DiskId) -> bool {
        let member = partition.member(disk);
        member.is_some_and(|one| one.standing == Standing::Tail && self.view.is_live(&one))
    }

    /// Returns the candidates for leadership, whose log ends are requested. Normally these are the
    /// live, complete ISR members. In an unclean election they are all live replicas. If no
    /// complete member is live, they are the backfilling members, which may have finished by now.
    pub(super) fn candidates(&self, partition: &Partition) -> impl Iterator<Item = DiskId> {
        let is_forsaken = self.view.is_forsaken(partition);
        let is_held = self.is_held(partition);
        partition.replicas.iter().copied().filter(move |disk| match (is_forsaken, is_held) {
            (true, _) => self.view.is_up(*disk),
            (false, true) => self.counts(partition, *disk),
            (false, false) => self.is_tail(partition, *disk),
        })
    }

    /// Returns whether any live ISR member has every acknowledged entry.
    fn is_held(&self, partition: &Partition) -> bool {
        partition.members().any(|disk| self.counts(partition, disk))
    }

    /// Chooses the leader in an unclean election: the replica with the greatest intact log, if its
    /// node is up. Every ISR member that is not retired must have responded. One member that has
    /// synced all committed entries must have an intact log, so that any greater log has those
    /// entries too.
    fn most_trusted(&self, partition: &Partition, ends: &Ends) -> Option<DiskId> {
        let mut there = partition.members().filter(|disk| self.view.nodes.contains_key(disk));
        let is_whole = |one: &Member| ends.get(&one.disk).is_some_and(|end| !end.damaged);
        let mut holders = partition.in_sync.iter().filter(|one| one.holds_committed());
        if !there.all(|disk| ends.contains_key(&disk)) || !holders.any(is_whole) {
            return None;
        }
        let whole = ends.iter().filter(|(_, end)| !end.damaged);
        let most = whole
            .max_by_key(|(disk, end)| (end.epoch, end.last, std::cmp::Reverse(**disk)))
            .map(|(disk, _)| *disk);
        most.filter(|disk| partition.replicas.contains(disk) && self.view.is_up(*disk))
    }

    /// Returns whether a partition must be checked again later, even if nothing can be done for it
    /// now.
    pub(super) fn is_unwell(&self, partition: &Partition) -> bool {
        let wanted = self.view.replicas_wanted(&partition.config);
        let staying = partition.replicas.iter().filter(|disk| self.stays(**disk)).count();
        let counts = |disk: &DiskId| self.counts(partition, *disk);
        !self.is_led(partition)
            || staying != wanted
            || partition.replicas.len() != wanted
            || !partition.replicas.iter().all(counts)
    }

    /// Returns the partition's placement key.
    pub(super) fn key(partition: &Partition) -> u64 {
        crate::cluster::topic::key(&partition.topic, partition.number).slot()
    }

    /// Returns the replicas that the partition should end up with, chosen from those on nodes that
    /// are up and staying.
    pub(super) fn kept(&self, partition: &Partition, places: &Candidates) -> Vec<DiskId> {
        let wanted = self.view.replicas_wanted(&partition.config);
        let staying = partition.replicas.iter().copied().filter(|disk| self.stays(*disk));
        let mut kept: Vec<DiskId> = staying.collect();
        if kept.len() > wanted {
            // Ties favour the leader, and then in-sync replicas.
            let leads = |disk: &DiskId| Some(*disk) == partition.led_by();
            kept.sort_by_key(|disk| (!leads(disk), !self.counts(partition, *disk)));
        }
        // Drop replicas on full disks first, which frees space there.
        let full = |kept: &[DiskId]| kept.iter().rposition(|disk| self.view.is_full(*disk));
        while kept.len() > wanted
            && let Some(at) = full(&kept).or_else(|| places.surplus(&kept))
        {
            kept.remove(at);
        }
        kept
    }

    /// Returns whether `kept` meets the replication factor and is fully in sync, so that no other
    /// replica is needed.
    fn suffices(&self, partition: &Partition, kept: &[DiskId]) -> bool {
        kept.len() >= self.view.replicas_wanted(&partition.config)
            && kept.iter().all(|disk| self.counts(partition, *disk))
    }

    /// Returns whether the partition needs a new leader.
    pub(super) fn must_elect(&self, partition: &Partition, wish: &Wish) -> bool {
        !self.is_led(partition) || wish.complainer.is_some()
    }

    /// Returns whether a new leader is needed or preferred.
    pub(super) fn elects(&self, partition: &Partition, wish: &Wish, kept: &[DiskId]) -> bool {
        let gives_way = || !kept.contains(&partition.leader) && self.suffices(partition, kept);
        self.must_elect(partition, wish) || wish.leader.is_some() || gives_way()
    }

    /// Returns whether an ISR member or a replica should be removed under the current leader.
    pub(super) fn thins(&self, partition: &Partition, kept: &[DiskId]) -> bool {
        let drops = || partition.replicas.iter().any(|disk| !kept.contains(disk));
        self.is_led(partition)
            && (self.suffices(partition, kept) && kept.contains(&partition.leader) && drops()
                || !self.rid(partition, partition.leader).0.is_empty())
    }

    /// Decides the partition's change, given the replicas to keep. Returns `None` if nothing needs
    /// to change.
    pub(super) fn rule(
        &self,
        partition: &Partition,
        wish: &Wish,
        kept: &[DiskId],
        ends: &Ends,
        time: WallTime,
        places: &mut Candidates,
    ) -> Option<Ruling> {
        let Partition { id, epoch, version, .. } = *partition;
        let leader = if self.must_elect(partition, wish) {
            self.best(partition, wish.complainer, ends)
        } else if self.elects(partition, wish, kept) {
            self.successor(partition, wish, kept, ends)
        } else {
            None
        };
        let leads = leader.unwrap_or(partition.leader);
        let filled = leader.filter(|disk| self.is_tail(partition, *disk)).into_iter().collect();
        let (mut removed, lost) = self.rid(partition, leads);
        let mut dropped = Vec::new();
        if !ends.contains_key(&leads) {
            // The leader did not respond and may be down too. A removed member could be the last
            // complete replica.
            removed.clear();
        } else if self.suffices(partition, kept) && kept.contains(&leads) {
            // The outgoing leader keeps its replica for now. It responds to its in-flight requests
            // once it learns their outcome from the new leader.
            let gives_way = leader.map(|_| partition.leader).filter(|disk| self.view.is_up(*disk));
            let goes = |disk: &&DiskId| {
                !kept.contains(disk) && !lost.contains(disk) && Some(**disk) != gives_way
            };
            dropped.extend(partition.replicas.iter().filter(goes));
            dropped.iter().for_each(|disk| places.give_up(*disk));
            let counts = |disk: &&DiskId| partition.member(**disk).is_some();
            removed.extend(dropped.iter().filter(counts));
            removed.sort_unstable();
            removed.dedup();
        }
        // A new replica needs a leader to copy from.
        let mut placed = Vec::new();
        if leader.is_some() || !self.view.is_leaderless(partition) {
            let room = REPLICAS_MAX - (partition.replicas.len() - dropped.len());
            // If no node accepts partitions, do not fall back on nodes that are leaving.
            let anybody = places.nodes().iter().any(|node| self.stays(node.disk));
            let missing = if anybody { self.missing(partition, &removed, time) } else { 0 };
            let count = missing.min(room);
            placed = places.choose_beside(Self::key(partition), &partition.replicas, count);
            let fits = |to: &DiskId| {
                room > 0 && count == 0 && !partition.replicas.contains(to) && self.stays(*to)
            };
            if let Some(to) = wish.holder.filter(fits) {
                places.take(to);
                placed.push(to);
            }
        }
        let ruling = Ruling {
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
        let live = |member: &Member| self.view.is_live(member);
        let freezes = !partition.frozen && !partition.in_sync.iter().all(live);
        let says = ruling.leader.is_some()
            || [&ruling.removed, &ruling.lost, &ruling.placed, &ruling.dropped]
                .iter()
                .any(|part| !part.is_empty());
        (says || freezes).then_some(ruling)
    }

    /// Returns the candidate with the greatest log. Candidates that did not respond rank below
    /// those that did, and the leader that reported a slow member is never chosen.
    fn best(
        &self,
        partition: &Partition,
        complainer: Option<DiskId>,
        ends: &Ends,
    ) -> Option<DiskId> {
        if self.view.is_forsaken(partition) {
            return self.most_trusted(partition, ends);
        }
        // A backfilling replica may lead once it reports that it is complete.
        let is_whole = |disk: &DiskId| ends.get(disk).is_some_and(|end| !end.damaged);
        let may = |disk: &DiskId| !self.is_tail(partition, *disk) || is_whole(disk);
        let best = self.candidates(partition).filter(may).max_by_key(|disk| {
            let end = ends.get(disk).map(|end| (end.epoch, end.last));
            (Some(*disk) != complainer, end, std::cmp::Reverse(*disk))
        });
        best.filter(|best| Some(*best) != complainer)
    }

    /// Chooses the successor of a healthy leader from the candidates that reported their log end.
    fn successor(
        &self,
        partition: &Partition,
        wish: &Wish,
        kept: &[DiskId],
        ends: &Ends,
    ) -> Option<DiskId> {
        let fits = |disk: &DiskId| match wish.leader {
            Some(wanted) => *disk == wanted,
            None => kept.contains(disk),
        };
        let others = self.candidates(partition).filter(|disk| *disk != partition.leader);
        let said = others.filter(fits).filter_map(|disk| Some((ends.get(&disk)?, disk)));
        let best = said.max_by_key(|(end, disk)| (end.epoch, end.last, std::cmp::Reverse(*disk)));
        best.map(|(_, disk)| disk)
    }

    /// Returns the members to remove from the ISR, and those to mark as lost because they cannot be
    /// removed.
    fn rid(&self, partition: &Partition, leader: DiskId) -> (Vec<DiskId>, Vec<DiskId>) {
        let is_damaged = |one: &Member| {
            one.holds_committed() && self.damaged.contains(&(partition.id, one.disk))
        };
        let is_dead = |one: &Member| !self.view.is_live(one);
        let those = |which: &dyn Fn(&Member) -> bool| {
            let those = partition.in_sync.iter().filter(|one| which(one) && one.disk != leader);
            those.map(|one| one.disk).collect::<Vec<DiskId>>()
        };
        let may_go = |removed: &[DiskId]| {
            let left = partition.in_sync.iter().filter(|one| !removed.contains(&one.disk));
            let left: Vec<Member> = left.copied().collect();
            self.view.is_enough(&left, partition.min_in_sync)
        };
        let damaged = those(&is_damaged);
        let all = those(&|one| is_damaged(one) || is_dead(one));
        let leads_on = partition.member(leader).filter(|one| is_damaged(one)).map(|one| one.disk);
        // A corrupt leader without an alternative keeps leading: no replica has more, and its
        // intact entries stay readable.
        let is_other = self.view.is_forsaken(partition) || self.is_held(partition);
        let leads_on: Vec<DiskId> = leads_on.filter(|_| is_other).into_iter().collect();
        if leads_on.is_empty() && may_go(&all) {
            (all, Vec::new())
        } else if leads_on.is_empty() && may_go(&damaged) {
            (damaged, Vec::new())
        } else {
            (Vec::new(), damaged.into_iter().chain(leads_on).collect())
        }
    }

    /// Returns the number of replicas to add. If the partition cannot commit, all missing replicas
    /// count. Otherwise a node that is down gets time to return, but a leaving node is replaced at
    /// once.
    fn missing(&self, partition: &Partition, removed: &[DiskId], time: WallTime) -> usize {
        let wanted = self.view.replicas_wanted(&partition.config);
        let staying = partition.replicas.iter().filter(|disk| self.stays(**disk)).count();
        let mut left = partition.in_sync.iter().filter(|one| !removed.contains(&one.disk));
        let freezes = left.any(|one| !self.view.is_live(one));
        let gone = |disk: &DiskId| match self.view.nodes.get(disk) {
            Some(node) => {
                let is_gone = |since| freezes || is_away(since, time);
                node.leaving.is_some() || node.down.is_some_and(is_gone)
            }
            None => true,
        };
        let gone = partition.replicas.iter().filter(|disk| gone(disk)).count();
        let gone = if planted(Bug::LostCopiesStayLost) { 0 } else { gone };
        let never_made = wanted.saturating_sub(partition.replicas.len());
        wanted.saturating_sub(staying).min(gone + never_made)
    }
}
