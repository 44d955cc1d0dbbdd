//! Balancing by stored bytes (rule B11): a node with too many exchanges a large replica for a small
//! one. That keeps the counts, so balancing by count has nothing to undo.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::copy_budget::{CopyBudget, STEP_MOVES_MAX};
use super::demand::LOAD_STALE_AFTER;
use super::election::Elector;
use crate::cluster::load::SizeReport;
use crate::cluster::metadata::{Node, Partition, Pins, View};
use crate::cluster::placement::{Candidates, Move, WeightedLoad};
use crate::ids::{DiskId, PartitionId};
use crate::time::Time;

/// The percentages of its share above which a node sheds bytes, and below which it takes them.
const SHED_ABOVE: u128 = 110;
const TAKE_BELOW: u128 = 85;
/// The smallest difference between two nodes that is worth a move, in bytes.
const DIFFERENCE_MIN: u64 = 16 << 20;
/// The time for which an imbalance must last. Retention and tiering often end one by themselves.
const IMBALANCE_MIN: Duration = Duration::from_secs(600);
/// The number of the emptiest nodes that a node tries in its own zone, and in the other zones.
/// Trying all pairs would take a pass over the partitions for each node.
const TARGETS_MAX: usize = 4;

/// The state of balancing by stored bytes.
#[derive(Debug, Default)]
pub(super) struct StoredBytes {
    /// The latest report, and its time.
    latest: Option<(SizeReport, Time)>,
    /// Whether no step has used that report yet.
    is_due: bool,
    /// The time from which an imbalance has lasted long enough.
    moves_from: Option<Time>,
}

impl StoredBytes {
    pub(super) fn report(&mut self, report: SizeReport, now: Time) {
        self.latest = Some((report, now));
        self.is_due = true;
    }

    /// Skips the wait for a lasting imbalance.
    pub(super) fn expedite(&mut self) {
        self.moves_from = Some(Time(0));
    }

    /// Returns the sizes, if they are recent.
    pub(super) fn sizes(&self, now: Time) -> Option<&SizeReport> {
        let (report, at) = self.latest.as_ref()?;
        (now.since(*at) < LOAD_STALE_AFTER).then_some(report)
    }

    /// Runs one step for each report, and returns the moves to start now.
    pub(super) fn plan(
        &mut self,
        elector: &Elector<'_>,
        was_full: &dyn Fn(DiskId) -> bool,
        rates: Option<&BTreeMap<PartitionId, u64>>,
        now: Time,
    ) -> Vec<Move> {
        let nodes = &elector.view.nodes;
        if !std::mem::take(&mut self.is_due) || nodes.values().any(|node| node.leaving.is_some()) {
            return Vec::new();
        }
        let Some(sizes) = self.sizes(now).filter(|sizes| sizes.evens_out) else {
            return Vec::new();
        };
        let mut exchanges = Planner::new(elector, sizes, was_full).plan(STEP_MOVES_MAX.get() / 2);
        if exchanges.is_empty() {
            // Partitions that are moving may yet become free for an exchange.
            if elector.moves.is_empty() {
                self.moves_from = None;
            }
            return Vec::new();
        }
        let mut budget = CopyBudget::new(elector, sizes, rates);
        exchanges.retain(|moves| budget.try_start(moves));
        let moves_from = *self.moves_from.get_or_insert(now + IMBALANCE_MIN);
        let is_urgent = nodes.values().any(|node| node.is_full);
        if is_urgent || moves_from <= now { exchanges.concat() } else { Vec::new() }
    }
}

impl SizeReport {
    /// Returns whether no replica is moving, and none would move to even out the stored bytes.
    #[must_use]
    pub fn is_even(&self, view: &View) -> bool {
        let elector = Elector {
            view,
            corrupt: &BTreeSet::new(),
            pins: &Pins::of(view),
            moves: &BTreeMap::new(),
        };
        let is_full = |disk| view.nodes.is_full(disk);
        let mut partitions = view.partitions.values();
        if partitions.any(|one| one.replicas.len() > view.replicas_wanted(&one.config)) {
            return false;
        }
        !self.evens_out || Planner::new(&elector, self, &is_full).plan(1).is_empty()
    }
}

/// The state of one step, including its moves so far.
struct Planner<'a> {
    elector: &'a Elector<'a>,
    sizes: &'a SizeReport,
    was_full: &'a dyn Fn(DiskId) -> bool,
    /// The bytes of each node that accepts partitions, and of all of them.
    loads: BTreeMap<DiskId, WeightedLoad>,
    bytes: u128,
    weight: u128,
    /// The partitions of the nodes that were tried, each with its size, smallest first.
    held: BTreeMap<DiskId, Vec<(u64, &'a Partition)>>,
    moved: BTreeSet<PartitionId>,
}

impl<'a> Planner<'a> {
    fn new(
        elector: &'a Elector<'a>,
        sizes: &'a SizeReport,
        was_full: &'a dyn Fn(DiskId) -> bool,
    ) -> Self {
        let candidates = Candidates::which(elector.view, Node::takes_partitions);
        let mut loads = BTreeMap::new();
        for node in candidates.nodes() {
            loads.insert(node.disk, WeightedLoad { held: 0, weight: node.weight.max(1) });
        }
        for (id, size) in &sizes.bytes {
            let Some(partition) = elector.view.partitions.get(id) else { continue };
            // A replica that is being moved counts at its target.
            for disk in elector.replicas_to_keep(partition, &candidates) {
                loads.entry(disk).and_modify(|load| load.held += size);
            }
        }
        Self {
            elector,
            sizes,
            was_full,
            bytes: loads.values().map(|load| u128::from(load.held)).sum(),
            weight: loads.values().map(|load| u128::from(load.weight)).sum(),
            loads,
            held: BTreeMap::new(),
            moved: BTreeSet::new(),
        }
    }

