//! The choices that an operator makes for a cluster: its zones, copysets and replication.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde_json::{Value, json};
use sprawl_core::cluster::risk::{ClusterDescription, TopicDescription};

use super::wording::{count, list};
use crate::worlds::cluster::{COORDINATOR_TOPICS, Layout, even_zones};

/// A cluster of equal nodes, without the placement of its replicas. Unlike the [`Layout`] of a run,
/// it may have any size, and topics that differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClusterSpec {
    /// The number of nodes in each zone.
    pub(super) zone_sizes: Vec<usize>,
    pub(super) copysets_per_node: u32,
    /// The topics, without those of the coordinators.
    pub(super) topics: Vec<TopicGroup>,
}

/// The topics that have the same replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TopicGroup {
    pub(super) replication: u32,
    pub(super) min_in_sync: u32,
    pub(super) partitions: u64,
}

impl ClusterSpec {
    /// Returns the choices of a real cluster, with its largest zone first.
    pub(super) fn of(cluster: &ClusterDescription) -> Self {
        let mut zone_sizes: Vec<usize> = zones_of(cluster).into_values().collect();
        zone_sizes.sort_by_key(|size| Reverse(*size));
        let groups = cluster.topics.iter().filter(|topic| !is_of_coordinator(topic)).map(|topic| {
            TopicGroup {
                replication: topic.replication,
                min_in_sync: topic.min_in_sync,
                partitions: u64::from(topic.partitions),
            }
        });
        Self { zone_sizes, copysets_per_node: cluster.copysets_per_node, topics: merged(groups) }
    }

    pub(super) fn nodes(&self) -> usize {
        self.zone_sizes.iter().sum()
    }

    pub(super) fn partitions(&self) -> u64 {
        self.topics.iter().map(|group| group.partitions).sum()
    }

    /// Returns the lowest replication factor, if there are topics.
    pub(super) fn lowest_replication(&self) -> Option<u32> {
        self.topics.iter().map(|group| group.replication).min()
    }

    /// Returns the replication of the most partitions. Without topics, it is the default.
    pub(super) fn commonest_topics(&self) -> TopicGroup {
        let replication = self.nodes().min(3) as u32;
        let default =
            TopicGroup { replication, min_in_sync: replication.div_ceil(2), partitions: 0 };
        self.topics.iter().copied().max_by_key(|group| group.partitions).unwrap_or(default)
    }

    /// Returns the topics with at least this many replicas. A topic that gets more also gets at
    /// least their default minimum ISR.
    pub(super) fn topics_raised_to(&self, replication: u32) -> Vec<TopicGroup> {
        let mut topics = self.topics.clone();
        for group in topics.iter_mut().filter(|group| group.replication < replication) {
            group.replication = replication;
            group.min_in_sync = group.min_in_sync.max(replication.div_ceil(2));
        }
        merged(topics.into_iter())
    }

    /// Returns the sizes of the zones once the smallest have grown to a total of `nodes`.
    pub(super) fn zones_grown_to(&self, nodes: usize) -> Vec<usize> {
        let mut sizes = self.zone_sizes.clone();
        for _ in self.nodes()..nodes {
            *sizes.iter_mut().min().expect("a cluster has a zone") += 1;
        }
        sizes
    }

    /// Describes the choices in one line.
    pub(super) fn describe(&self) -> String {
        let mut nodes =
            format!("{} in {}", count(self.nodes(), "node"), count(self.zone_sizes.len(), "zone"));
        if self.zone_sizes != even_zones(self.nodes(), self.zone_sizes.len()) {
            let sizes: Vec<String> = self.zone_sizes.iter().map(ToString::to_string).collect();
            nodes += &format!(" ({})", list(&sizes));
        }
        let copysets = count(self.copysets_per_node as usize, "copyset");
        let mut parts = vec![nodes, format!("{copysets} per node")];
        parts.extend(self.topics.iter().map(TopicGroup::describe));
        parts.join("; ")
    }

