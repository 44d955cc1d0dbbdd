//! Cluster bootstrap: a group of seeds forms exactly one cluster, and only when all have answered.

use serde_json::Value;

use super::harness::{Nodes, with_machines};

/// Starts the nodes one after another, and checks that they form one cluster and become ready.
fn check_start_order(order: &[usize]) {
    with_machines(order.len(), |nodes| {
        for &at in order {
            nodes.start(at);
        }
        let status = nodes.wait_until_healthy();
        assert_eq!(common_cluster_id(nodes), status["cluster_id"]);
        for at in nodes.all() {
            nodes.wait_until_ready(at);
        }
    });
}

/// Asserts that all live nodes belong to one cluster, and returns its id.
#[track_caller]
fn common_cluster_id(nodes: &Nodes) -> Value {
    let id_of = |at| nodes.status(at).expect("the node has a status")["cluster_id"].take();
    let ids: Vec<Value> = nodes.live().into_iter().map(id_of).collect();
    assert!(ids[0].is_string() && ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    ids[0].clone()
}

/// Waits until a node is not ready, for a reason that contains `text`.
#[track_caller]
fn wait_for_not_ready(nodes: &Nodes, at: usize, text: &str) {
    nodes.eventually(&format!("a readiness check that says {text:?}"), || {
        let reply = nodes.client(at).get("/health/ready");
        reply.status == 503 && reply.json()["detail"].as_str().is_some_and(|why| why.contains(text))
    });
}

/// Asserts that a node has not bootstrapped a cluster, and reports that it waits for seeds.
#[track_caller]
fn assert_not_bootstrapped(nodes: &Nodes, at: usize) {
    wait_for_not_ready(nodes, at, "not answered");
    let has_cluster = nodes.status(at).is_some_and(|status| status["cluster_id"].is_string());
    assert!(!has_cluster, "node {at} bootstrapped a cluster");
}

#[test]
fn nodes_form_one_cluster_in_any_start_order() {
    check_start_order(&[0, 1, 2]);
    check_start_order(&[2, 0, 1]);
    check_start_order(&[3, 1, 4, 0, 2]);
}

#[test]
fn ten_nodes_form_one_cluster_in_any_start_order() {
    check_start_order(&[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]);
    check_start_order(&[3, 0, 7, 4, 1, 8, 5, 2, 9, 6]);
}

#[test]
fn readiness_names_an_unresponsive_seed() {
    with_machines(3, |nodes| {
        nodes.start(0);
        nodes.start(1);
        wait_for_not_ready(nodes, 0, &nodes.name(2));
    });
}

/// No subset of the seeds bootstraps a cluster, however often its nodes are wiped. Once the rest
/// start, exactly one cluster forms.
#[test]
fn subset_of_seeds_does_not_bootstrap() {
    with_machines(5, |nodes| {
        for at in nodes.all() {
            nodes.start(at);
            assert_not_bootstrapped(nodes, at);
            nodes.kill(at);
            nodes.wipe(at);
        }
        nodes.start_with_seeds(&[3, 1], &nodes.all());
        assert_not_bootstrapped(nodes, 3);
        assert_not_bootstrapped(nodes, 1);
        // Kill a waiting node, and restart it with its data.
        nodes.kill(1);
        for at in [1, 4, 0] {
            nodes.start(at);
            assert_not_bootstrapped(nodes, 3);
        }
        nodes.start(2);
        nodes.wait_until_healthy();
        let cluster = common_cluster_id(nodes);

        // A seed that is wiped later knows only its seeds, and joins the same cluster.
        nodes.kill(4);
        nodes.wipe(4);
        nodes.start(4);
        nodes.wait_until_healthy();
        assert_eq!(common_cluster_id(nodes), cluster);
    });
}
