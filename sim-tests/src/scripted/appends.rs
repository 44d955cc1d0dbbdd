//! Atomic appends of an idempotent writer, while nodes fail.

use std::time::Duration;

use serde_json::{Value, json};

use super::harness::{Client, Nodes, with_cluster};

const APPEND: &str = "/topics/t/partitions/0/append";

fn batch(sequence: usize, messages: &[Value]) -> Value {
    json!({"writer": {"id": "w", "epoch": 1, "sequence": sequence}, "messages": messages})
}

/// Appends a batch, and retries until the partition has a leader that stores it.
#[track_caller]
fn append_eventually(nodes: &Nodes, client: &Client, batch: &Value) -> Value {
    nodes.eventually_some("the batch is stored", || {
        let reply = client.post(APPEND, batch);
        (reply.status == 200).then(|| reply.json())
    })
}

#[test]
fn large_batches_are_stored_once_while_each_node_restarts() {
    with_cluster(3, |nodes| {
        nodes.create_topics(["t".to_owned()]);
        let messages = vec![json!({"payload": "x".repeat(300_000)}); 8];
        for at in nodes.all() {
            let batch = batch(8 * at, &messages);
            let client = nodes.client(at + 1);
            let first_attempt = client.begin("POST", APPEND, &batch);
            // The batch is on its way to the replicas when the node dies.
            nodes.advance(Duration::from_millis(3));
            nodes.kill(at);
            nodes.start(at);
            let reply = nodes.join(first_attempt).expect("the other node responds");
            let appended = match reply.status {
                200 => reply.json(),
                _ => append_eventually(nodes, &client, &batch),
            };
            assert_eq!(appended["first_offset"], 8 * at);
        }
        let end = append_eventually(nodes, &nodes.client(0), &batch(24, &[json!({})]));
        assert_eq!(end["first_offset"], 24);
    });
}