    pub(super) fn to_json(&self) -> Value {
        let commonest = self.commonest_topics();
        let topics: Vec<Value> = self.topics.iter().map(TopicGroup::json).collect();
        json!({
            "nodes": self.nodes(),
            "zones": self.zone_sizes.len(),
            "zone_sizes": self.zone_sizes,
            "copysets_per_node": self.copysets_per_node,
            "replication": commonest.replication,
            "min_in_sync": commonest.min_in_sync,
            "partitions": self.partitions(),
            "topics": topics,
        })
    }
}

impl From<&Layout> for ClusterSpec {
    fn from(layout: &Layout) -> Self {
        let Layout { copysets_per_node, replication, min_in_sync, partitions, .. } = *layout;
        let topics = vec![TopicGroup { replication, min_in_sync, partitions }];
        Self { zone_sizes: layout.zone_sizes.clone(), copysets_per_node, topics }
    }
}

impl TopicGroup {
    fn describe(&self) -> String {
        let partitions = count(self.partitions as usize, "partition");
        let replicas = count(self.replication as usize, "replica");
        format!("{partitions} with {replicas}, minimum ISR {}", self.min_in_sync)
    }

    fn json(&self) -> Value {
        json!({
            "replication": self.replication,
            "min_in_sync": self.min_in_sync,
            "partitions": self.partitions,
        })
    }
}

/// Returns the number of nodes in each zone, by the zone's name.
pub(super) fn zones_of(cluster: &ClusterDescription) -> BTreeMap<&str, usize> {
    let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
    for node in &cluster.nodes {
        *zones.entry(node.zone.as_str()).or_default() += 1;
    }
    zones
}

pub(super) fn is_of_coordinator(topic: &TopicDescription) -> bool {
    COORDINATOR_TOPICS.iter().any(|(name, _)| *name == topic.name)
}

/// Joins the groups that have the same replication, and puts the fewest replicas first.
fn merged(groups: impl Iterator<Item = TopicGroup>) -> Vec<TopicGroup> {
    let mut totals: BTreeMap<(u32, u32), u64> = BTreeMap::new();
    for group in groups {
        *totals.entry((group.replication, group.min_in_sync)).or_default() += group.partitions;
    }
    let mut joined = Vec::new();
    for ((replication, min_in_sync), partitions) in totals {
        joined.push(TopicGroup { replication, min_in_sync, partitions });
    }
    joined
}

#[cfg(test)]
impl ClusterSpec {
    /// Returns a cluster with two copysets per node, and 600 partitions of three replicas.
    pub(super) fn example(zone_sizes: &[usize]) -> Self {
        let topics = vec![TopicGroup { replication: 3, min_in_sync: 2, partitions: 600 }];
        Self { zone_sizes: zone_sizes.to_vec(), copysets_per_node: 2, topics }
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::cluster::risk::NodeDescription;

    use super::*;

    #[test]
    fn real_cluster_keeps_its_uneven_zones_and_different_topics() {
        let node = |zone: &str| NodeDescription {
            name: String::new(),
            zone: zone.to_owned(),
            capacity: 100,
            voter: true,
            up: true,
        };
        let topic = |name: &str, replication: u32| TopicDescription {
            name: name.to_owned(),
            replication,
            min_in_sync: replication.div_ceil(2),
            partitions: 4,
        };
        let spec = ClusterSpec::of(&ClusterDescription {
            copysets_per_node: 1,
            nodes: ["a", "b", "b", "b"].map(node).to_vec(),
            topics: vec![topic("_sys.groups", 3), topic("a", 3), topic("b", 1), topic("c", 3)],
            replica_sets: Vec::new(),
        });
        assert_eq!(
            spec.describe(),
            "4 nodes in 2 zones (3, 1); 1 copyset per node; 4 partitions with 1 replica, minimum \
             ISR 1; 8 partitions with 3 replicas, minimum ISR 2"
        );
        assert_eq!(spec.commonest_topics().replication, 3);
        assert_eq!(spec.zones_grown_to(7), [4, 3]);
        let raised = TopicGroup { replication: 3, min_in_sync: 2, partitions: 12 };
        assert_eq!(spec.topics_raised_to(3), [raised]);
    }
}
