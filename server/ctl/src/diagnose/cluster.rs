//! Finds cluster problems in the `/cluster/status` responses of the nodes.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::output::plain;

/// A problem, its remedy, and the codes of the health findings that would explain it.
pub(super) type Problem = (String, &'static str, &'static [&'static str]);

/// Returns the problems in one node's view of the cluster, each with advice.
pub(super) fn find_problems(status: &Value) -> Vec<Problem> {
    let mut problems: Vec<Problem> = Vec::new();
    let has_leader = !status["leader"].is_null();
    if status["cluster_id"].is_null() || has_leader && status["registered"] == false {
        let advice = "check /health/ready on this node to see what it is waiting for";
        problems.push((
            "the node has not joined a cluster yet".to_owned(),
            advice,
            &["node_not_registered"],
        ));
    } else if !has_leader {
        let advice = "start the nodes that are down; a majority of the voters is required";
        let causes = &["no_cluster_leader", "node_not_registered"];
        problems.push(("the cluster has no controller".to_owned(), advice, causes));
    }
    let nodes = status["nodes"].as_array().map_or(&[][..], Vec::as_slice);
    for node in nodes {
        let failed = node["state"] == "failed" || !node["down_since"].is_null();
        if failed {
            let since = match &node["down_since"] {
                Value::Null => String::new(),
                since => format!(" since {}", plain(since)),
            };
            // Without a leader, a decommission cannot be committed.
            let advice = match has_leader {
                true if node["leaving"] == "draining" || node["leaving"] == "at_once" => {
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
            let causes: &[&str] = if node["leaving"].is_null() { &["nodes_down"] } else { &[] };
            let detail = format!("node {} is down{since}", plain(&node["node_id"]));
            problems.push((detail, advice, causes));
        }
    }
    let start = "start the nodes that are down";
    let restore =
        "restore their archived data with `sprawlctl restore --lost`, or delete their topics";
    for (field, what, advice, causes) in [
        ("leaderless", "partitions have no leader", start, &["partitions_leaderless"][..]),
        ("lost", "partitions are lost because no disk has a complete replica", restore, &[]),
        (
            "under_replicated",
            "partitions are under-replicated",
            start,
            &["nodes_down", "disk_stalled"],
        ),
    ] {
        let count = &status["partitions"][field];
        if count.as_u64().is_some_and(|count| count > 0) {
            let named = plain(&status["partitions"][format!("{field}_partitions")]);
            problems.push((format!("{} {what}: {named}", plain(count)), advice, causes));
        }
    }
    if let Some(off) = status["clock_off"].as_f64() {
        let advice = "correct the machine's clock, and keep it synchronized with NTP";
        problems.push((
            format!("the clock differs by {off:.1} s from cluster time"),
            advice,
            &["clock_skew"],
        ));
    }
    problems
}

/// Returns the disagreements between the nodes' views, each with advice.
pub(super) fn find_disagreements(all: &[Value]) -> Vec<Problem> {
    let values = |field: &str| {
        let value = all.iter().map(|status| &status[field]).filter(|value| !value.is_null());
        value.map(plain).collect::<BTreeSet<String>>().into_iter().collect::<Vec<_>>()
    };
    let mut problems: Vec<Problem> = Vec::new();
    let clusters = values("cluster_id");
    if clusters.len() > 1 {
        let detail =
            format!("the nodes belong to {} clusters: {}", clusters.len(), clusters.join(", "));
        problems.push((
            detail,
            "wipe the nodes of the wrong cluster, and restart them with the full seed list",
            &[],
        ));
    }
    let leaders = values("leader");
    if clusters.len() == 1 && leaders.len() > 1 {
        let detail =
            format!("the nodes report {} different leaders: {}", leaders.len(), leaders.join(", "));
        problems.push((
            detail,
            "run diagnose again; if this persists, check the network between the nodes",
            &[],
        ));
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
            find_problems(&status).into_iter().map(|(detail, ..)| detail).collect::<Vec<_>>()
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
