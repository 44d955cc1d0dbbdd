//! The facts about a real or imagined cluster on which its risks depend.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::cluster::load::SizeReport;
use crate::cluster::metadata::View;
use crate::ids::{DiskId, NodeId};

/// The nodes and topics of a cluster, and the placement of its data.
///
/// Its JSON is part of the response of `GET /cluster/placement`, and so of a support bundle.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterDescription {
    /// The number of copysets of each replication factor that a node belongs to; 0 for none.
    pub copysets_per_node: u32,
    /// The nodes, up or down.
    pub nodes: Vec<NodeDescription>,
    /// The topics, including internal ones.
    pub topics: Vec<TopicDescription>,
    /// The sets of nodes that hold partitions. Each partition counts in one of them.
    pub replica_sets: Vec<ReplicaSet>,
}

/// A node of a [`ClusterDescription`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDescription {
    /// The node's name.
    pub name: String,
    /// The failure domain. The nodes without one count as a single zone.
    pub zone: String,
    /// The placement weight.
    pub capacity: u32,
    /// Whether the node votes in the metadata Raft group.
    pub voter: bool,
    /// Whether the node is running.
    pub up: bool,
}

/// A topic of a [`ClusterDescription`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicDescription {
    /// The topic's name.
    pub name: String,
    /// The replication factor in effect.
    pub replication: u32,
    /// The minimum ISR in effect.
    pub min_in_sync: u32,
    /// The number of partitions.
    pub partitions: u32,
}

/// The partitions whose complete replicas are on the same nodes, and which are thus lost together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaSet {
    /// The indexes in [`ClusterDescription::nodes`], ascending. Empty if the data is lost already.
    pub nodes: Vec<usize>,
    /// The number of partitions.
    pub partitions: u64,
    /// The number of those that hold the state of groups, MQTT sessions or transactions.
    pub coordinators: u64,
    /// The size of one replica of each partition, summed, if it is known. It is unknown if none of
    /// the nodes is running, because only running nodes report sizes.
    pub bytes: Option<u64>,
}

/// The reason why a description cannot be that of a cluster. Each names a replica set by its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DescriptionError {
    /// A replica set names a node that is not listed.
    #[error("replica set {0} names a node that is not listed")]
    UnknownNode(usize),
    /// A replica set has more coordinators than partitions.
    #[error("replica set {0} has more coordinators than partitions")]
    Coordinators(usize),
}

impl ClusterDescription {
    /// Describes the cluster of a view, with its nodes and topics in the order of their names.
    ///
    /// Only replicas with all committed messages count, because one that is still being copied
    /// does not save a partition.
    #[must_use]
    pub fn of(view: &View, voters: &BTreeSet<NodeId>, sizes: Option<&SizeReport>) -> Self {
        let mut registered: Vec<_> = view.nodes.iter().collect();
        registered.sort_by(|a, b| a.1.name.cmp(&b.1.name));
        let mut nodes = Vec::new();
        let mut indexes = BTreeMap::new();
        for (disk, node) in registered {
            indexes.insert(*disk, nodes.len());
            nodes.push(NodeDescription {
                name: node.name.clone(),
                zone: node.zone.clone(),
                capacity: node.capacity,
                voter: voters.contains(&node.id),
                up: node.down.is_none(),
            });
        }
        let topics = view.topics.values().map(|topic| TopicDescription {
            name: topic.name.to_string(),
            replication: view.replicas_wanted(&topic.config) as u32,
            min_in_sync: view.min_in_sync_wanted(&topic.config),
            partitions: topic.partitions.len() as u32,
        });
        Self {
            copysets_per_node: view.settings.copysets_per_node(),
            nodes,
            topics: topics.collect(),
            replica_sets: replica_sets(view, &indexes, sizes),
        }
    }

    /// Checks a description that was read from outside.
    ///
    /// # Errors
    ///
    /// Returns the first contradiction.
    pub fn validate(&self) -> Result<(), DescriptionError> {
        for (at, set) in self.replica_sets.iter().enumerate() {
            if set.nodes.iter().any(|node| *node >= self.nodes.len()) {
                return Err(DescriptionError::UnknownNode(at));
            }
            if set.coordinators > set.partitions {
                return Err(DescriptionError::Coordinators(at));
            }
        }
        Ok(())
    }

    /// Returns the number of zones.
    #[must_use]
    pub fn zone_count(&self) -> usize {
        self.nodes.iter().map(|node| &node.zone).collect::<BTreeSet<_>>().len()
    }

    /// Returns the number of partitions, including those of coordinators.
    #[must_use]
    pub fn partition_count(&self) -> u64 {
        self.replica_sets.iter().map(|set| set.partitions).fold(0, u64::saturating_add)
    }

    /// Returns the number of partitions of which no running node has a complete replica.
    #[must_use]
    pub fn stranded_count(&self) -> u64 {
        let is_up = |at: &usize| self.nodes.get(*at).is_some_and(|node| node.up);
        let stranded = self.replica_sets.iter().filter(|set| !set.nodes.iter().any(is_up));
        stranded.map(|set| set.partitions).fold(0, u64::saturating_add)
    }
}

fn replica_sets(
    view: &View,
    indexes: &BTreeMap<DiskId, usize>,
    sizes: Option<&SizeReport>,
) -> Vec<ReplicaSet> {
    let mut sets: BTreeMap<Vec<usize>, ReplicaSet> = BTreeMap::new();
    for partition in view.partitions.values() {
        let holders = partition.in_sync.iter().filter(|member| member.holds_committed());
        let has_running_holder = holders.clone().any(|member| view.nodes.is_up(member.disk));
        let mut nodes: Vec<usize> =
            holders.filter_map(|member| indexes.get(&member.disk).copied()).collect();
        nodes.sort_unstable();
        let set = sets.entry(nodes).or_default();
        set.partitions += 1;
        set.coordinators += u64::from(partition.topic.is_of_coordinator());
        if has_running_holder && let Some(sizes) = sizes {
            set.bytes = Some(set.bytes.unwrap_or(0).saturating_add(sizes.of(partition.id)));
        }
    }
    sets.into_iter().map(|(nodes, set)| ReplicaSet { nodes, ..set }).collect()
}
