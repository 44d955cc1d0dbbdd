//! Rebalancing: moves replicas to nodes that have fewer, and then leadership to nodes that lead
//! fewer partitions.
//!
//! A move starts by adding a replica. Once that is in sync, the replica on the most loaded node is
//! dropped (`Elector::replicas_to_keep`). A move therefore has no state of its own, and the next
//! controller continues it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::is_away;
use super::leads::Leads;
use super::ruling::{Judge, Wish};
use crate::cluster::metadata::{Member, Partition, REPLICATION_LEVEL, View};
use crate::cluster::placement;
use crate::cluster::placement::{Candidate, Candidates, moves};
use crate::ids::{ChangeIndex, DiskId, PartitionId};
use crate::time::{Time, WallTime};

/// The time for which the set of nodes must be stable before rebalancing starts.
pub const BALANCE_AFTER: Duration = Duration::from_secs(5);
/// The interval between rebalancing steps.
pub const BALANCE_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of concurrent replica moves, and of leadership transfers in one step.
pub const MOVES_MAX: usize = 16;
/// The time for which a node gets no more leaderships after it reported a slow ISR as leader, or
/// did not respond as a candidate.
pub const SLOW_REST: Duration = Duration::from_secs(300);

/// The time for which rebalancing adds no replicas to a node whose disk was full. The disk would
/// fill up again and shed them.
const FULL_REST: Duration = Duration::from_secs(3_600);

/// The state of rebalancing.
#[derive(Debug, Default)]
pub(super) struct Balance {
    /// The earliest time for the next move.
    at: Time,
    /// The time of the last step.
    looked: Option<Time>,
    /// The metadata version at which there was nothing to move.
    even: Option<ChangeIndex>,
    /// The replica count of each node when no further improvement was possible.
    stuck: Vec<(DiskId, u64)>,
    /// Slow nodes, each with the time until which it gets no more leaderships.
    slow: BTreeMap<DiskId, Time>,
    /// Nodes whose disks are or were full, each with the time until which it gets no more replicas.
    full: BTreeMap<DiskId, Time>,
}

impl Balance {
    /// Postpones rebalancing after the set of nodes has changed, so that failover goes first.
    pub(super) fn wait(&mut self, now: Time) {
        self.at = now + BALANCE_AFTER;
        self.stuck.clear();
    }

    /// Skips the settling delay and the full-disk cooldowns.
    pub(super) fn hurry(&mut self) {
        (self.at, self.even) = (Time(0), None);
        self.stuck.clear();
        self.full.clear();
    }

    /// Excludes a slow or unresponsive node from new leaderships for `SLOW_NODE_COOLDOWN`.
    pub(super) fn is_slow(&mut self, disk: DiskId, now: Time) {
        self.slow.insert(disk, now + SLOW_REST);
    }

    /// Returns the moves to start now.
    pub(super) fn plan(
        &mut self,
        judge: &Judge<'_>,
        (now, time): (Time, WallTime),
    ) -> BTreeMap<PartitionId, Wish> {
        let view = judge.view;
        if self.looked.is_some_and(|at| now < at + BALANCE_INTERVAL) {
            return BTreeMap::new();
        }
        let resting = (self.slow.len(), self.full.len());
        self.slow.retain(|disk, until| *until > now && view.nodes.contains_key(disk));
        self.full.retain(|disk, until| *until > now && view.nodes.contains_key(disk));
        if (self.slow.len(), self.full.len()) != resting {
            (self.even, self.stuck) = (None, Vec::new());
        }
        let full = view.nodes.iter().filter(|(_, node)| node.is_full);
        self.full.extend(full.map(|(disk, _)| (*disk, now + FULL_REST)));
        let relieved = self.relieve(judge);
        if !relieved.is_empty() {
            self.looked = Some(now);
            return relieved;
        }
        if now < self.at || self.even == Some(view.version) {
            return BTreeMap::new();
        }
        self.looked = Some(now);
        if view.level < REPLICATION_LEVEL || !is_calm(view, time) {
            return BTreeMap::new();
        }
        let places = Candidates::of(view);
        let mut wishes = self.copies(judge, &places);
        if wishes.is_empty() {
            let may_take = |disk| self.may_lead(disk, view);
            wishes = Leads::of(judge, &places, &may_take).plan();
        }
        self.even = wishes.is_empty().then_some(view.version);
        wishes
    }

    /// Returns whether a node may get more leaderships.
    fn may_lead(&self, disk: DiskId, view: &View) -> bool {
        !self.slow.contains_key(&disk) && !view.is_full(disk)
    }

