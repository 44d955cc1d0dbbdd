//! Finds cluster problems in the `/cluster/status` responses of the nodes.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::models;
use crate::output::plain;

/// A problem of the cluster, with its remedy.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Problem {
    pub(super) detail: String,
    pub(super) advice: &'static str,
    /// The codes of the health findings that would explain it.
    pub(super) causes: &'static [&'static str],
}

/// Returns the problems in one node's view of the cluster, each with advice.
pub(super) fn find_problems(status: &Value) -> Vec<Problem> {
    let mut problems: Vec<Problem> = Vec::new();
    let status = models::ClusterStatus::read(status);
    let has_leader = status.leader.is_some();
    if status.cluster_id.is_none() || has_leader && status.registered == Some(false) {
        let advice = "check /health/ready on this node to see what it is waiting for";
        let detail = "the node has not joined a cluster yet".to_owned();
        problems.push(Problem { detail, advice, causes: &["node_not_registered"] });
    } else if !has_leader {
        let advice = "start the nodes that are down; a majority of the voters is required";
        let causes = &["no_cluster_leader", "node_not_registered"];
        let detail = "the cluster has no controller".to_owned();
        problems.push(Problem { detail, advice, causes });
    }
    for node in &status.nodes {
        let failed = node.state.as_deref() == Some("failed") || node.down_since.is_some();
        if failed {
            let since = match &node.down_since {
                None => String::new(),
                Some(since) => format!(" since {since}"),
            };
            // Without a leader, a decommission cannot be committed.
            let advice = match has_leader {
                true if matches!(node.leaving.as_deref(), Some("draining" | "at_once")) => {
                    "start it so that its data can move to other nodes; if it is gone \
                     permanently, run `sprawlctl cluster decommission --at-once NODE`, which \
                     loses data that only it holds"
                }
                true => {
                    "start it; if it is gone permanently, run `sprawlctl cluster decommission NODE`"
                }
                false => "start it",
            };
            // A node that is being decommissioned needs other advice than its incident gives.
            let causes: &[&str] = if node.leaving.is_none() { &["nodes_down"] } else { &[] };
            let detail = format!("node {} is down{since}", plain(&node.node_id));
            problems.push(Problem { detail, advice, causes });
        }
    }
    problems.extend(partition_problems(&status.partitions));
    if let Some(off) = status.clock_off {
        let advice = "correct the machine's clock, and keep it synchronized with NTP";
        let detail = format!("the clock differs by {off:.1} s from cluster time");
        problems.push(Problem { detail, advice, causes: &["clock_skew"] });
    }
    problems
}

fn partition_problems(partitions: &models::PartitionHealth) -> Vec<Problem> {
    let start = "start the nodes that are down";
    let restore = "restore their archived data with `sprawlctl restore --lost`, or delete their \
                   topics, which also deletes the healthy partitions of those topics";
    let mut problems = Vec::new();
    if let Some(count @ 1..) = partitions.leaderless {
        let names = plain(&partitions.leaderless_partitions);
        let detail = format!("{count} partitions have no leader: {names}");
        problems.push(Problem { detail, advice: start, causes: &["partitions_leaderless"] });
    }
    if let Some(count @ 1..) = partitions.lost {
        let names = plain(&partitions.lost_partitions);
        let detail =
            format!("{count} partitions are lost because no disk has a complete replica: {names}");
        problems.push(Problem { detail, advice: restore, causes: &[] });
    }
    if let Some(count @ 1..) = partitions.under_replicated {
        let names = plain(&partitions.under_replicated_partitions);
        let detail = format!("{count} partitions are under-replicated: {names}");
        problems.push(Problem { detail, advice: start, causes: &["nodes_down", "disk_stalled"] });
    }
    problems
}

/// Returns the disagreements between the nodes' views, each with advice.
pub(super) fn find_disagreements(all: &[Value]) -> Vec<Problem> {
    let mut clusters = BTreeSet::<String>::new();
    let mut leaders = BTreeSet::<String>::new();
    for status in all.iter().map(models::ClusterStatus::read) {
        clusters.extend(status.cluster_id);
        leaders.extend(status.leader);
    }
    let mut problems: Vec<Problem> = Vec::new();
    let clusters = Vec::from_iter(clusters);
    if clusters.len() > 1 {
        let detail =
            format!("the nodes belong to {} clusters: {}", clusters.len(), clusters.join(", "));
        let advice =
            "wipe the nodes of the wrong cluster, and restart them with the full seed list";
        problems.push(Problem { detail, advice, causes: &[] });
    }
    let leaders = Vec::from_iter(leaders);
    if clusters.len() == 1 && leaders.len() > 1 {
        let detail =
            format!("the nodes report {} different leaders: {}", leaders.len(), leaders.join(", "));
        let advice = "run diagnose again; if this persists, check the network between the nodes";
        problems.push(Problem { detail, advice, causes: &[] });
    }
    problems
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn cluster_problems_are_reported() {
        let good = json!({"registered": true, "leader": "a", "cluster_id": "1",
            "nodes": [{"node_id": "a", "state": "healthy", "down_since": null}],
            "partitions": {"leaderless": 0}, "clock_off": null});
        assert_eq!(find_problems(&good), []);
        assert_eq!(find_disagreements(&[good.clone(), good.clone()]), []);
        let changed = |path: &str, value: Value| {
            let mut status = good.clone();
            *status.pointer_mut(path).expect("a field") = value;
            find_problems(&status).into_iter().map(|problem| problem.detail).collect::<Vec<_>>()
        };
        assert_eq!(changed("/leader", Value::Null), ["the cluster has no controller"]);
        assert_eq!(changed("/registered", json!(false)), ["the node has not joined a cluster yet"]);
        assert_eq!(changed("/nodes/0/state", json!("failed")), ["node a is down"]);
        assert_eq!(changed("/nodes/0/down_since", json!("noon")), ["node a is down since noon"]);
        assert!(changed("/partitions/leaderless", json!(2))[0].starts_with("2 partitions"));
        assert!(changed("/clock_off", json!(2.5))[0].contains("2.5 s"));
        let other = |field: &str| {
            let mut other = good.clone();
            other[field] = json!("other");
            find_disagreements(&[good.clone(), other]).len()
        };
        assert_eq!((other("cluster_id"), other("leader")), (1, 1));
    }
}
