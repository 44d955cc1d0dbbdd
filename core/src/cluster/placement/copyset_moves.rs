//! Chooses a partition's copyset, and plans moves into the sets and between them.

use std::collections::{BTreeMap, BTreeSet};

use super::copysets::{Copyset, CopysetKind, Copysets, position};
use super::set_loads::{SetLoads, without};
use super::{Candidates, Move, moves, rank};
use crate::ids::{DiskId, PartitionId};
use crate::zoo::is_planted;

/// The cost of copying one replica, as a percentage of the mean load per node.
///
/// When a partition is assigned to a copyset, this cost is added to the set's load for each replica
/// that would have to be copied. This favours sets that already hold some of the replicas.
const COPY_PRICE_PERCENT: u64 = 12;
/// The gain that a move between sets needs for each replica that it copies, in the same unit.
const GAIN_PERCENT_MIN: u64 = 2;

/// A partition, as the planning of moves sees it.
#[derive(Clone, Debug)]
pub struct Placed {
    /// The partition.
    pub partition: PartitionId,
    /// Its placement key.
    pub key: u64,
    /// The kind of its sets.
    pub kind: CopysetKind,
    /// The replicas that it keeps.
    pub replicas: Vec<DiskId>,
    /// Whether it may move. If not, it only counts as load.
    pub is_movable: bool,
}

impl Candidates {
    /// Chooses up to `count` more replicas for a partition that has `owners`, from the best of
    /// `sets`, and adds them to the load. If every set has a node that is not a candidate, it
    /// chooses among all candidates.
    pub fn choose_in(
        &mut self,
        sets: &[Copyset],
        key: u64,
        owners: &[DiskId],
        count: usize,
    ) -> Vec<DiskId> {
        if count == 0 || sets.is_empty() {
            return self.choose_beside(key, owners, count);
        }
        let loads = SetLoads::new(self, |node| self.nodes[node].held);
        let usable: Vec<Vec<usize>> = sets.iter().filter_map(|set| self.indexes(set)).collect();
        let mut members: Vec<usize> =
            owners.iter().filter_map(|disk| self.index_of(*disk)).collect();
        let Some(set) = best_set(usable.iter(), &members, &loads, key) else {
            return self.choose_beside(key, owners, count);
        };

        // Until the rest of the set follows, the new replicas have to fit the present ones.
        let mut chosen = Vec::new();
        for _ in 0..count {
            let zone_replicas = |node: usize| {
                let zone = &self.nodes[node].zone;
                members.iter().filter(|other| self.nodes[**other].zone == *zone).count()
            };
            let best =
                without(set, &members).min_by_key(|it| (zone_replicas(*it), loads.level(*it)));
            let Some(best) = best else { break };
            members.push(best);
            chosen.push(self.nodes[best].disk);
        }
        chosen.iter().for_each(|disk| self.take(*disk));
        chosen
    }

    /// Returns the indexes of these nodes, if all are candidates.
    fn indexes(&self, disks: &[DiskId]) -> Option<Vec<usize>> {
        disks.iter().map(|disk| self.index_of(*disk)).collect()
    }
}

impl Move {
    /// Returns the moves that take a partition from some nodes to as many others.
    #[must_use]
    pub fn between(partition: PartitionId, from: &[DiskId], to: &[DiskId]) -> Vec<Self> {
        let pairs = without(from, to).zip(without(to, from));
        pairs.map(|(from, to)| Self { partition, from, to }).collect()
    }
}

/// Plans the moves of up to `limit` partitions, and returns those of each together. Calling it
/// again after they complete returns the rest.
///
/// Partitions that are outside their sets go first, and then those that improve the balance.
/// Partitions without a usable set go last, one replica at a time.
#[must_use]
pub fn plan_moves(
    candidates: &Candidates,
    copysets: &Copysets,
    partitions: &[Placed],
    limit: usize,
) -> Vec<Vec<Move>> {
    let mut planner = SetMovePlanner::new(candidates, copysets, partitions, limit);
    if !is_planted("scattered-replicas-stay") {
        planner.gather_strays();
    }
    planner.balance();
    if !planner.moves.is_empty() || planner.without_set.is_empty() {
        return planner.moves;
    }
    let owners = partitions.iter().map(|it| (it.partition, it.key, it.replicas.clone()));
    let is_movable = |partition| planner.without_set.binary_search(&partition).is_ok();
    let single = moves(candidates, &owners.collect::<Vec<_>>(), &is_movable, limit);
    single.into_iter().map(|step| vec![step]).collect()
}

/// Returns the set that costs the least for a partition that is on the nodes `members`.
fn best_set<'a>(
    sets: impl Iterator<Item = &'a Vec<usize>>,
    members: &[usize],
    loads: &SetLoads,
    key: u64,
) -> Option<&'a Vec<usize>> {
    let price = loads.mean_level() * COPY_PRICE_PERCENT / 100;
    let cost = |node: &usize| {
        if members.contains(node) { loads.level(*node) } else { loads.next_level(*node) + price }
    };
    let ranked = sets.zip(0..).min_by_key(|(set, number)| {
        (set.iter().map(cost).sum::<u64>(), rank::mix(key ^ rank::mix(*number)))
    });
    ranked.map(|(set, _)| set)
}