    /// Moves leadership off nodes with full disks, which reject publishes, wherever the members
    /// with free space meet the minimum ISR.
    fn relieve(&self, judge: &Judge<'_>) -> BTreeMap<PartitionId, Wish> {
        let view = judge.view;
        if !view.nodes.values().any(|node| node.is_full) {
            return BTreeMap::new();
        }
        let all = || view.partitions.values();
        let mut leads: BTreeMap<DiskId, usize> = BTreeMap::new();
        all().for_each(|partition| *leads.entry(partition.leader).or_default() += 1);
        let led = all().filter(|one| view.is_full(one.leader));
        let wishes = led.filter_map(|partition| {
            let has_room = |member: &&Member| !view.is_full(member.disk);
            let roomy: Vec<Member> = partition.in_sync.iter().filter(has_room).copied().collect();
            let may = |disk: &DiskId| self.may_lead(*disk, view) && judge.counts(partition, *disk);
            let others = roomy.iter().map(|member| member.disk).filter(may);
            let next = others.min_by_key(|disk| leads.get(disk).copied().unwrap_or_default())?;
            let is_enough = view.is_enough(&roomy, partition.min_in_sync);
            let wish = Wish { leader: Some(next), ..Wish::default() };
            is_enough.then(|| {
                *leads.entry(next).or_default() += 1;
                (partition.id, wish)
            })
        });
        wishes.collect()
    }

    /// Plans replicas for zones that lack one and for underloaded nodes, up to the limit on
    /// concurrent moves.
    fn copies(&mut self, judge: &Judge<'_>, places: &Candidates) -> BTreeMap<PartitionId, Wish> {
        let view = judge.view;
        let comes = |partition: &&Arc<Partition>| {
            let is_whole = |disk| partition.member(disk).is_some_and(|one| one.is_electable());
            let comes =
                |disk: &DiskId| judge.stays(*disk) && !is_whole(*disk) && !view.is_full(*disk);
            // A leaderless partition cannot fill a new replica.
            judge.is_led(partition) && partition.replicas.iter().any(comes)
        };
        let moving = view.partitions.values().filter(comes).take(MOVES_MAX).count();
        if moving == MOVES_MAX {
            return BTreeMap::new();
        }
        let replaced = replace(judge, places.clone(), MOVES_MAX - moving);
        if !replaced.is_empty() {
            return replaced;
        }
        let has_room = |node: &&Candidate| !self.full.contains_key(&node.disk);
        let places = Candidates::new(places.nodes().iter().filter(has_room).cloned().collect());
        let held = places.nodes().iter().map(|node| (node.disk, node.held));
        let is_even = placement::are_even(places.nodes().iter().map(Candidate::fill));
        if is_even && !places.have_zones() || held.clone().eq(self.stuck.iter().copied()) {
            return BTreeMap::new();
        }
        // Replicas on disks that were full are left out of the balance.
        let owners = view.partitions.values().map(|partition| {
            let mut kept = judge.kept(partition, &places);
            kept.retain(|disk| !self.full.contains_key(disk));
            (partition.id, Judge::key(partition), kept)
        });
        let owners: Vec<_> = owners.collect();
        // A zone that appears to lack a replica may have one on such a disk.
        let rests = |one: &Partition| one.replicas.iter().any(|disk| self.full.contains_key(disk));
        let is_well =
            |id| view.partitions.get(&id).is_some_and(|one| !judge.is_unwell(one) && !rests(one));
        let moves = moves(&places, &owners, &is_well, MOVES_MAX - moving);
        if moves.is_empty() && moving == 0 {
            self.stuck = held.collect();
        }
        let wish = |to| Wish { holder: Some(to), ..Wish::default() };
        moves.into_iter().map(|step| (step.partition, wish(step.to))).collect()
    }

    /// Returns the size of the larger of the two cooldown maps.
    pub(super) fn resting(&self) -> usize {
        self.slow.len().max(self.full.len())
    }
}

/// Plans up to `limit` replacements for replicas that cannot catch up because their disk is full.
/// The old replica is dropped once the new one is in sync.
fn replace(judge: &Judge<'_>, mut places: Candidates, most: usize) -> BTreeMap<PartitionId, Wish> {
    let view = judge.view;
    if !view.nodes.values().any(|node| node.is_full) {
        return BTreeMap::new();
    }
    let is_stuck = |partition: &&Arc<Partition>| {
        // Leaving nodes wait for the other replicas, and any node that is down here has been down
        // for long.
        let staying = || partition.replicas.iter().filter(|disk| judge.stays(**disk));
        let counts = |disk: &DiskId| judge.counts(partition, *disk);
        let mut lacking = staying().filter(|disk| !counts(disk)).peekable();
        staying().count() <= view.replicas_wanted(&partition.config)
            && lacking.peek().is_some()
            && lacking.all(|disk| view.is_full(*disk))
    };
    let stuck = view.partitions.values().filter(is_stuck);
    let wishes = stuck.filter_map(|partition| {
        let chosen = places.choose_beside(Judge::key(partition), &partition.replicas, 1);
        let holder = chosen.into_iter().find(|disk| !view.is_full(*disk))?;
        Some((partition.id, Wish { holder: Some(holder), ..Wish::default() }))
    });
    wishes.take(most).collect()
}

/// Returns whether no node is down that may return soon.
fn is_calm(view: &View, time: WallTime) -> bool {
    view.nodes.values().filter_map(|node| node.down).all(|since| is_away(since, time))
}
