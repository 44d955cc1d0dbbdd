//! Calculates where a new cluster would put its replicas, with the controller's own functions and
//! without a simulation.

use std::collections::BTreeMap;

use sprawl_core::cluster::controller::voters_wanted;
use sprawl_core::cluster::metadata::CAPACITY_NORMAL;
use sprawl_core::cluster::placement::{
    COPYSET_NODES_MIN, Candidate, Candidates, CopysetKind, Copysets, OWNERS_MAX,
};
use sprawl_core::cluster::risk::{
    ClusterDescription, NodeDescription, ReplicaSet, TopicDescription,
};
use sprawl_core::ids::{DiskId, IdHash};

use super::spec::{ClusterSpec, TopicGroup};
use crate::worlds::cluster::{COORDINATOR_TOPICS, coordinator_replicas, machine_zones};

/// The number of partitions that are placed for each possible set of nodes. Further partitions
/// would go to the same sets, so each placed one stands for several.
const PLACED_PER_SET: u64 = 8;
/// The bounds on the number of partitions of one kind from which on that happens.
const PLACED_MIN: u64 = 1_000;
const PLACED_MAX: u64 = 100_000;

/// A cluster that has planned its copysets, and has no topics yet. A node's disk id is its index.
pub(super) struct NewCluster {
    copysets_per_node: u32,
    nodes: Vec<NodeDescription>,
    candidates: Candidates,
    copysets: Copysets,
}

/// The number of partitions on each set of nodes.
type Shares = BTreeMap<Vec<DiskId>, u64>;

impl NewCluster {
    /// Describes a cluster with all of its topics.
    pub(super) fn describe(spec: &ClusterSpec) -> ClusterDescription {
        Self::new(&spec.zone_sizes, spec.copysets_per_node).with_topics(&spec.topics)
    }

    pub(super) fn new(zone_sizes: &[usize], copysets_per_node: u32) -> Self {
        let zones = machine_zones(zone_sizes);
        let voters = voters_wanted(zones.len());
        let mut nodes = Vec::new();
        let mut candidates = Vec::new();
        for (index, zone) in zones.into_iter().enumerate() {
            let zone = format!("z{zone}");
            let disk = DiskId(index as u128);
            candidates.push(Candidate {
                disk,
                zone: zone.clone(),
                weight: CAPACITY_NORMAL,
                held: 0,
            });
            nodes.push(NodeDescription {
                name: format!("n{index}"),
                zone,
                capacity: CAPACITY_NORMAL,
                voter: index < voters,
                up: true,
            });
        }
        let candidates = Candidates::new(candidates);
        let copysets = Copysets::default().adapted_to(&candidates, copysets_per_node);
        Self { copysets_per_node, nodes, candidates, copysets }
    }

    /// Describes the cluster once it has these topics, and those of all coordinators.
    pub(super) fn with_topics(&self, groups: &[TopicGroup]) -> ClusterDescription {
        let mut candidates = self.candidates.clone();
        let mut sets: BTreeMap<Vec<DiskId>, ReplicaSet> = BTreeMap::new();
        let mut topics = Vec::new();
        for group in groups {
            let kind = CopysetKind::Replicas(group.replication as usize);
            for (disks, share) in self.place(&mut candidates, kind, group.partitions) {
                sets.entry(disks).or_default().partitions += share;
            }
            topics.push(TopicDescription {
                name: format!("t{}", topics.len()),
                replication: group.replication,
                min_in_sync: group.min_in_sync,
                partitions: u32::try_from(group.partitions).unwrap_or(u32::MAX),
            });
        }

        let kind = match coordinator_replicas(self.nodes.len()) {
            OWNERS_MAX => CopysetKind::Coordinators,
            count => CopysetKind::Replicas(count),
        };
        for (name, partitions) in COORDINATOR_TOPICS {
            for (disks, share) in self.place(&mut candidates, kind, u64::from(partitions)) {
                let set = sets.entry(disks).or_default();
                set.partitions += share;
                set.coordinators += share;
            }
            let replication = kind.size() as u32;
            let min_in_sync = replication.div_ceil(2);
            let name = name.to_owned();
            topics.push(TopicDescription { name, replication, min_in_sync, partitions });
        }

        let mut replica_sets = Vec::new();
        for (disks, set) in sets {
            let nodes = disks.iter().map(|disk| disk.0 as usize).collect();
            replica_sets.push(ReplicaSet { nodes, ..set });
        }
        ClusterDescription {
            copysets_per_node: self.copysets_per_node,
            nodes: self.nodes.clone(),
            topics,
            replica_sets,
        }
    }

