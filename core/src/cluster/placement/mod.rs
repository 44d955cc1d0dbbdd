//! Replica placement. A partition's replicas are one of a few `copysets`. Where there is none, as
//! in a small cluster, they are chosen by weighted rendezvous hashing with bounded load. Both ways
//! spread them over zones.
//!
//! Placement is a pure function of the nodes, their current replica counts and the partition's key.
//! It uses only integers and does not depend on input order, so every node computes the same
//! result. Rendezvous hashing is from Thaler and Ravishankar (1998), weighted by the logarithm of
//! the hash. The load bound is from Mirrokni, Thorup and Zadimoghaddam (2018).

mod copyset_moves;
mod copyset_planner;
mod copysets;
mod moves;
mod rank;
mod set_loads;

use std::cmp::Ordering;
use std::collections::BTreeMap;

pub use copyset_moves::{Placed, plan_moves};
pub use copysets::{
    COPYSET_NODES_MIN, COPYSETS_PER_NODE_DEFAULT, COPYSETS_PER_NODE_MAX, Copyset, CopysetKind,
    Copysets,
};
pub use moves::{Move, moves};

use crate::ids::DiskId;
use crate::zoo::is_planted;

/// The maximum load of a node, as a percentage of its fair share.
pub(crate) const LOAD_PERCENT_MAX: u64 = 105;
/// The maximum replication factor.
pub const OWNERS_MAX: usize = 5;

/// A node that is eligible for replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The node.
    pub disk: DiskId,
    /// The node's failure domain.
    pub zone: String,
    /// The node's placement weight, 1 or more.
    pub weight: u32,
    /// The number of replicas on the node.
    pub held: u64,
}

impl Candidate {
    /// Returns the node's weighted load.
    #[must_use]
    pub fn fill(&self) -> WeightedLoad {
        WeightedLoad { held: self.held, weight: self.weight }
    }
}

/// The load of a node relative to its weight.
#[derive(Clone, Copy, Debug)]
pub struct WeightedLoad {
    /// The number of replicas or leaderships on the node.
    pub held: u64,
    /// The node's placement weight.
    pub weight: u32,
}

impl WeightedLoad {
    /// Compares `held / weight` of two nodes.
    #[must_use]
    pub fn compare(&self, other: &Self) -> Ordering {
        let mine = u128::from(self.held) * u128::from(other.weight);
        mine.cmp(&(u128::from(other.held) * u128::from(self.weight)))
    }

    /// Returns whether moving one replica or leadership from this node to `other` improves the
    /// balance: this node's current load exceeds the load that `other` would then have.
    pub(crate) fn may_give_to(&self, other: &Self) -> bool {
        self.compare(&Self { held: other.held + 1, ..*other }).is_gt()
    }
}

/// The candidates for placement, with their total load and weight.
#[derive(Clone, Debug)]
pub struct Candidates {
    nodes: Vec<Candidate>,
    held: u64,
    weight: u64,
}

impl Candidates {
    /// Creates a candidate set from nodes in any order.
    #[must_use]
    pub fn new(mut nodes: Vec<Candidate>) -> Self {
        nodes.sort_by_key(|node| node.disk);
        nodes.dedup_by_key(|node| node.disk);
        let held = nodes.iter().map(|node| node.held).sum();
        let weight = nodes.iter().map(|node| u64::from(node.weight)).sum();
        Self { nodes, held, weight }
    }

    fn index_of(&self, disk: DiskId) -> Option<usize> {
        self.nodes.binary_search_by_key(&disk, |node| node.disk).ok()
    }

    /// Returns the index in `owners` of the replica to drop first: the one that shares its zone
    /// with the most others, then the most loaded, then the last. Returns `None` if no owner is a
    /// candidate.
    #[must_use]
    pub fn surplus(&self, owners: &[DiskId]) -> Option<usize> {
        let node = |disk: &DiskId| self.index_of(*disk).map(|at| &self.nodes[at]);
        let zone_replicas =
            |zone: &String| owners.iter().filter_map(node).filter(|n| n.zone == *zone).count();
        let known = owners.iter().enumerate().filter_map(|(at, disk)| Some((at, node(disk)?)));
        let most = known.max_by(|(_, a), (_, b)| {
            zone_replicas(&a.zone)
                .cmp(&zone_replicas(&b.zone))
                .then_with(|| a.fill().compare(&b.fill()))
        });
        most.map(|(at, _)| at)
    }

    /// Returns whether the candidates span more than one zone.
    pub(crate) fn have_zones(&self) -> bool {
        self.nodes.windows(2).any(|pair| pair[0].zone != pair[1].zone)
    }