    /// Returns up to `limit` exchanges, from the fullest node first.
    fn plan(mut self, limit: usize) -> Vec<Vec<Move>> {
        let mut sources: BTreeSet<DiskId> = self.loads.keys().copied().collect();
        let mut exchanges = Vec::new();
        while exchanges.len() < limit
            && let Some(from) = sources.iter().copied().max_by_key(|disk| self.percent(*disk))
            && self.percent(from) >= 100
        {
            let found = self.targets(from).into_iter().find_map(|to| self.exchange(from, to));
            let Some(moves) = found else {
                sources.remove(&from);
                continue;
            };
            for step in &moves {
                let size = self.sizes.of(step.partition);
                self.loads.entry(step.from).and_modify(|load| load.held -= size);
                self.loads.entry(step.to).and_modify(|load| load.held += size);
                self.moved.insert(step.partition);
            }
            exchanges.push(moves);
        }
        exchanges
    }

    /// Returns a node's bytes as a percentage of its share.
    fn percent(&self, disk: DiskId) -> u128 {
        let load = self.loads[&disk];
        u128::from(load.held) * self.weight * 100 / (self.bytes * u128::from(load.weight)).max(1)
    }

    /// Returns the nodes that may get bytes from `from`, the emptiest first.
    fn targets(&self, from: DiskId) -> Vec<DiskId> {
        let sheds = self.percent(from) >= SHED_ABOVE || self.elector.view.nodes.is_full(from);
        let below = if sheds { 100 } else { TAKE_BELOW };
        let takes = |disk: &DiskId| self.percent(*disk) < below && !(self.was_full)(*disk);
        let mut targets: Vec<DiskId> = self.loads.keys().copied().filter(takes).collect();
        targets.sort_by_cached_key(|disk| self.percent(*disk));
        let mut near = 0;
        let mut far = 0;
        targets.retain(|to| {
            let count = if self.zone(*to) == self.zone(from) { &mut near } else { &mut far };
            *count += 1;
            *count <= TARGETS_MAX
        });
        targets
    }

    /// Returns the move of a large replica to `to`, and that of a small one back.
    fn exchange(&mut self, from: DiskId, to: DiskId) -> Option<Vec<Move>> {
        let source = self.loads[&from];
        let target = self.loads[&to];
        let as_full = (source.held / u64::from(source.weight)).saturating_mul(target.weight.into());
        let difference = as_full.saturating_sub(target.held);
        if difference < DIFFERENCE_MIN {
            return None;
        }
        self.list_partitions(from);
        self.list_partitions(to);
        let mut moves = Vec::new();
        let mut returned = 0;
        // A disk that was full gets nothing back. Balancing by count leaves it out.
        if !(self.was_full)(from) {
            let (size, small) = self.held[&to].iter().find(|(_, one)| self.fits(one, to, from))?;
            moves.push(Move { partition: small.id, from: to, to: from });
            returned = *size;
        }
        // The gain is worth both copies, and the target stays clearly below the source's present
        // level, so no placement recurs.
        let useful = (returned + returned / 2 + 1)..=(returned + difference / 4 * 3);
        let mut largest_first = self.held[&from].iter().rev();
        let (_, large) =
            largest_first.find(|(size, one)| useful.contains(size) && self.fits(one, from, to))?;
        moves.push(Move { partition: large.id, from, to });
        Some(moves)
    }

    fn list_partitions(&mut self, disk: DiskId) {
        let elector = self.elector;
        let sizes = self.sizes;
        self.held.entry(disk).or_insert_with(|| {
            let held = elector.view.partitions.held_by(disk);
            let free = held.filter(|one| !elector.is_unhealthy(one));
            // Traffic has placed the pinned partitions, and only a full disk overrides that.
            let is_full = elector.view.nodes.is_full(disk);
            let free = free.filter(|one| is_full || !elector.pins.contains(one.id));
            let mut all: Vec<_> = free.map(|one| (sizes.of(one.id), &**one)).collect();
            all.sort_by_key(|(size, _)| *size);
            all
        });
    }

    /// Returns whether a partition's replica may move between two nodes.
    fn fits(&self, partition: &Partition, from: DiskId, to: DiskId) -> bool {
        let Partition { id, replicas, .. } = partition;
        if replicas.contains(&to) || self.moved.contains(id) || self.elector.moves.contains_key(id)
        {
            return false;
        }
        // A replica on a full disk would be dropped in place of the source.
        let view = self.elector.view;
        if !view.nodes.is_full(from) && replicas.iter().any(|disk| view.nodes.is_full(*disk)) {
            return false;
        }
        let crowding = |node: DiskId| {
            let others = replicas.iter().filter(|disk| **disk != from);
            others.filter(|disk| self.zone(**disk) == self.zone(node)).count()
        };
        crowding(to) <= crowding(from)
    }

    fn zone(&self, disk: DiskId) -> Option<&str> {
        self.elector.view.nodes.zone_name(disk)
    }
}
