//! Balancing by stored bytes (rule B11): a node with too many exchanges a large replica for a small
//! one. That keeps the counts, so balancing by count has nothing to undo. With copysets, the two
//! partitions exchange their whole sets.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use super::copy_budget::{CopyBudget, STEP_MOVES_MAX};
use super::demand::LOAD_STALE_AFTER;
use super::election::Elector;
use crate::cluster::load::SizeReport;
use crate::cluster::metadata::{Node, Partition, Pins, View};
use crate::cluster::placement::{Candidates, Copyset, CopysetKind, Move, WeightedLoad};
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

    /// Runs one step for each report, and returns the moves of each partition to start now.
    pub(super) fn plan(
        &mut self,
        elector: &Elector<'_>,
        was_full: &dyn Fn(DiskId) -> bool,
        rates: Option<&BTreeMap<PartitionId, u64>>,
        now: Time,
    ) -> Vec<Vec<Move>> {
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
        if !is_urgent && now < moves_from {
            return Vec::new();
        }
        let moves = exchanges.concat();
        moves.chunk_by(|a, b| a.partition == b.partition).map(<[Move]>::to_vec).collect()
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
            copysets: view.settings.copysets(),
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

    /// Returns the moves of a large partition from `from` to `to`, and those of a small one back.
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
        let mut sets = CopysetKind::ALL.into_iter().flat_map(|kind| {
            let sets = self.elector.copysets.of(kind).iter();
            sets.filter(move |set| set.contains(&to) && !set.contains(&from))
                .map(move |set| (kind, set))
        });
        sets.find_map(|(kind, set)| self.exchange_sets(from, kind, set, to))
            .or_else(|| self.exchange_replicas(from, to, difference))
    }

    /// Exchanges single replicas between two nodes whose bytes differ by `difference`.
    fn exchange_replicas(&self, from: DiskId, to: DiskId, difference: u64) -> Option<Vec<Move>> {
        let was_full = (self.was_full)(from);
        // Relieving a full disk matters more than keeping to the copysets.
        let may_move = |one: &Partition| {
            was_full || self.elector.copysets.of(self.elector.kind(one)).is_empty()
        };
        let mut moves = Vec::new();
        let mut returned = 0;
        // A disk that was full gets nothing back. Balancing by count leaves it out.
        if !was_full {
            let (size, small) =
                self.held[&to].iter().find(|(_, one)| may_move(one) && self.fits(one, to, from))?;
            moves.push(Move { partition: small.id, from: to, to: from });
            returned = *size;
        }
        let useful = useful_sizes(returned, difference);
        let (_, large) = self.held[&from].iter().rev().find(|(size, one)| {
            useful.contains(size) && may_move(one) && self.fits(one, from, to)
        })?;
        moves.push(Move { partition: large.id, from, to });
        Some(moves)
    }

    /// Moves a large partition of `from` to `set`, and a small one of that set to the nodes that
    /// the large one leaves. `to` is a member of `set`.
    fn exchange_sets(
        &self,
        from: DiskId,
        kind: CopysetKind,
        set: &Copyset,
        to: DiskId,
    ) -> Option<Vec<Move>> {
        if set.iter().any(|disk| (self.was_full)(*disk) || !self.loads.contains_key(disk)) {
            return None;
        }
        // A disk that was full gets nothing back.
        let mut small = None;
        if !(self.was_full)(from) {
            let is_on_set = |one: &Partition| {
                one.replicas.len() == set.len() && one.replicas.iter().all(|it| set.contains(it))
            };
            let may_return =
                |one: &Partition| self.elector.kind(one) == kind && self.is_unmoved(one);
            small = Some(self.held[&to].iter().find(|(_, one)| is_on_set(one) && may_return(one))?);
        }
        let returned = small.map_or(0, |(size, _)| *size);
        let may_take_small = |one: &Partition| {
            !one.replicas.iter().any(|disk| (self.was_full)(*disk))
                && !self.elector.copysets.excludes(kind, &one.replicas)
        };
        let size_min = *useful_sizes(returned, 0).start();
        let largest_first = self.held[&from].iter().rev().take_while(|(size, _)| *size >= size_min);
        // The nodes of a small zone stay above their share, and `fits` keeps them from trying to
        // pass bytes to another zone for ever.
        let mut fitting = largest_first.filter(|(_, one)| {
            one.replicas.len() == set.len()
                && self.elector.kind(one) == kind
                && self.fits(one, from, to)
                && (small.is_none() || may_take_small(one))
        });
        fitting.find_map(|(size, large)| {
            let mut moves = Move::between(large.id, &large.replicas, set);
            let difference = self.difference_of(&moves);
            if let Some((_, small)) = small {
                moves.extend(Move::between(small.id, set, &large.replicas));
            }
            let is_useful = useful_sizes(returned, difference).contains(size);
            (difference >= DIFFERENCE_MIN && is_useful).then_some(moves)
        })
    }

    /// Returns the bytes with which these moves would reverse the difference between their sources
    /// and their targets. Moving fewer brings the nodes closer to their shares.
    fn difference_of(&self, moves: &[Move]) -> u64 {
        const SCALE: u128 = 1 << 32;
        let per_byte = |disk: DiskId| SCALE / u128::from(self.loads[&disk].weight);
        let level = |disk: DiskId| u128::from(self.loads[&disk].held) * per_byte(disk);
        let sources: u128 = moves.iter().map(|step| level(step.from)).sum();
        let targets: u128 = moves.iter().map(|step| level(step.to)).sum();
        let change: u128 = moves.iter().map(|step| per_byte(step.from) + per_byte(step.to)).sum();
        (2 * sources.saturating_sub(targets) / change.max(1)) as u64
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
        let replicas = &partition.replicas;
        if replicas.contains(&to) || !self.is_unmoved(partition) {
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

    fn is_unmoved(&self, partition: &Partition) -> bool {
        !self.moved.contains(&partition.id) && !self.elector.moves.contains_key(&partition.id)
    }

    fn zone(&self, disk: DiskId) -> Option<&str> {
        self.elector.view.nodes.zone_name(disk)
    }
}

/// Returns the sizes that are worth exchanging for `returned` bytes: the gain is worth both copies,
/// and the target stays clearly below the source's present level, so no placement recurs.
fn useful_sizes(returned: u64, difference: u64) -> RangeInclusive<u64> {
    (returned + returned / 2 + 1)..=(returned + difference / 4 * 3)
}
