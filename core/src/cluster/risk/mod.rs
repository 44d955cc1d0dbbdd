//! The chance that a failure of several nodes loses data or stops a cluster, and the size of the
//! loss.
//!
//! A node reports these figures, and `sprawl-sim verify` judges them. They are a pure function of a
//! [`ClusterDescription`], so both get the same. They are for reports only: they use floating
//! point, and no decision of the cluster depends on them.
//!
//! A failure strikes running nodes, all at once and for good, before any repair. Nodes that are
//! down already count as lost too.

mod description;
mod loss;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::Serialize;

pub use description::{
    ClusterDescription, DescriptionError, NodeDescription, ReplicaSet, TopicDescription,
};
use loss::{Exposure, Loss};

/// A kind of failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// All nodes of one zone. Each zone that has a running node is equally likely.
    Zone,
    /// A random third of the nodes, rounded down, but at least one.
    Third,
    /// This many random nodes, or all running ones if those are fewer.
    Nodes(usize),
}

/// The consequences of a kind of failure. A chance is from 0 to 1, and is 0 only if the event is
/// impossible.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Risk {
    /// The number of nodes that fail. For a zone, that of the largest.
    pub failed_nodes: usize,
    /// The chance that some partition, of any topic, loses all of its complete replicas.
    pub any_partition_lost: f64,
    /// The same for the partitions that hold groups, MQTT sessions and transactions.
    pub any_coordinator_lost: f64,
    /// The chance that no majority of the metadata voters is left.
    pub quorum_lost: f64,
    /// The chance that fewer nodes are left than the minimum ISR of some topic.
    pub too_few_nodes: f64,
    /// The mean number of lost partitions, over the failures that lose any.
    pub mean_lost_partitions: f64,
    /// The most partitions that one of the examined failures loses.
    pub worst_lost_partitions: u64,
    /// The mean size of the lost partitions, over the failures that lose any, if it is known.
    pub mean_lost_bytes: Option<u64>,
    /// The most bytes that one of the examined failures loses, if that is known.
    pub worst_lost_bytes: Option<u64>,
    /// Whether the losses are estimated from a sample. A failure outside it may be worse than the
    /// worst. The chances for the quorum and the minimum ISR are always exact.
    pub sampled: bool,
}

impl Failure {
    /// Returns the name of the kind in the API and in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Zone => "zone",
            Self::Third => "third",
            Self::Nodes(_) => "nodes",
        }
    }
}

impl Risk {
    /// Returns whether the failure can cost nothing but time.
    #[must_use]
    pub fn is_zero(&self) -> bool {
        self.any_partition_lost + self.quorum_lost + self.too_few_nodes <= 0.0
    }
}

impl ClusterDescription {
    /// Returns the failures that reports show: a zone, if there are several, and a third.
    #[must_use]
    pub fn usual_failures(&self) -> Vec<Failure> {
        match self.zone_count() {
            0 => Vec::new(),
            1 => vec![Failure::Third],
            _ => vec![Failure::Zone, Failure::Third],
        }
    }

    /// Calculates the risk of a failure. The work depends on the number of replica sets, not on
    /// that of partitions.
    #[must_use]
    pub fn risk(&self, failure: Failure) -> Risk {
        let running = RunningNodes::of(self);
        let mut risk = match failure {
            Failure::Zone => running.risk_of_zone(),
            Failure::Third => running.risk_of_random((self.nodes.len() / 3).max(1)),
            Failure::Nodes(count) => running.risk_of_random(count),
        };
        if self.replica_sets.iter().any(|set| set.bytes.is_none()) {
            risk.mean_lost_bytes = None;
            risk.worst_lost_bytes = None;
        }
        // Nodes do not report the sizes of very small replicas, so 0 does not mean empty.
        if risk.worst_lost_partitions > 0 {
            risk.mean_lost_bytes = risk.mean_lost_bytes.filter(|bytes| *bytes > 0);
            risk.worst_lost_bytes = risk.worst_lost_bytes.filter(|bytes| *bytes > 0);
        }
        risk
    }
}

/// The nodes that can still fail, numbered from 0, and what depends on them.
struct RunningNodes<'a> {
    nodes: Vec<&'a NodeDescription>,
    partitions: Vec<Exposure>,
    coordinators: Vec<Exposure>,
    /// The number of voters, including those that are down.
    voters: usize,
    running_voters: usize,
    /// The highest minimum ISR of any topic.
    min_in_sync: usize,
}

