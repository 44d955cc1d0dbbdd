//! Placement on five and ten nodes: replicas and leaders are balanced, all nodes agree on them, and
//! every message is received once through each node.

use serde_json::{Value, json};

use super::forwarding::receive;
use super::harness::{Nodes, with_cluster};

/// Creates a wildcard subscription through each node, and waits until all nodes know all of them.
fn subscribe(nodes: &Nodes) {
    for at in nodes.all() {
        let body = json!({"id": format!("s{at}"), "topics": ["spread.*"], "from": "earliest"});
        nodes.client(at).post("/subscribe", &body).ok();
    }
    for at in nodes.all() {
        nodes.eventually("a node knows all subscriptions", || {
            let knows = |of| nodes.client(at).get(&format!("/subscriptions/s{of}")).status == 200;
            nodes.all().into_iter().all(knows)
        });
    }
}

/// Waits for a balance, publishes to each topic through each node, and receives everything through
/// each node.
fn check_placement(nodes: &Nodes, topics: usize) {
    subscribe(nodes);
    nodes.create_topics((0..topics).map(|topic| format!("spread.{topic}")));
    // With copysets, the counts alone do not show whether the controller has finished.
    nodes.eventually("the controller has nothing to move", || {
        nodes.client(0).post("/cluster/rebalance", &Value::Null).ok()["status"] == "balanced"
    });
    nodes.wait_until_balanced();
    let mut published = Vec::new();
    for topic in 0..topics {
        for at in nodes.all() {
            let payload = format!("{topic}-{at}");
            let body = json!({"topic": format!("spread.{topic}"), "payload": payload});
            let stored = nodes.client(at).post("/publish", &body).ok();
            assert_eq!(stored["offset"], at, "{stored}");
            published.push(payload);
        }
    }
    assert_eq!(nodes.leaders().len(), topics);
    published.sort();
    for at in nodes.all() {
        let mut received = receive(nodes, at, &format!("s{at}"), published.len());
        received.sort();
        assert_eq!(received, published, "through node {at}");
        let more = nodes.client(at).get(&format!("/subscriptions/s{at}/messages?wait=100ms"));
        assert_eq!(more.messages(), Vec::<Value>::new(), "through node {at}");
    }
}

#[test]
fn twenty_topics_are_spread_over_five_nodes() {
    with_cluster(5, |nodes| check_placement(nodes, 20));
}

#[test]
fn fifty_topics_are_spread_over_ten_nodes() {
    with_cluster(10, |nodes| check_placement(nodes, 50));
}
