//! Plans replica moves after nodes join or leave: as few as are needed to restore the balance.
//!
//! Hashing all partitions again would not be enough. Because placement limits the load of each
//! node, a new node would then also move replicas between the old ones.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Candidate, Candidates, WeightedLoad, rank};
use crate::ids::{DiskId, PartitionId};
use crate::zoo::is_planted;

/// The move of one replica to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Move {
    /// The partition.
    pub partition: PartitionId,
    /// The source node.
    pub from: DiskId,
    /// The target node.
    pub to: DiskId,
}

/// The state of planning, including the moves so far.
struct MovePlanner<'a> {
    nodes: BTreeMap<DiskId, &'a Candidate>,
    held: BTreeMap<DiskId, BTreeMap<PartitionId, u64>>,
    owners: BTreeMap<PartitionId, Vec<DiskId>>,
    moves: Vec<Move>,
    moved: BTreeSet<PartitionId>,
    /// The partitions that may move from a node into a zone, and those that may move from one node
    /// to another, best first. Only a partition's own move changes that, so each list is made once.
    by_zone: BTreeMap<(DiskId, &'a str), Vec<(PartitionId, u64)>>,
    by_target: BTreeMap<(DiskId, DiskId), VecDeque<PartitionId>>,
    /// Whether a partition may be moved.
    is_movable: &'a dyn Fn(PartitionId) -> bool,
    limit: usize,
}

/// Plans up to `limit` moves. Calling it again after they complete returns the rest.
///
/// It first moves replicas off nodes that are not candidates, then out of shared zones into zones
/// without one, and then balances the load. Each node ends within one replica of its fair share, as
/// far as zones allow.
///
/// A replica moves at most once, to a node without a replica of its partition and, if possible, to
/// a zone without one. Partitions that are not movable only count as load.
#[must_use]
pub fn moves(
    candidates: &Candidates,
    owners: &[(PartitionId, u64, Vec<DiskId>)],
    is_movable: &dyn Fn(PartitionId) -> bool,
    limit: usize,
) -> Vec<Move> {
    let nodes: BTreeMap<_, _> = candidates.nodes().iter().map(|node| (node.disk, node)).collect();
    let mut held: BTreeMap<_, BTreeMap<_, _>> =
        nodes.keys().map(|disk| (*disk, BTreeMap::new())).collect();
    for (partition, key, disks) in owners {
        for disk in disks {
            held.entry(*disk).or_default().insert(*partition, *key);
        }
    }
    let owners = owners.iter().map(|(partition, _, disks)| (*partition, disks.clone())).collect();
    let mut plan = MovePlanner {
        nodes,
        held,
        owners,
        moves: Vec::new(),
        moved: BTreeSet::new(),
        by_zone: BTreeMap::new(),
        by_target: BTreeMap::new(),
        is_movable,
        limit,
    };
    if !plan.nodes.is_empty() {
        plan.evacuate();
        if !is_planted("crowded-zones-stay") {
            plan.spread_zones();
        }
        plan.balance_load();
    }
    plan.moves
}

