//! Selects the candidate nodes for replica placement from the metadata.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Node, Partition, Pins, View};
use crate::cluster::placement::{
    Candidate, Candidates, Placed, WeightedLoad, are_even, plan_moves,
};
use crate::ids::DiskId;

/// With copysets, the difference in leaderships that counts as even. Sets may differ a little in
/// size, and leadership cannot move between sets that have no node in common.
const LEADS_TOLERANCE_PERCENT: u64 = 5;

/// Returns whether replica and leader counts are balanced across the nodes that accept new
/// replicas: to within one, or as far as copysets allow. Partitions that are placed by load do not
/// count.
#[must_use]
pub fn is_even(view: &View) -> bool {
    let pins = Pins::of(view);
    let candidates = Candidates::unpinned(view, &pins);
    let leads = unpinned_leads(view, &candidates, &pins);
    let copysets = view.settings.copysets();
    if copysets.is_empty() {
        return are_even(candidates.nodes().iter().map(Candidate::fill))
            && are_even(leads.values().copied());
    }
    let highest = leads.values().copied().max_by(WeightedLoad::compare);
    let has_even_leads = highest.is_none_or(|highest| {
        let held = highest.held - highest.held * LEADS_TOLERANCE_PERCENT / 100;
        !leads.values().any(|load| WeightedLoad { held, ..highest }.may_give_to(load))
    });
    if !has_even_leads || view.partitions.values().any(|one| view.is_outside_copysets(one)) {
        return false;
    }
    let counted = view.partitions.values().filter(|partition| !pins.contains(partition.id));
    let placed: Vec<_> = counted.map(|it| view.placed(it, it.replicas.clone())).collect();
    plan_moves(&candidates, copysets, &placed, 1).is_empty()
}

/// Returns the number of partitions that each candidate leads.
#[must_use]
pub fn leads(view: &View, candidates: &Candidates) -> BTreeMap<DiskId, WeightedLoad> {
    unpinned_leads(view, candidates, &Pins::default())
}

/// Returns the number of partitions that each candidate leads, without the pinned ones.
#[must_use]
pub fn unpinned_leads(
    view: &View,
    candidates: &Candidates,
    pins: &Pins,
) -> BTreeMap<DiskId, WeightedLoad> {
    let weights = candidates.nodes().iter().map(|node| (node.disk, node.weight));
    let mut loads: BTreeMap<DiskId, WeightedLoad> =
        weights.map(|(disk, weight)| (disk, WeightedLoad { held: 0, weight })).collect();
    let counted = view.partitions.values().filter(|partition| !pins.contains(partition.id));
    for leader in counted.filter_map(|partition| partition.led_by()) {
        loads.entry(leader).and_modify(|load| load.held += 1);
    }
    loads
}

impl View {
    /// Describes a partition that keeps these replicas, and may move, for the planning of moves.
    pub(crate) fn placed(&self, partition: &Partition, replicas: Vec<DiskId>) -> Placed {
        Placed {
            partition: partition.id,
            key: partition.placement_key(),
            kind: self.copyset_kind(&partition.topic, &partition.config),
            replicas,
            is_movable: true,
        }
    }
}

impl Candidates {
    /// Returns the nodes that accept partitions and have free space. If there are none, it falls
    /// back on all nodes that accept partitions, then on all that are up, and then on all nodes.
    #[must_use]
    pub fn of(view: &View) -> Self {
        let has_space = |node: &Node| node.takes_partitions() && !node.is_full;
        let is_up = |node: &Node| node.down.is_none();
        for predicate in [&has_space as &dyn Fn(&Node) -> bool, &Node::takes_partitions, &is_up] {
            if view.nodes.values().any(|node| predicate(node)) {
                return Self::which(view, predicate);
            }
        }
        Self::which(view, |_| true)
    }

    /// Returns the same nodes as [`Candidates::of`], without counting pinned partitions.
    pub(crate) fn unpinned(view: &View, pins: &Pins) -> Self {
        let mut candidates = Self::of(view);
        let pinned = pins.partitions.iter().filter_map(|id| view.partitions.get(id));
        pinned.flat_map(|one| &one.replicas).for_each(|disk| candidates.give_up(*disk));
        candidates
    }

    /// Returns the nodes that satisfy a predicate.
    pub(crate) fn which(view: &View, predicate: impl Fn(&Node) -> bool) -> Self {
        let nodes = view.nodes.iter().filter(|(_, node)| predicate(node));
        let candidate = |(disk, node): (&DiskId, &Arc<Node>)| {
            let disk = *disk;
            let zone = node.zone.clone();
            let weight = node.capacity;
            Candidate { disk, zone, weight, held: view.partitions.count_held_by(disk) as u64 }
        };
        Self::new(nodes.map(candidate).collect())
    }
}
