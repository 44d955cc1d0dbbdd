//! Conditions on a node's `/cluster/status`.

use serde_json::Value;
use sprawl_core::cluster::placement::COPYSET_NODES_MIN;

/// Returns the number of voters that a cluster of `count` nodes has.
pub(super) fn voters_of(count: usize) -> usize {
    2 * (count / 3) + 1
}

pub(super) fn nodes_of(status: &Value) -> &[Value] {
    status["nodes"].as_array().map_or(&[], Vec::as_slice)
}

/// Returns the entry of a node, or null if the cluster has no node of this name.
pub(crate) fn node_named<'a>(status: &'a Value, name: &str) -> &'a Value {
    nodes_of(status).iter().find(|node| node["node_id"] == name).unwrap_or(&Value::Null)
}

pub(crate) fn boot_number(status: &Value, name: &str) -> u64 {
    node_named(status, name)["boot"].as_u64().unwrap_or(0)
}

/// Whether the cluster has exactly `count` nodes, and all are healthy.
pub(crate) fn all_healthy(status: &Value, count: usize) -> bool {
    let nodes = nodes_of(status);
    let is_healthy = |node: &Value| node["state"] == "healthy" && node["down_since"].is_null();
    nodes.len() == count && nodes.iter().all(is_healthy)
}

/// Whether exactly `count` nodes are voters. A joining node starts as a learner.
pub(crate) fn has_voters(status: &Value, count: usize) -> bool {
    let is_voter = |node: &&Value| node["role"] == "leader" || node["role"] == "voter";
    nodes_of(status).iter().filter(is_voter).count() == count
}

/// Whether the nodes' replica counts, and their leader counts, differ by at most one. With
/// copysets, a replica count may instead be up to a fifth above the mean.
pub(crate) fn is_balanced(status: &Value) -> bool {
    ["partitions", "leads"].into_iter().all(|field| {
        let count = |node: &Value| node[field].as_u64().expect("a number");
        let counts: Vec<u64> = nodes_of(status).iter().map(count).collect();
        if field == "partitions" && counts.len() >= COPYSET_NODES_MIN {
            let limit = counts.iter().sum::<u64>() * 6 / 5 / counts.len() as u64;
            return counts.iter().all(|count| *count <= limit);
        }
        counts.iter().all(|one| counts.iter().all(|other| one.abs_diff(*other) <= 1))
    })
}