impl MovePlanner<'_> {
    /// Moves replicas from nodes that are not candidates to the least loaded nodes.
    fn evacuate(&mut self) {
        let gone = self.held.iter().filter(|(disk, _)| !self.nodes.contains_key(disk));
        let gone: Vec<_> = gone
            .flat_map(|(disk, held)| held.iter().map(|(partition, key)| (*disk, *partition, *key)))
            .collect();
        for (from, partition, key) in gone {
            let targets = self.nodes.values().filter(|node| self.fits(partition, from, node));
            let best = targets.min_by(|a, b| {
                let zone_replicas = |node: &Candidate| self.zone_replicas(partition, from, node);
                let load = self.load(a.disk).compare(&self.load(b.disk));
                let ranked = rank::rank(key, a).compare(&rank::rank(key, b));
                zone_replicas(a).cmp(&zone_replicas(b)).then(load).then(ranked)
            });
            if let Some(to) = best.map(|node| node.disk) {
                self.add_move(Move { partition, from, to });
            }
        }
    }

    /// Moves replicas of a partition that share a zone to zones with fewer of its replicas.
    fn spread_zones(&mut self) {
        let partitions: Vec<PartitionId> = self.owners.keys().copied().collect();
        let mut zones: Vec<&Candidate> = self.nodes.values().copied().collect();
        zones.sort_by(|one, other| one.zone.cmp(&other.zone));
        zones.dedup_by(|one, other| one.zone == other.zone);
        if zones.len() < 2 {
            return;
        }
        for partition in partitions {
            if let Some(next) = self.next_spread(partition, &zones) {
                self.add_move(next);
            }
        }
    }

    /// Returns a move from the partition's most crowded zone to the least loaded node of a zone
    /// with fewer replicas. `zones` has one node of each zone.
    fn next_spread(&self, partition: PartitionId, zones: &[&Candidate]) -> Option<Move> {
        if self.moves.len() >= self.limit || self.is_fixed(partition) {
            return None;
        }
        let owners = self.owners[&partition].iter().filter_map(|disk| self.nodes.get(disk));
        let from = owners.max_by(|a, b| {
            let zone_replicas = |node: &Candidate| self.zone_replicas(partition, node.disk, node);
            zone_replicas(a)
                .cmp(&zone_replicas(b))
                .then(self.load(a.disk).compare(&self.load(b.disk)))
        })?;
        let zone_replicas = |node: &Candidate| self.zone_replicas(partition, from.disk, node);
        // With fewer zones than replicas, every partition is crowded. That must not cost each one a
        // pass over the nodes.
        let crowding = zone_replicas(from);
        if crowding == 0 || zones.iter().all(|node| zone_replicas(node) >= crowding) {
            return None;
        }
        let targets = self.nodes.values().filter(|node| self.fits(partition, from.disk, node));
        let targets = targets.filter(|node| zone_replicas(node) < crowding);
        let to = targets.min_by(|a, b| {
            let load = self.load(a.disk).compare(&self.load(b.disk));
            zone_replicas(a).cmp(&zone_replicas(b)).then(load)
        })?;
        Some(Move { partition, from: from.disk, to: to.disk })
    }

    /// Returns whether a partition is not movable or already has a planned move.
    fn is_fixed(&self, partition: PartitionId) -> bool {
        !(self.is_movable)(partition) || self.moved.contains(&partition)
    }

    /// Moves replicas from the most to the least loaded nodes until no move improves the balance.
    fn balance_load(&mut self) {
        while self.moves.len() < self.limit {
            let Some(next) = self.next_balancing_move() else { return };
            self.add_move(next);
        }
    }

    fn next_balancing_move(&mut self) -> Option<Move> {
        let mut loads: Vec<_> = self.nodes.keys().map(|disk| (*disk, self.load(*disk))).collect();
        loads.sort_by(|(a, one), (b, other)| one.compare(other).then(a.cmp(b)));
        for &(to, target_load) in &loads {
            for &(from, source_load) in loads.iter().rev() {
                if from == to || !source_load.may_give_to(&target_load) {
                    break;
                }
                if let Some(found) = self.best_move(from, to) {
                    return Some(found);
                }
            }
        }
        None
    }

    /// Chooses a replica to move from node `from` to node `to`: of those that may move, the one
    /// whose partition gives `to` the best rendezvous rank.
    fn best_move(&mut self, from: DiskId, to: DiskId) -> Option<Move> {
        if !self.by_target.contains_key(&(from, to)) {
            self.rank_partitions(from, to);
        }
        let ranked = self.by_target.get_mut(&(from, to))?;
        while let Some(partition) = ranked.pop_front() {
            if !self.moved.contains(&partition) {
                return Some(Move { partition, from, to });
            }
        }
        None
    }

    fn rank_partitions(&mut self, from: DiskId, to: DiskId) {
        let node = self.nodes[&to];
        let route = (from, node.zone.as_str());
        let movable =
            self.by_zone.remove(&route).unwrap_or_else(|| self.movable_into_zone(from, node));
        let fitting = movable.iter().filter(|(partition, _)| self.fits(*partition, from, node));
        let mut ranked: Vec<_> =
            fitting.map(|&(partition, key)| (rank::rank(key, node), partition)).collect();
        ranked.sort_by(|(one, _), (other, _)| one.compare(other));
        self.by_target.insert((from, to), ranked.into_iter().map(|(_, id)| id).collect());
        self.by_zone.insert(route, movable);
    }

    /// Returns the movable partitions of `from` that would not crowd the zone of `node`, with their
    /// keys.
    fn movable_into_zone(&self, from: DiskId, node: &Candidate) -> Vec<(PartitionId, u64)> {
        let held = self.held[&from].iter().map(|(partition, key)| (*partition, *key));
        let movable = held.filter(|&(partition, _)| {
            let crowding = |node: &Candidate| self.zone_replicas(partition, from, node);
            crowding(node) <= crowding(self.nodes[&from]) && !self.is_fixed(partition)
        });
        movable.collect()
    }

    fn fits(&self, partition: PartitionId, from: DiskId, node: &Candidate) -> bool {
        node.disk != from && !self.owners[&partition].contains(&node.disk)
    }

    /// Returns the number of the partition's replicas in the zone of `node`, not counting the
    /// replica on `from`.
    fn zone_replicas(&self, partition: PartitionId, from: DiskId, node: &Candidate) -> usize {
        let others = self.owners[&partition].iter().filter(|other| **other != from);
        let zones = others.filter_map(|other| self.nodes.get(other)).map(|other| &other.zone);
        zones.filter(|zone| **zone == node.zone).count()
    }

    fn load(&self, disk: DiskId) -> WeightedLoad {
        let held = self.held.get(&disk).map_or(0, BTreeMap::len) as u64;
        WeightedLoad { held, weight: self.nodes.get(&disk).map_or(1, |node| node.weight) }
    }

    fn add_move(&mut self, next: Move) {
        let Move { partition, from, to } = next;
        if self.moves.len() >= self.limit {
            return;
        }
        let key = self.held.get_mut(&from).and_then(|held| held.remove(&partition));
        let key = key.expect("the source node has the replica");
        self.held.entry(to).or_default().insert(partition, key);
        let owners = self.owners.get_mut(&partition).expect("the partition has replicas");
        owners.iter_mut().filter(|owner| **owner == from).for_each(|owner| *owner = to);
        self.moved.insert(partition);
        self.moves.push(next);
    }
}