    /// Places partitions of one kind, and adds them to the load of the candidates.
    fn place(&self, candidates: &mut Candidates, kind: CopysetKind, partitions: u64) -> Shares {
        let sets = self.copysets.of(kind);
        let placed = partitions.min(self.placed_max(kind));
        let mut shares = Shares::new();
        let mut rest = partitions;
        // The placed partitions may miss a set that all of them would use.
        if partitions >= placed + sets.len() as u64 {
            shares.extend(sets.iter().map(|set| (set.clone(), 1_u64)));
            rest -= sets.len() as u64;
        }
        // Each call starts at another number, so that no two partitions have the same key.
        let first: u64 = candidates.nodes().iter().map(|node| node.held).sum();
        for number in 0..placed {
            let key = IdHash::of(&(first + number).to_le_bytes()).slot();
            let mut disks = candidates.choose_in(sets, key, &[], kind.size());
            disks.sort_unstable();
            *shares.entry(disks).or_default() += rest / placed + u64::from(number < rest % placed);
        }
        shares
    }

    /// Returns the number of partitions that show how a kind spreads over the nodes.
    fn placed_max(&self, kind: CopysetKind) -> u64 {
        let nodes = self.nodes.len();
        let possible_sets = match self.copysets.of(kind).len() {
            0 if kind.size() == 1 || nodes < COPYSET_NODES_MIN => nodes,
            // Without copysets, nearly every partition adds a set.
            0 => return PLACED_MAX,
            count => count,
        };
        (possible_sets as u64 * PLACED_PER_SET).clamp(PLACED_MIN, PLACED_MAX)
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::cluster::risk::Failure;

    use super::*;

    fn cluster(zone_sizes: &[usize], per_node: u32, partitions: u64) -> ClusterDescription {
        let group = TopicGroup { replication: 3, min_in_sync: 2, partitions };
        NewCluster::new(zone_sizes, per_node).with_topics(&[group])
    }

    #[test]
    fn nine_nodes_rarely_lose_a_partition_and_never_a_coordinator() {
        for partitions in [1, 60, 1_003, 100_000] {
            let cluster = cluster(&[3, 3, 3], 2, partitions);
            assert_eq!(cluster.validate(), Ok(()));
            assert_eq!(cluster.partition_count(), partitions + 13);
            assert!(cluster.risk(Failure::Zone).is_zero());
            let risk = cluster.risk(Failure::Third);
            assert!(risk.any_partition_lost > 0.0 && risk.any_partition_lost <= 0.08, "{risk:?}");
            assert!(risk.any_coordinator_lost + risk.quorum_lost <= 0.0, "{risk:?}");
        }
    }

    #[test]
    fn large_cluster_rarely_loses_a_partition_to_five_nodes_or_a_coordinator_to_a_third() {
        let cluster = cluster(&[33, 33, 33], 2, 30_000);
        assert!(cluster.risk(Failure::Nodes(5)).any_partition_lost < 0.01);
        assert!(cluster.risk(Failure::Third).any_coordinator_lost < 0.02);
    }

    #[test]
    fn fewer_copysets_make_a_loss_rarer_and_larger() {
        let [few, scattered] =
            [1, 0].map(|per_node| cluster(&[3, 3, 3], per_node, 900).risk(Failure::Third));
        assert!(few.any_partition_lost * 5.0 < scattered.any_partition_lost);
        assert!(few.mean_lost_partitions > scattered.mean_lost_partitions * 5.0);
    }

    #[test]
    fn large_zone_holds_the_majority_of_the_voters() {
        assert!(cluster(&[4, 1, 1], 2, 60).risk(Failure::Zone).quorum_lost > 0.0);
        assert!(cluster(&[3, 1, 1], 2, 60).risk(Failure::Zone).is_zero());
    }
}
