//! Models of the cluster, its nodes and their health.

use std::collections::BTreeMap;

use serde_json::Value;

use super::from_json::models;

models! {
    /// The response of `/status`.
    struct NodeStatus {
        cluster_members: Vec<Node>,
    }

    /// One node's view of the cluster, from `/cluster/status`.
    struct ClusterStatus {
        cluster_id: Option<String>,
        /// The controller.
        leader: Option<String>,
        registered: Option<bool>,
        clock_off: Option<f64>,
        nodes: Vec<Node>,
        partitions: PartitionHealth,
    }

    /// A member of the cluster.
    struct Node {
        node_id: Option<String>,
        state: Option<String>,
        role: Option<String>,
        down_since: Option<String>,
        leaving: Option<String>,
        partitions: Option<u64>,
        leads: Option<u64>,
        http_address: Option<String>,
        kafka_address: Option<String>,
        zone: Option<String>,
    }

    /// The numbers and names of the partitions that have a problem.
    struct PartitionHealth {
        leaderless: Option<u64>,
        leaderless_partitions: Option<Vec<String>>,
        lost: Option<u64>,
        lost_partitions: Option<Vec<String>>,
        under_replicated: Option<u64>,
        under_replicated_partitions: Option<Vec<String>>,
    }

    /// The result of a leave or a decommission.
    struct Departure {
        node_id: Option<String>,
        waits: bool,
    }

    /// The result of a rebalance.
    struct Balance {
        status: Option<String>,
        nodes: Vec<Node>,
    }

    /// The response of `/cluster/defaults`, without the values.
    struct Defaults {
        /// The names of the defaults that the cluster has set.
        configured: Vec<String>,
    }

    /// The response of `/cluster/placement`.
    struct ReplicaPlacement {
        copysets_per_node: Option<u64>,
        partitions_outside_copysets: Option<u64>,
        copysets_pending: bool,
        risks: Vec<FailureRisk>,
        replica_sets: Vec<Value>,
    }

    /// The consequences of a kind of failure.
    struct FailureRisk {
        failure: Option<String>,
        failed_nodes: Option<u64>,
        any_partition_lost: Option<f64>,
        any_coordinator_lost: Option<f64>,
        quorum_lost: Option<f64>,
        too_few_nodes: Option<f64>,
        mean_lost_partitions: Option<f64>,
        worst_lost_partitions: Option<f64>,
        mean_lost_bytes: Option<f64>,
        worst_lost_bytes: Option<f64>,
        sampled: bool,
    }

    /// The response of `/dht`.
    struct Dht {
        topic_map: BTreeMap<String, Vec<Placement>>,
    }

    /// The nodes that hold a partition.
    struct Placement {
        topic: Option<String>,
        partition: Option<u64>,
        epoch: Option<u64>,
        owners: Option<Vec<String>>,
    }

    /// The response of `/health`. Each incident is an [`Incident`].
    struct Health {
        incidents: Vec<Value>,
        findings: Option<Vec<Finding>>,
    }

    /// A root cause. Each symptom is a [`Finding`].
    struct Incident {
        code: Option<String>,
        status: String,
        cause: Option<String>,
        effect: Option<String>,
        remedy: Option<String>,
        symptoms: Vec<Value>,
    }

    /// A health check that has failed.
    struct Finding {
        code: Option<String>,
        subject: Option<String>,
        status: String,
        detail: Option<String>,
    }

    /// The response of `/warnings`.
    struct WarningList {
        warnings: Vec<Warning>,
        partial: bool,
    }

    /// An active warning.
    struct Warning {
        kind: Option<String>,
        summary: Option<String>,
        since: Option<String>,
        cause: Option<String>,
        remedy: Option<String>,
    }
}
