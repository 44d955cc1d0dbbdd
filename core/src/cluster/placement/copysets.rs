//! Copysets: the few fixed sets of nodes that may hold a partition's replicas (rule C12).
//!
//! A partition is lost when all nodes of its replicas fail. If replicas go anywhere, a cluster with
//! many partitions uses almost every combination of nodes, and so almost any simultaneous failure
//! loses something. With few sets, few failures do. The idea is from Cidon et al., "Copysets:
//! Reducing the Frequency of Data Loss in Cloud Storage" (2013).

use std::collections::BTreeMap;

use super::copyset_planner::CopysetPlanner;
use super::{Candidates, OWNERS_MAX};
use crate::ids::DiskId;

/// The number of sets that a node is in, for each replication factor, unless an operator sets it.
pub const COPYSETS_PER_NODE_DEFAULT: u32 = 2;
/// The highest such number. With it, the sets of 1,000 nodes still fit in their settings.
pub const COPYSETS_PER_NODE_MAX: u32 = 8;
/// The size from which a cluster has copysets. A smaller one needs most combinations for balance.
pub const COPYSET_NODES_MIN: usize = 6;
/// The most sets for the coordinators. A random third of a cluster includes five given nodes with a
/// chance below (1/3)^5, so it takes one of four sets with a chance below 2 %.
const COORDINATOR_SETS_MAX: usize = 4;

/// The nodes of one set, sorted.
pub type Copyset = Vec<DiskId>;

/// The partitions that share the same sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopysetKind {
    /// Those with this number of replicas.
    Replicas(usize),
    /// Those of the coordinators, once they have [`OWNERS_MAX`] replicas.
    Coordinators,
}

impl CopysetKind {
    /// The kinds that have sets. A single replica is lost with its node, wherever it is.
    pub const ALL: [Self; 5] = [
        Self::Replicas(2),
        Self::Replicas(3),
        Self::Replicas(4),
        Self::Replicas(OWNERS_MAX),
        Self::Coordinators,
    ];

    /// Returns the number of nodes in each set.
    #[must_use]
    pub fn size(self) -> usize {
        match self {
            Self::Replicas(count) => count,
            Self::Coordinators => OWNERS_MAX,
        }
    }
}

/// The sets of each kind, sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Copysets(BTreeMap<CopysetKind, Vec<Copyset>>);

impl Copysets {
    /// Returns the sets of a kind. If there are none, its replicas may be on any nodes.
    #[must_use]
    pub fn of(&self, kind: CopysetKind) -> &[Copyset] {
        self.0.get(&kind).map_or(&[], Vec::as_slice)
    }

    /// Returns whether no kind has sets.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a kind has sets, and these replicas are none of them.
    #[must_use]
    pub fn excludes(&self, kind: CopysetKind, replicas: &[DiskId]) -> bool {
        let sets = self.of(kind);
        !sets.is_empty() && position(sets, replicas).is_none()
    }

    /// Returns a set that consists of some of these replicas, which are in the order of their
    /// placement. Of several sets, it is the one with the latest replicas: a move's target.
    #[must_use]
    pub fn latest_among(&self, kind: CopysetKind, replicas: &[DiskId]) -> Option<&Copyset> {
        let recency = |set: &Copyset| -> Option<u32> {
            let place = |disk| replicas.iter().position(|replica| replica == disk);
            set.iter().map(|disk| place(disk).map(|place| 1 << place)).sum()
        };
        let complete = self.of(kind).iter().filter_map(|set| Some((recency(set)?, set)));
        complete.max().map(|(_, set)| set)
    }

    /// Returns the sets for `nodes`, in which each node is about `per_node` times. They differ from
    /// these as little as possible, because every changed member is a copy of that set's data.
    ///
    /// With `per_node` 0, only the coordinators have sets.
    #[must_use]
    pub fn adapted_to(&self, nodes: &Candidates, per_node: u32) -> Self {
        let mut adapted = Self::default();
        let node_count = nodes.nodes().len();
        if node_count < COPYSET_NODES_MIN {
            return adapted;
        }
        for kind in CopysetKind::ALL {
            let planner = || CopysetPlanner::new(nodes, kind.size(), self.of(kind));
            let sets = match kind {
                CopysetKind::Coordinators => planner().resized(COORDINATOR_SETS_MAX).finish(),
                CopysetKind::Replicas(_) if per_node == 0 => Vec::new(),
                CopysetKind::Replicas(size) => {
                    let count = (node_count * per_node as usize).div_ceil(size);
                    planner().resized(count).with_sets_for_balance().finish()
                }
            };
            adapted.replace(kind, sets);
        }
        adapted
    }

    /// Replaces the sets of a kind.
    pub(crate) fn replace(&mut self, kind: CopysetKind, mut sets: Vec<Copyset>) {
        sets.iter_mut().for_each(|set| set.sort_unstable());
        sets.sort_unstable();
        sets.dedup();
        if sets.is_empty() {
            self.0.remove(&kind);
        } else {
            self.0.insert(kind, sets);
        }
    }
}

/// Returns the index of the set that consists of these replicas.
pub(super) fn position(sets: &[Copyset], replicas: &[DiskId]) -> Option<usize> {
    let mut sorted = replicas.to_vec();
    sorted.sort_unstable();
    sets.binary_search(&sorted).ok()
}
