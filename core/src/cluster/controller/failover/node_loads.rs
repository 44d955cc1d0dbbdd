//! The bytes per second that each node leads or replicates, and the search for moves that even
//! them out (rules B2 and B3).
//!
//! A node's *share* of the load is proportional to its capacity, and its *level* is its load
//! relative to that share. A node that stays above 110 % for `MOVE_AFTER` sheds load until it is
//! down to 105 %. One that stays below 85 % takes load until it reaches 90 %. The wait, and the gap
//! between starting and stopping, keep noise from moving partitions. The lower limit is needed for
//! new nodes: when one joins twelve even nodes, they are only at 108 %, and none would shed.
//!
//! The target of a move must end clearly below the source's former level, so under steady demand no
//! placement recurs. Otherwise a partition that is larger than a share would overload every node
//! that gets it, and move forever. For a move to another copyset, this holds for the mean levels of
//! its targets and its sources.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::cluster::metadata::Partition;
use crate::cluster::placement::{Candidates, Move};
use crate::ids::DiskId;
use crate::time::Time;
use crate::zoo::is_planted;

/// The level of a node that carries exactly the share of the load that its weight calls for.
const FAIR: u64 = 10_000;
/// The level above which a node starts to shed load, and the level at which it stops.
const SHED_ABOVE: u64 = 11_000;
const SHED_UNTIL: u64 = 10_500;
/// The level below which a node starts to take load from those above `FAIR`, and the level at which
/// it stops.
const TAKE_BELOW: u64 = 8_500;
const TAKE_UNTIL: u64 = 9_000;
/// The time for which a node must stay above `SHED_ABOVE` or below `TAKE_BELOW` before load moves.
const MOVE_AFTER: Duration = Duration::from_secs(10);
/// After a move, the target must be below the source's former level by this much, and by a tenth
/// of what moved.
const GAIN_MIN: u64 = 200;
const GAIN_MIN_OF_MOVED: u64 = 10;

/// A partition that may move, with its demand in bytes per second.
pub(super) type Movable<'a> = (&'a Partition, u64);

/// Returns the ways in which a partition's load may leave a node. Each is the move of one replica
/// or leadership, or the moves to another copyset.
pub(super) type Options<'a> = dyn Fn(&Partition, DiskId) -> Vec<Vec<Move>> + 'a;

#[derive(Debug)]
struct NodeLoad {
    bytes: u64,
    weight: u32,
}

/// One kind of load, on the nodes that accept partitions.
#[derive(Debug)]
pub(super) struct NodeLoads {
    nodes: BTreeMap<DiskId, NodeLoad>,
    bytes: u64,
    weight: u64,
}

/// The hysteresis of one kind of load: each overloaded and each underloaded node, with the time at
/// which it starts to cause moves.
#[derive(Debug, Default)]
pub(super) struct Hysteresis {
    overloaded: BTreeMap<DiskId, Time>,
    underloaded: BTreeMap<DiskId, Time>,
}

/// The nodes that cause moves now.
#[derive(Debug)]
pub(super) struct Imbalance {
    shedding: BTreeSet<DiskId>,
    taking: BTreeSet<DiskId>,
}

impl Imbalance {
    pub(super) fn is_empty(&self) -> bool {
        self.shedding.is_empty() && self.taking.is_empty()
    }
}

impl Hysteresis {
    /// Follows the loads. Only a node that `may_take` load counts as underloaded.
    pub(super) fn update(
        &mut self,
        loads: &NodeLoads,
        may_take: &dyn Fn(DiskId) -> bool,
        now: Time,
    ) -> Imbalance {
        let shedding = track(&mut self.overloaded, loads, now, |disk, has_started| {
            loads.level(disk) > if has_started { SHED_UNTIL } else { SHED_ABOVE }
        });
        let taking = track(&mut self.underloaded, loads, now, |disk, has_started| {
            let limit = if has_started { TAKE_UNTIL } else { TAKE_BELOW };
            may_take(disk) && loads.level(disk) < limit
        });
        Imbalance { shedding, taking }
    }
}

/// Keeps in `starts` the nodes that are beyond a limit, and returns those whose time has come.
/// `is_beyond` is told whether the node already causes moves.
fn track(
    starts: &mut BTreeMap<DiskId, Time>,
    loads: &NodeLoads,
    now: Time,
    is_beyond: impl Fn(DiskId, bool) -> bool,
) -> BTreeSet<DiskId> {
    let beyond = loads.nodes.keys().filter_map(|&disk| {
        let from = starts.get(&disk).copied().unwrap_or(now + MOVE_AFTER);
        is_beyond(disk, from <= now).then_some((disk, from))
    });
    *starts = beyond.collect();
    starts.iter().filter(|(_, from)| **from <= now).map(|(disk, _)| *disk).collect()
}

impl NodeLoads {
    /// Creates the candidates' loads, all zero.
    pub(super) fn new(candidates: &Candidates) -> Self {
        let nodes = candidates.nodes().iter();
        let nodes: BTreeMap<_, _> =
            nodes.map(|node| (node.disk, NodeLoad { bytes: 0, weight: node.weight })).collect();
        let weight = nodes.values().map(|node| u64::from(node.weight)).sum();
        Self { nodes, bytes: 0, weight }
    }

