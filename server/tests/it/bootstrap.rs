//! Cluster bootstrap with many nodes: each group of seeds forms exactly one cluster, and separate
//! clusters never merge.

use std::collections::BTreeSet;
use std::time::Instant;

use serde_json::Value;

use crate::http::get;
use crate::nodes::{Nodes, all_healthy, cluster_status, has_voters, nodes_of};
use crate::process::eventually;

/// The size of the largest test cluster.
const NODES_MAX: usize = 10;

/// Asserts that all live nodes belong to one cluster, and returns its id.
fn common_cluster_id(nodes: &Nodes) -> Value {
    let ids: BTreeSet<String> = nodes
        .live()
        .filter_map(|at| cluster_status(nodes.node(at)))
        .map(|own| cluster_id(&own))
        .collect();
    assert_eq!(ids.len(), 1, "{ids:?}");
    ids.into_iter().next().map(Value::from).expect("one cluster id")
}

fn cluster_id(status: &Value) -> String {
    status["cluster_id"].as_str().unwrap_or_default().to_owned()
}

/// Returns the reason that a node reports for not being ready.
fn not_ready_reason(nodes: &Nodes, at: usize) -> Option<String> {
    let reply = get(&nodes.node(at).address, "/health/ready");
    let detail = reply.json()["detail"].as_str().unwrap_or_default().to_owned();
    (reply.status == 503).then_some(detail)
}

/// Asserts that a node has not bootstrapped a cluster, and reports the seeds that it is waiting
/// for.
#[track_caller]
fn assert_not_bootstrapped(nodes: &Nodes, at: usize) {
    eventually("readiness names the missing seed", || {
        not_ready_reason(nodes, at).filter(|why| why.contains("not answered")).map(drop)
    });
    let own = cluster_status(nodes.node(at));
    assert!(
        own.is_none_or(|own| !own["cluster_id"].is_string()),
        "node {at} bootstrapped a cluster"
    );
}

#[test]
fn ten_nodes_form_one_cluster_in_any_start_order() {
    let in_order: Vec<usize> = (0..NODES_MAX).collect();
    let shuffled: Vec<usize> = (0..NODES_MAX).map(|at| (at * 7 + 3) % NODES_MAX).collect();
    for order in [in_order, shuffled] {
        let mut nodes = Nodes::new(NODES_MAX);
        let began = Instant::now();
        nodes.start_all(&order);
        nodes.wait_for("one cluster", |status| all_healthy(status, NODES_MAX));
        println!(
            "{NODES_MAX} nodes, started as {order:?}: one cluster after {:?}",
            began.elapsed()
        );
        nodes.wait_for("enough voters", |status| has_voters(status, 7));
        println!("{NODES_MAX} nodes: seven vote after {:?}", began.elapsed());
        common_cluster_id(&nodes);
    }
}

/// No subset of the seeds bootstraps a cluster, however often its nodes are wiped. Once the rest
/// start, exactly one cluster forms.
#[test]
fn subset_of_seeds_does_not_bootstrap() {
    let mut nodes = Nodes::new(5);
    for at in 0..5 {
        nodes.start(at);
        assert_not_bootstrapped(&nodes, at);
        nodes.kill(at);
        std::fs::remove_dir_all(nodes.data(at)).expect("remove the data directory");
    }
    nodes.start_all(&[3, 1]);
    for at in [3, 1] {
        assert_not_bootstrapped(&nodes, at);
    }
    // Kill a waiting node, and restart it with its data.
    nodes.kill(1);
    for at in [1, 4, 0] {
        nodes.start(at);
        assert_not_bootstrapped(&nodes, 3);
    }
    nodes.start(2);
    nodes.wait_for("one cluster", |status| all_healthy(status, 5));
    let cluster = common_cluster_id(&nodes);
    // A seed that is wiped after bootstrap, and knows only its seed list, rejoins the same cluster.
    nodes.wait_for("three voters", |status| has_voters(status, 3));
    nodes.kill(4);
    std::fs::remove_dir_all(nodes.data(4)).expect("remove the data directory");
    nodes.start(4);
    nodes.wait_for("the same cluster", |status| all_healthy(status, 5));
    assert_eq!(common_cluster_id(&nodes), cluster);
}

#[test]
fn separate_clusters_do_not_merge() {
    let (mut ones, mut others) = (Nodes::new(3), Nodes::new(3));
    ones.start_all(&[0, 1, 2]);
    others.start_all(&[2, 1, 0]);
    for group in [&ones, &others] {
        group.wait_for("a cluster of three", |status| {
            all_healthy(status, 3) && has_voters(status, 3)
        });
    }
    let (one, other) = (common_cluster_id(&ones), common_cluster_id(&others));
    assert_ne!(one, other);
    // A member that restarts with the other cluster's seeds stays in its own cluster.
    ones.kill(1);
    ones.start_bare(1, &["--seeds", &others.seeds]);
    ones.wait_for("the first group as it was", |status| all_healthy(status, 3));
    others.wait_for("the second group as it was", |status| all_healthy(status, 3));
    assert_eq!((common_cluster_id(&ones), common_cluster_id(&others)), (one, other.clone()));
    // A new node with seeds from both clusters joins exactly one of them.
    let mut both = Nodes::new(1);
    both.seeds = format!("{},{}", others.name(0), ones.name(0));
    both.start(0);
    let began = Instant::now();
    let joined = eventually("a cluster of four", || {
        let status = cluster_status(both.node(0))?;
        all_healthy(&status, 4).then(|| status["cluster_id"].clone())
    });
    println!("a node with seeds of two clusters has joined one after {:?}", began.elapsed());
    let count = |group: &Nodes| {
        let expected = if common_cluster_id(group) == joined { 4 } else { 3 };
        group.wait_for("each cluster has only its own nodes", |status| {
            all_healthy(status, expected)
        });
        expected
    };
    assert_eq!(count(&ones) + count(&others), 7);
    // A node of the second cluster reuses a dead node's address. The first cluster must not treat
    // it as a member.
    let (port, seeds) = (ones.ports[2].clone(), others.seeds.clone());
    ones.kill(2);
    let mut reuser = Nodes::new(1);
    reuser.ports[0] = port;
    reuser.start_bare(0, &["--seeds", &seeds]);
    eventually("a member of the second group", || {
        (cluster_status(reuser.node(0))?["cluster_id"] == other).then_some(())
    });
    let name = ones.name(2);
    ones.wait_for("the dead node is down", |status| {
        let node = nodes_of(status).iter().find(|node| node["node_id"] == *name);
        node.is_some_and(|node| node["down_since"].is_string())
    });
    eventually("a log line about the other cluster", || {
        let logs = (0..2).map(|at| ones.node(at).log()).collect::<String>();
        logs.contains("belongs to another cluster").then_some(())
    });
    assert_ne!(common_cluster_id(&ones), common_cluster_id(&reuser));
}
