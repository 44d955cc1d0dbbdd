//! Builds the input of replica placement from the metadata.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Node, View};
use crate::cluster::placement::{Candidate, Candidates, Fill, are_even};
use crate::ids::DiskId;

/// Returns whether replicas and leaderships are balanced, to within one, over the nodes that accept
/// partitions.
#[must_use]
pub fn is_even(view: &View) -> bool {
    let places = Candidates::of(view);
    let leads = leads(view, &places);
    are_even(places.nodes().iter().map(Candidate::fill)) && are_even(leads.values().copied())
}

/// Returns the number of partitions that each candidate leads.
#[must_use]
pub fn leads(view: &View, places: &Candidates) -> BTreeMap<DiskId, Fill> {
    let weights = places.nodes().iter().map(|node| (node.disk, node.weight));
    let mut fills: BTreeMap<DiskId, Fill> =
        weights.map(|(disk, weight)| (disk, Fill { held: 0, weight })).collect();
    for leader in view.partitions.values().filter_map(|partition| partition.led_by()) {
        fills.entry(leader).and_modify(|fill| fill.held += 1);
    }
    fills
}

/// Returns the replicas that the partition with this key would get if it were placed now.
#[must_use]
pub fn preferred(view: &View, key: u64, factor: usize) -> Vec<DiskId> {
    Candidates::of(view).choose(key, factor)
}

impl Candidates {
    /// Returns the nodes that accept partitions and have free space. If there are none, it falls
    /// back on all nodes that accept partitions, then on all that are up, and then on all nodes.
    #[must_use]
    pub fn of(view: &View) -> Self {
        let has_room = |node: &Node| node.takes_partitions() && !node.is_full;
        let is_up = |node: &Node| node.down.is_none();
        for holds in [&has_room as &dyn Fn(&Node) -> bool, &Node::takes_partitions, &is_up] {
            if view.nodes.values().any(|node| holds(node)) {
                return Self::which(view, holds);
            }
        }
        Self::which(view, |_| true)
    }

    /// Returns the nodes that satisfy a predicate.
    #[must_use]
    pub fn which(view: &View, holds: impl Fn(&Node) -> bool) -> Self {
        let nodes = view.nodes.iter().filter(|(_, node)| holds(node));
        let candidate = |(disk, node): (&DiskId, &Arc<Node>)| {
            let (disk, zone, weight) = (*disk, node.zone.clone(), node.capacity);
            Candidate { disk, zone, weight, held: view.partitions_held(disk) as u64 }
        };
        Self::new(nodes.map(candidate).collect())
    }
}
