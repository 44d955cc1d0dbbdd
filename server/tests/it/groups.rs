//! Cluster bootstrap with many nodes: each group of seeds forms exactly one cluster, and separate
//! clusters never merge.

use std::collections::BTreeSet;
use std::time::Instant;

use serde_json::Value;

use crate::http::get;
use crate::nodes::{Nodes, all_healthy, ask, nodes_of, vote};
use crate::process::eventually;

/// The size of the largest test cluster.
const MANY: usize = 10;

/// Asserts that all live nodes belong to one cluster, and returns its id.
fn one_cluster(nodes: &Nodes) -> Value {
    let ids: BTreeSet<String> =
        nodes.live().filter_map(|at| ask(nodes.node(at))).map(|own| text(&own)).collect();
    assert_eq!(ids.len(), 1, "{ids:?}");
    ids.into_iter().next().map(Value::from).expect("one cluster id")
}

fn text(shown: &Value) -> String {
    shown["cluster_id"].as_str().unwrap_or_default().to_owned()
}

/// Returns the reason that a node reports for not being ready.
fn waits(nodes: &Nodes, at: usize) -> Option<String> {
    let reply = get(&nodes.node(at).address, "/health/ready");
    let detail = reply.json()["detail"].as_str().unwrap_or_default().to_owned();
    (reply.status == 503).then_some(detail)
}

/// Asserts that a node has not bootstrapped a cluster, and reports the seeds that it is waiting
/// for.
#[track_caller]
fn founds_nothing(nodes: &Nodes, at: usize) {
    eventually("readiness names the missing seed", || {
        waits(nodes, at).filter(|why| why.contains("not answered")).map(drop)
    });
    let own = ask(nodes.node(at));
    assert!(own.is_none_or(|own| !own["cluster_id"].is_string()), "node {at} bootstrapped a cluster");
}

#[test]
fn ten_nodes_become_one_cluster_in_any_order() {
    let straight: Vec<usize> = (0..MANY).collect();
    let turned: Vec<usize> = (0..MANY).map(|at| (at * 7 + 3) % MANY).collect();
    for order in [straight, turned] {
        let mut nodes = Nodes::new(MANY);
        let began = Instant::now();
        nodes.start_all(&order);
        nodes.settled("one cluster", |shown| all_healthy(shown, MANY));
        println!("{MANY} nodes, started as {order:?}: one cluster after {:?}", began.elapsed());
        nodes.settled("enough voters", |shown| vote(shown, 7));
        println!("{MANY} nodes: seven vote after {:?}", began.elapsed());
        one_cluster(&nodes);
    }
}

/// No subset of the seeds bootstraps a cluster, however often its nodes are wiped. Once the rest
/// start, exactly one cluster forms.
#[test]
fn a_part_of_the_seeds_founds_nothing() {
    let mut nodes = Nodes::new(5);
    for at in 0..5 {
        nodes.start(at);
        founds_nothing(&nodes, at);
        nodes.kill(at);
        std::fs::remove_dir_all(nodes.data(at)).expect("remove the data directory");
    }
    nodes.start_all(&[3, 1]);
    for at in [3, 1] {
        founds_nothing(&nodes, at);
    }
    // Kill a waiting node, and restart it with its data.
    nodes.kill(1);
    for at in [1, 4, 0] {
        nodes.start(at);
        founds_nothing(&nodes, 3);
    }
    nodes.start(2);
    nodes.settled("one cluster", |shown| all_healthy(shown, 5));
    let cluster = one_cluster(&nodes);
    // A seed that is wiped after bootstrap, and knows only its seed list, rejoins the same cluster.
    nodes.settled("three voters", |shown| vote(shown, 3));
    nodes.kill(4);
    std::fs::remove_dir_all(nodes.data(4)).expect("remove the data directory");
    nodes.start(4);
    nodes.settled("the same cluster", |shown| all_healthy(shown, 5));
    assert_eq!(one_cluster(&nodes), cluster);
}

#[test]
fn two_groups_stay_two_clusters() {
    let (mut ones, mut others) = (Nodes::new(3), Nodes::new(3));
    ones.start_all(&[0, 1, 2]);
    others.start_all(&[2, 1, 0]);
    for group in [&ones, &others] {
        group.settled("a cluster of three", |shown| all_healthy(shown, 3) && vote(shown, 3));
    }
    let (one, other) = (one_cluster(&ones), one_cluster(&others));
    assert_ne!(one, other);
    // A member that restarts with the other cluster's seeds stays in its own cluster.
    ones.kill(1);
    ones.start_bare(1, &["--seeds", &others.seeds]);
    ones.settled("the first group as it was", |shown| all_healthy(shown, 3));
    others.settled("the second group as it was", |shown| all_healthy(shown, 3));
    assert_eq!((one_cluster(&ones), one_cluster(&others)), (one, other.clone()));
    // A new node with seeds from both clusters joins exactly one of them.
    let mut both = Nodes::new(1);
    both.seeds = format!("{},{}", others.name(0), ones.name(0));
    both.start(0);
    let began = Instant::now();
    let joined = eventually("a cluster of four", || {
        let shown = ask(both.node(0))?;
        all_healthy(&shown, 4).then(|| shown["cluster_id"].clone())
    });
    println!("a node with seeds of two clusters has joined one after {:?}", began.elapsed());
    let count = |group: &Nodes| {
        let wanted = if one_cluster(group) == joined { 4 } else { 3 };
        group.settled("each cluster has only its own nodes", |shown| all_healthy(shown, wanted));
        wanted
    };
    assert_eq!(count(&ones) + count(&others), 7);
    // A node of the second cluster reuses a dead node's address. The first cluster must not treat
    // it as a member.
    let (port, seeds) = (ones.ports[2].clone(), others.seeds.clone());
    ones.kill(2);
    let mut thief = Nodes::new(1);
    thief.ports[0] = port;
    thief.start_bare(0, &["--seeds", &seeds]);
    eventually("a member of the second group", || {
        (ask(thief.node(0))?["cluster_id"] == other).then_some(())
    });
    let name = ones.name(2);
    ones.settled("the dead node is down", |shown| {
        let node = nodes_of(shown).iter().find(|node| node["node_id"] == *name);
        node.is_some_and(|node| node["down_since"].is_string())
    });
    eventually("a log line about the other cluster", || {
        let said = (0..2).map(|at| ones.node(at).log()).collect::<String>();
        said.contains("belongs to another cluster").then_some(())
    });
    assert_ne!(one_cluster(&ones), one_cluster(&thief));
}
