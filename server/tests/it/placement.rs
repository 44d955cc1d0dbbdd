//! Placement on five and ten nodes: replicas and leaders are balanced, all nodes agree on them, and
//! every message is received once through each node.

use std::time::Instant;

use serde_json::json;

use crate::failover::start_cluster;
use crate::forwarding::{expect_ok, post, receive};
use crate::http::get;
use crate::nodes::{Nodes, loads};
use crate::process::eventually;

/// Creates a wildcard subscription through each node, and waits until all nodes know all of them.
fn subscribe(nodes: &Nodes) {
    for at in nodes.live() {
        let body = json!({ "id": format!("s{at}"), "topics": ["spread.*"], "from": "earliest" });
        expect_ok(&post(nodes, at, "/subscribe", &body));
    }
    let knows = |at: usize, of: usize| {
        get(&nodes.node(at).address, &format!("/subscriptions/s{of}")).status == 200
    };
    eventually("subscriptions that every node knows", || {
        nodes.live().all(|at| nodes.live().all(|of| knows(at, of))).then_some(())
    });
}

/// Publishes to each topic through each node, checks the balance, and receives everything through
/// each node.
fn check_placement(count: usize, topics: usize) {
    let began = Instant::now();
    let nodes = start_cluster(count);
    subscribe(&nodes);
    nodes.create_topics((0..topics).map(|topic| format!("spread.{topic}")));
    let status = nodes.wait_until_balanced();
    let mut published = Vec::new();
    for topic in 0..topics {
        for at in 0..count {
            let payload = format!("{topic}-{at}");
            let body = json!({ "topic": format!("spread.{topic}"), "payload": payload });
            let stored = expect_ok(&post(&nodes, at, "/publish", &body));
            assert_eq!(stored["offset"], at, "{stored}");
            published.push(payload);
        }
    }
    assert_eq!(nodes.owners().len(), topics);
    println!("{topics} topics on {count} nodes, held and led: {:?}", loads(&status));
    published.sort();
    for at in 0..count {
        let mut got = receive(&nodes, at, &format!("s{at}"), published.len());
        got.sort();
        assert_eq!(got, published, "through node {at}");
        let path = format!("/subscriptions/s{at}/messages?wait=100ms");
        let more = expect_ok(&get(&nodes.node(at).address, &path));
        assert_eq!(more["messages"], json!([]), "through node {at}");
    }
    println!("{topics} topics on {count} nodes: {:?} altogether", began.elapsed());
}

#[test]
fn twenty_topics_are_spread_over_five_nodes() {
    check_placement(5, 20);
}

#[test]
fn fifty_topics_are_spread_over_ten_nodes() {
    check_placement(10, 50);
}