    /// Finds a zone that is underused by the partition whose replicas are `owners`: it has a node
    /// without a replica, and at least two fewer replicas than another zone. Returns the zone's
    /// name, its replica count and the highest count of any zone.
    #[must_use]
    pub fn neglected(&self, owners: &[DiskId]) -> Option<(&str, usize, usize)> {
        let mut zones: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
        for node in &self.nodes {
            let (used, spare) = zones.entry(&node.zone).or_default();
            *(if owners.contains(&node.disk) { used } else { spare }) += 1;
        }
        let most = zones.values().map(|(used, _)| *used).max()?;
        let mut zones = zones.into_iter();
        let found = zones.find(|(_, (used, spare))| *spare > 0 && used + 1 < most);
        found.map(|(zone, (used, _))| (zone, used, most))
    }

    /// Counts one more replica on a node.
    pub fn take(&mut self, disk: DiskId) {
        if let Some(at) = self.index_of(disk) {
            self.nodes[at].held += 1;
            self.held += 1;
        }
    }

    /// Counts one replica fewer on a node.
    pub fn give_up(&mut self, disk: DiskId) {
        if let Some(at) = self.index_of(disk) {
            self.nodes[at].held -= 1;
            self.held -= 1;
        }
    }

    /// Returns whether a node is a candidate.
    pub(crate) fn contains(&self, disk: DiskId) -> bool {
        self.index_of(disk).is_some()
    }

    /// Returns the candidates, sorted by disk id.
    #[must_use]
    pub fn nodes(&self) -> &[Candidate] {
        &self.nodes
    }

    /// Returns the maximum number of replicas for a node of this weight when the cluster has
    /// `total` replicas.
    pub(crate) fn load_max(&self, weight: u32, total: u64) -> u64 {
        let share = u128::from(total) * u128::from(weight) * u128::from(LOAD_PERCENT_MAX);
        share.div_ceil(u128::from(self.weight.max(1)) * 100) as u64
    }

    /// Chooses up to `factor` replicas for the partition with this key, leader first, and adds them
    /// to the load.
    ///
    /// Zones take priority over load: a zone gets a second replica only when every zone with an
    /// unused node has one. Within that rule, a node above its load bound is chosen only if no
    /// other is left.
    pub fn choose(&mut self, key: u64, factor: usize) -> Vec<DiskId> {
        self.choose_beside(key, &[], factor)
    }

    /// Chooses up to `count` more replicas for a partition that already has `owners`, by the same
    /// rules as `choose`.
    pub(crate) fn choose_beside(
        &mut self,
        key: u64,
        owners: &[DiskId],
        count: usize,
    ) -> Vec<DiskId> {
        let count = count.min(OWNERS_MAX).min(self.nodes.len());
        // Failover asks this for every partition that it checks, and most need no replica.
        if count == 0 {
            return Vec::new();
        }
        let total = self.held + count as u64;
        let ranks: Vec<_> = self.nodes.iter().map(|node| rank::rank(key, node)).collect();
        let owning: Vec<_> = self.nodes.iter().filter(|node| owners.contains(&node.disk)).collect();
        // For each node: the number of replicas in its zone, and the amount by which it would
        // exceed its load bound.
        let cost = |node: &Candidate| {
            let zone_replicas = owning.iter().filter(|owner| owner.zone == node.zone).count();
            let excess = (node.held + 1).saturating_sub(self.load_max(node.weight, total));
            (zone_replicas, if is_planted("load-ignored") { 0 } else { excess })
        };
        let mut costs: Vec<_> = self.nodes.iter().map(cost).collect();
        let mut chosen: Vec<usize> = Vec::new();
        while chosen.len() < count {
            let is_free =
                |at: &usize| !chosen.contains(at) && !owners.contains(&self.nodes[*at].disk);
            let best = (0..self.nodes.len())
                .filter(is_free)
                .min_by(|&a, &b| costs[a].cmp(&costs[b]).then_with(|| ranks[a].compare(&ranks[b])));
            let Some(best) = best else { break };
            chosen.push(best);
            for (node, (zone_replicas, _)) in self.nodes.iter().zip(&mut costs) {
                if node.zone == self.nodes[best].zone && !is_planted("zone-ignored") {
                    *zone_replicas += 1;
                }
            }
        }
        for &at in &chosen {
            self.nodes[at].held += 1;
            self.held += 1;
        }
        chosen.into_iter().map(|at| self.nodes[at].disk).collect()
    }
}

/// Returns whether the loads are balanced: no single move between nodes would improve them.
pub(crate) fn are_even(loads: impl Iterator<Item = WeightedLoad> + Clone) -> bool {
    let least = loads.clone().min_by(WeightedLoad::compare);
    least.is_none_or(|least| !loads.clone().any(|load| load.may_give_to(&least)))
}