impl<'a> RunningNodes<'a> {
    fn of(cluster: &'a ClusterDescription) -> Self {
        let mut nodes = Vec::new();
        let mut numbers: Vec<Option<usize>> = Vec::new();
        for node in &cluster.nodes {
            numbers.push(node.up.then_some(nodes.len()));
            if node.up {
                nodes.push(node);
            }
        }
        let mut partitions = Vec::new();
        let mut coordinators = Vec::new();
        for set in cluster.replica_sets.iter().filter(|set| set.partitions > 0) {
            let mut holders: Vec<usize> =
                set.nodes.iter().filter_map(|at| numbers.get(*at).copied().flatten()).collect();
            holders.sort_unstable();
            holders.dedup();
            if set.coordinators > 0 {
                let nodes = holders.clone();
                coordinators.push(Exposure { nodes, partitions: set.coordinators, bytes: 0 });
            }
            let bytes = set.bytes.unwrap_or(0);
            partitions.push(Exposure { nodes: holders, partitions: set.partitions, bytes });
        }
        let voters = || cluster.nodes.iter().filter(|node| node.voter);
        let min_in_sync = cluster.topics.iter().map(|topic| topic.min_in_sync).max();
        Self {
            nodes,
            partitions,
            coordinators,
            voters: voters().count(),
            running_voters: voters().filter(|node| node.up).count(),
            min_in_sync: min_in_sync.unwrap_or(0) as usize,
        }
    }

    fn risk_of_zone(&self) -> Risk {
        let mut by_name: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (number, node) in self.nodes.iter().enumerate() {
            by_name.entry(node.zone.as_str()).or_default().push(number);
        }
        let zones: Vec<Vec<usize>> = by_name.into_values().collect();
        if zones.is_empty() {
            return self.risk_of_random(0);
        }
        let mut without_quorum = 0_u32;
        let mut with_too_few = 0_u32;
        for zone in &zones {
            let voters = zone.iter().filter(|number| self.nodes[**number].voter).count();
            without_quorum += u32::from(self.loses_quorum(voters));
            with_too_few += u32::from(self.leaves_too_few(zone.len()));
        }
        let partitions = Loss::of_listed(&self.partitions, self.nodes.len(), &zones);
        let coordinators = Loss::of_listed(&self.coordinators, self.nodes.len(), &zones);
        Risk {
            failed_nodes: zones.iter().map(Vec::len).max().unwrap_or(0),
            quorum_lost: f64::from(without_quorum) / zones.len() as f64,
            too_few_nodes: f64::from(with_too_few) / zones.len() as f64,
            ..risk_to_data(&partitions, &coordinators)
        }
    }

    fn risk_of_random(&self, count: usize) -> Risk {
        let failed = count.min(self.nodes.len());
        let partitions = Loss::of_random(&self.partitions, self.nodes.len(), failed);
        let coordinators = Loss::of_random(&self.coordinators, self.nodes.len(), failed);
        Risk {
            failed_nodes: failed,
            quorum_lost: self.chance_to_lose_quorum(failed),
            too_few_nodes: if self.leaves_too_few(failed) { 1.0 } else { 0.0 },
            ..risk_to_data(&partitions, &coordinators)
        }
    }

    /// Sums the tail of the hypergeometric distribution of the number of failed voters.
    fn chance_to_lose_quorum(&self, failed: usize) -> f64 {
        // The chance of each number of failures among the voters that were looked at so far.
        let mut chances = vec![1.0_f64];
        for seen in 0..self.running_voters {
            let mut next = vec![0.0_f64; seen + 2];
            for (lost, chance) in chances.iter().enumerate() {
                let fails = failed.saturating_sub(lost) as f64 / (self.nodes.len() - seen) as f64;
                next[lost] += chance * (1.0 - fails).max(0.0);
                next[lost + 1] += chance * fails;
            }
            chances = next;
        }
        let mut losing = 0.0_f64;
        let mut keeping = 0.0_f64;
        for (lost, chance) in chances.into_iter().enumerate() {
            if self.loses_quorum(lost) {
                losing += chance;
            } else {
                keeping += chance;
            }
        }
        // The divisor is 1 but for rounding. With it, a certain loss has a chance of exactly 1.
        losing / (losing + keeping)
    }

    fn loses_quorum(&self, failed_voters: usize) -> bool {
        self.voters > 0 && (self.running_voters - failed_voters) * 2 <= self.voters
    }

    fn leaves_too_few(&self, failed: usize) -> bool {
        self.nodes.len() - failed < self.min_in_sync
    }
}

fn risk_to_data(partitions: &Loss, coordinators: &Loss) -> Risk {
    Risk {
        // The two come from different samples, but a coordinator's partition is a partition.
        any_partition_lost: partitions.chance.max(coordinators.chance),
        any_coordinator_lost: coordinators.chance,
        mean_lost_partitions: partitions.mean_partitions,
        worst_lost_partitions: partitions.worst_partitions,
        mean_lost_bytes: Some(partitions.mean_bytes.round() as u64),
        worst_lost_bytes: Some(partitions.worst_bytes),
        sampled: partitions.is_sampled || coordinators.is_sampled,
        ..Risk::default()
    }
}
