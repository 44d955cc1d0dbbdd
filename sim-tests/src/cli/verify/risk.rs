//! The risk of a failure, from the replicas and voters that the simulated clusters have placed.
//!
//! A run tries one set of failed nodes. This goes through all sets, and so finds rare losses too.

use serde::Serialize;

use crate::plan::SimRng;
use crate::worlds::cluster::{Layout, Placement};

/// The most sets of failed nodes that are examined. Beyond that, they are sampled.
const FAILURES_MAX: usize = 200_000;
/// The most nodes in all sets of a sample together, which makes that of a large cluster smaller.
const SAMPLED_NODES_MAX: usize = 4_000_000;
/// RNG stream of the sample.
const SAMPLE_STREAM: u64 = 53_000;

/// The numbers of some nodes.
pub(super) type NodeSet = Vec<usize>;

/// The consequences of a kind of failure. Each is a fraction from 0 to 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(super) struct Risk {
    /// The expected share of the partitions that lose all replicas.
    pub(super) partitions_lost: f64,
    /// The probability that any partition loses all replicas.
    pub(super) any_partition_lost: f64,
    /// The same for the partitions of coordinators, MQTT sessions and jobs.
    pub(super) any_coordinator_lost: f64,
    /// The probability that no majority of the metadata voters is left.
    pub(super) quorum_lost: f64,
    /// The probability that fewer nodes are left than the minimum ISR.
    pub(super) too_few_nodes: f64,
}

impl Risk {
    /// Averages over the placements and the failures, which are equally likely.
    pub(super) fn of(layout: Layout, placements: &[Placement], failures: &[NodeSet]) -> Self {
        let mut lost = 0;
        let mut partitions = 0_usize;
        let mut counts = [0_u64; 4];
        // Each bit of a word stands for one failure, so a pass over the partitions examines 64.
        for batch in failures.chunks(u64::BITS as usize) {
            let mut fails_in = vec![0_u64; layout.nodes];
            for (bit, failed) in batch.iter().enumerate() {
                failed.iter().for_each(|node| fails_in[*node] |= 1 << bit);
            }
            let lost_in = |replicas: &NodeSet| {
                replicas.iter().fold(u64::MAX, |all, node| all & fails_in[*node])
            };
            for placement in placements {
                let mut any_partition = 0;
                for bits in placement.partitions.iter().map(lost_in) {
                    lost += u64::from(bits.count_ones());
                    any_partition |= bits;
                }
                partitions += placement.partitions.len() * batch.len();
                let any_coordinator =
                    placement.coordinators.iter().map(lost_in).fold(0, |any, bits| any | bits);
                for (bit, failed) in batch.iter().enumerate() {
                    let is_set = |bits: u64| (bits >> bit) & 1 == 1;
                    let voters = placement.voters.iter().filter(|node| is_set(fails_in[**node]));
                    let happened = [
                        is_set(any_partition),
                        is_set(any_coordinator),
                        voters.count() * 2 >= placement.voters.len(),
                        layout.nodes - failed.len() < layout.min_in_sync as usize,
                    ];
                    counts.iter_mut().zip(happened).for_each(|(sum, has)| *sum += u64::from(has));
                }
            }
        }
        let cases = (placements.len() * failures.len()).max(1) as f64;
        let [any_partition_lost, any_coordinator_lost, quorum_lost, too_few_nodes] =
            counts.map(|count| count as f64 / cases);
        let partitions_lost = lost as f64 / partitions.max(1) as f64;
        Self {
            partitions_lost,
            any_partition_lost,
            any_coordinator_lost,
            quorum_lost,
            too_few_nodes,
        }
    }

    /// Whether the failure can cost nothing but time.
    pub(super) fn is_zero(&self) -> bool {
        *self == Self::default()
    }
}

/// Returns the nodes of each zone.
pub(super) fn zones(Layout { nodes, zones, .. }: Layout) -> Vec<NodeSet> {
    (0..zones).map(|zone| (zone..nodes).step_by(zones).collect()).collect()
}

/// Returns every set of a third of the nodes, or a fixed sample if there are too many.
pub(super) fn thirds(nodes: usize) -> Vec<NodeSet> {
    let size = nodes / 3;
    // The binomial coefficient. Each intermediate value is one too, so the divisions are exact.
    let next = |count: usize, at: usize| Some(count.checked_mul(nodes - at)? / (at + 1));
    if (0..size).try_fold(1, next).is_none_or(|count| count > FAILURES_MAX) {
        let mut rng = SimRng::new(0, SAMPLE_STREAM);
        let count = FAILURES_MAX.min(SAMPLED_NODES_MAX / size);
        return (0..count).map(|_| rng.shuffled(0..nodes)[..size].to_vec()).collect();
    }
    let mut sets: Vec<NodeSet> = vec![Vec::new()];
    for _ in 0..size {
        // Adding only nodes above a set's highest builds each set once.
        let above = |set: &NodeSet| set.last().map_or(0, |highest| highest + 1)..nodes;
        sets = sets
            .iter()
            .flat_map(|set| above(set).map(move |node| [set.as_slice(), &[node]].concat()))
            .collect();
    }
    sets
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAYOUT: Layout =
        Layout { nodes: 9, zones: 3, replication: 3, min_in_sync: 2, partitions: 2 };

    fn placement() -> Placement {
        Placement {
            partitions: vec![vec![0, 1, 2], vec![3, 4, 5]],
            coordinators: vec![vec![0, 4, 8]],
            voters: (0..7).collect(),
        }
    }

    #[test]
    fn replicas_in_three_zones_survive_a_zone_but_not_every_third() {
        assert!(Risk::of(LAYOUT, &[placement()], &zones(LAYOUT)).is_zero());
        let expected = Risk {
            partitions_lost: 1.0 / 84.0,
            any_partition_lost: 2.0 / 84.0,
            any_coordinator_lost: 1.0 / 84.0,
            ..Risk::default()
        };
        assert_eq!(Risk::of(LAYOUT, &[placement()], &thirds(9)), expected);
    }

    #[test]
    fn one_of_two_zones_holds_the_majority() {
        let layout = Layout { zones: 2, min_in_sync: 5, ..LAYOUT };
        let risk = Risk::of(layout, &[placement()], &zones(layout));
        assert_eq!((risk.quorum_lost, risk.too_few_nodes), (0.5, 0.5));
    }

    #[test]
    fn thirds_are_sampled_only_in_large_clusters() {
        for (nodes, count) in [(3, 3), (9, 84), (21, 116_280), (60, FAILURES_MAX), (300, 40_000)] {
            let all = thirds(nodes);
            assert_eq!(all.len(), count);
            assert!(all.iter().all(|set| set.len() == nodes / 3));
        }
    }
}