    /// Adds load to a node, unless it is not a candidate.
    pub(super) fn add(&mut self, disk: DiskId, bytes: u64) {
        if let Some(node) = self.nodes.get_mut(&disk) {
            node.bytes += bytes;
            self.bytes += bytes;
        }
    }

    /// Returns the mean load of a node, in bytes per second.
    pub(super) fn mean(&self) -> u64 {
        self.bytes / self.nodes.len().max(1) as u64
    }

    /// Plans the moves of up to `limit` partitions that reduce `imbalance`, from the most loaded
    /// node first. Partitions that get moves are removed from `movable`.
    pub(super) fn shed(
        &mut self,
        imbalance: &Imbalance,
        movable: &mut Vec<Movable<'_>>,
        options: &Options<'_>,
        limit: usize,
    ) -> Vec<Vec<Move>> {
        let mut sources: BTreeSet<DiskId> =
            self.nodes.keys().copied().filter(|disk| self.level(*disk) > FAIR).collect();
        let mut moves = Vec::new();
        while moves.len() < limit
            && let Some(from) = sources.iter().copied().max_by_key(|disk| self.level(*disk))
        {
            let targets = self.targets(from, imbalance);
            let best = match targets.is_empty() {
                true => None,
                false => self.best_move(from, &targets, movable, options),
            };
            let Some((at, steps)) = best else {
                sources.remove(&from);
                continue;
            };
            let (_, bytes) = movable.remove(at);
            for step in &steps {
                self.nodes.entry(step.from).and_modify(|node| node.bytes -= bytes);
                self.nodes.entry(step.to).and_modify(|node| node.bytes += bytes);
            }
            moves.push(steps);
        }
        moves
    }

    /// Lets two nodes exchange the given loads, if both end within the levels at which shedding and
    /// taking stop, or no further out than the pair was. `shed` thus has no cause to undo it.
    pub(super) fn try_exchange(
        &mut self,
        one: DiskId,
        given: u64,
        other: DiskId,
        taken: u64,
    ) -> bool {
        let Some((first, second)) = self.nodes.get(&one).zip(self.nodes.get(&other)) else {
            return false;
        };
        let after = [
            (one, (first.bytes + taken).saturating_sub(given)),
            (other, (second.bytes + given).saturating_sub(taken)),
        ];
        let first = self.level(one);
        let second = self.level(other);
        let allowed = TAKE_UNTIL.min(first).min(second)..=SHED_UNTIL.max(first).max(second);
        if !after.iter().all(|&(disk, bytes)| allowed.contains(&self.level_of(disk, bytes))) {
            return false;
        }
        for (disk, bytes) in after {
            self.nodes.entry(disk).and_modify(|node| node.bytes = bytes);
        }
        true
    }

    /// Returns the nodes that may get load from `from`: all if it sheds load, or else the
    /// underloaded ones if it has more than its share.
    fn targets(&self, from: DiskId, imbalance: &Imbalance) -> BTreeSet<DiskId> {
        let level = self.level(from);
        if imbalance.shedding.contains(&from) && level > SHED_UNTIL {
            return self.nodes.keys().copied().collect();
        }
        let taking = imbalance.taking.iter().copied();
        taking.filter(|to| level > FAIR && self.level(*to) < TAKE_UNTIL).collect()
    }

    /// Returns the index in `movable` and the moves that leave the highest of their source and
    /// their targets lowest. Ties go to the less loaded targets.
    fn best_move(
        &self,
        from: DiskId,
        targets: &BTreeSet<DiskId>,
        movable: &[Movable<'_>],
        options: &Options<'_>,
    ) -> Option<(usize, Vec<Move>)> {
        let source = self.level(from);
        let all = movable.iter().enumerate().flat_map(|(at, &(partition, bytes))| {
            let possible = options(partition, from).into_iter();
            let wanted = possible.filter(|moves| moves.iter().any(|it| targets.contains(&it.to)));
            wanted.filter_map(move |moves| {
                let mean = |level: &dyn Fn(&Move) -> u64| {
                    moves.iter().map(level).sum::<u64>() / moves.len() as u64
                };
                let sources = mean(&|step| self.level(step.from));
                let before = mean(&|step| self.level(step.to));
                let moved = mean(&|step| self.level_of(step.to, bytes));
                let after = |step: &Move| self.level(step.to) + self.level_of(step.to, bytes);
                let highest = moves.iter().map(after).max()?;
                let gain_min = GAIN_MIN.max(moved / GAIN_MIN_OF_MOVED);
                let is_gain = match is_planted("load-moves-without-gain") {
                    true => before < source,
                    false => before + moved + gain_min <= sources && highest < source,
                };
                let higher = highest.max(source.saturating_sub(self.level_of(from, bytes)));
                is_gain.then_some(((higher, highest, Reverse(at)), (at, moves)))
            })
        });
        all.min().map(|(_, found)| found)
    }

    /// Returns a node's load relative to its share, on a scale where the share is `FAIR`.
    fn level(&self, disk: DiskId) -> u64 {
        self.level_of(disk, self.nodes[&disk].bytes)
    }

    fn level_of(&self, disk: DiskId, bytes: u64) -> u64 {
        let share = u128::from(self.bytes) * u128::from(self.nodes[&disk].weight);
        (u128::from(bytes) * u128::from(self.weight) * u128::from(FAIR) / share.max(1)) as u64
    }
}