/// A set whose nodes are all candidates.
struct UsableSet<'a> {
    members: Vec<usize>,
    /// The partitions on it that may still move.
    movable: Vec<&'a Placed>,
}

/// The state of planning, including the moves so far.
struct SetMovePlanner<'a> {
    candidates: &'a Candidates,
    loads: SetLoads,
    /// The sets of each kind, by their index in the copysets.
    usable: BTreeMap<CopysetKind, BTreeMap<usize, UsableSet<'a>>>,
    /// The movable partitions that are outside their sets.
    strays: Vec<&'a Placed>,
    /// The movable partitions for which no set is usable, sorted.
    without_set: Vec<PartitionId>,
    moves: Vec<Vec<Move>>,
    limit: usize,
}

impl<'a> SetMovePlanner<'a> {
    fn new(
        candidates: &'a Candidates,
        copysets: &Copysets,
        partitions: &'a [Placed],
        limit: usize,
    ) -> Self {
        let mut usable: BTreeMap<CopysetKind, BTreeMap<usize, UsableSet<'a>>> = BTreeMap::new();
        // The nodes that have sets of a kind, but no usable one.
        let mut blocked = BTreeSet::new();
        for kind in CopysetKind::ALL {
            let sets = copysets.of(kind);
            blocked.extend(sets.iter().flatten().map(|disk| (kind, *disk)));
            for (index, set) in sets.iter().enumerate() {
                let Some(members) = candidates.indexes(set) else { continue };
                set.iter().for_each(|disk| _ = blocked.remove(&(kind, *disk)));
                let set = UsableSet { members, movable: Vec::new() };
                usable.entry(kind).or_default().insert(index, set);
            }
        }

        let mut held = vec![0; candidates.nodes().len()];
        let mut strays = Vec::new();
        let mut without_set = Vec::new();
        for placed in partitions {
            let nodes = placed.replicas.iter().filter_map(|disk| candidates.index_of(*disk));
            nodes.for_each(|node| held[node] += 1);
            if !placed.is_movable {
                continue;
            }
            let Some(sets) = usable.get_mut(&placed.kind) else {
                without_set.push(placed.partition);
                continue;
            };
            let index = position(copysets.of(placed.kind), &placed.replicas);
            match index.and_then(|index| sets.get_mut(&index)) {
                Some(set) => set.movable.push(placed),
                // A new node whose sets all have a full disk keeps what it has taken from those.
                None if placed
                    .replicas
                    .iter()
                    .any(|disk| blocked.contains(&(placed.kind, *disk))) =>
                {
                    without_set.push(placed.partition);
                }
                None => strays.push(placed),
            }
        }
        without_set.sort_unstable();
        let loads = SetLoads::new(candidates, |node| held[node]);
        Self { candidates, loads, usable, strays, without_set, moves: Vec::new(), limit }
    }

    /// Moves the partitions that are outside their sets into them.
    fn gather_strays(&mut self) {
        for placed in std::mem::take(&mut self.strays).into_iter().take(self.limit) {
            let Some(from) = self.candidates.indexes(&placed.replicas) else { continue };
            let sets = self.usable[&placed.kind].values().map(|set| &set.members);
            if let Some(to) = best_set(sets, &from, &self.loads, placed.key).cloned() {
                self.add_move(placed, &from, &to);
            }
        }
    }

    /// Moves partitions from the most to the least loaded sets, while that gains enough.
    fn balance(&mut self) {
        for kind in CopysetKind::ALL {
            while self.moves.len() < self.limit
                && let Some([from, to]) = self.next_pair(kind)
                && let Some(sets) = self.usable.get_mut(&kind)
                && let Some(placed) = sets.get_mut(&from).and_then(|set| set.movable.pop())
            {
                let [from, to] = [from, to].map(|index| sets[&index].members.clone());
                self.add_move(placed, &from, &to);
            }
        }
    }

    /// Returns the indexes of the next source and target among the sets of a kind.
    fn next_pair(&self, kind: CopysetKind) -> Option<[usize; 2]> {
        let mut sets: Vec<_> = self.usable.get(&kind)?.iter().collect();
        sets.sort_by_cached_key(|(_, set)| self.loads.of_set(&set.members));
        let gain_min = self.loads.mean_level() * GAIN_PERCENT_MIN / 100;
        let sources = sets.iter().rev().filter(|(_, set)| !set.movable.is_empty());
        for (from, source) in sources {
            let level = self.loads.of_set(&source.members);
            let lighter =
                sets.iter().take_while(|(_, set)| self.loads.of_set(&set.members) < level);
            for (to, target) in lighter {
                let copies = without(&target.members, &source.members).count() as u64;
                if self.loads.gain(&source.members, &target.members) > gain_min * copies {
                    return Some([**from, **to]);
                }
            }
        }
        None
    }

    fn add_move(&mut self, placed: &Placed, from: &[usize], to: &[usize]) {
        self.loads.transfer(from, to, 1);
        let disks: Vec<DiskId> =
            to.iter().map(|node| self.candidates.nodes()[*node].disk).collect();
        self.moves.push(Move::between(placed.partition, &placed.replicas, &disks));
    }
}
