//! Waiting consumers share the messages of a subscription, whichever nodes they use (rule S12).

use std::time::Duration;

use serde_json::{Value, json};

use super::harness::{Nodes, Reply, Task, with_cluster};

/// The node of each worker. The spread is uneven, so that equal shares for the nodes fail.
const HOMES: [usize; 5] = [0, 1, 1, 1, 2];
/// A time in which a pull reaches its place on every node.
const SETTLED: Duration = Duration::from_millis(100);

#[track_caller]
fn subscribe(nodes: &Nodes, partitions: u32) {
    nodes.client(0).put("/topics/t", &json!({"partitions": partitions})).ok();
    let subscription = json!({"id": "s", "topics": ["t"], "ack_wait": "1h", "max_deliver": 1});
    nodes.client(0).post("/subscribe", &subscription).ok();
    nodes.wait_until_balanced();
}

#[track_caller]
fn publish(nodes: &Nodes, number: usize) {
    let text = number.to_string();
    nodes
        .client(number)
        .post("/publish", &json!({"topic": "t", "key": text, "payload": text}))
        .ok();
}

fn wait_at(nodes: &Nodes, at: usize) -> Task<Option<Reply>> {
    let path = "/subscriptions/s/messages?max=1&wait=20";
    let pull = nodes.client(at).begin("GET", path, &Value::Null);
    nodes.advance(SETTLED);
    pull
}

#[track_caller]
fn message_of(nodes: &Nodes, pull: Task<Option<Reply>>) -> Value {
    let mut messages = nodes.join(pull).expect("a response").messages();
    messages.pop().expect("the pull that has waited longest gets the message")
}

#[test]
fn pulls_take_turns() {
    with_cluster(3, |nodes| {
        subscribe(nodes, 3);
        let mut pulls = Vec::from(HOMES.map(|at| wait_at(nodes, at)));
        for (number, at) in HOMES.into_iter().cycle().take(20).enumerate() {
            publish(nodes, number);
            assert_eq!(message_of(nodes, pulls.remove(0))["payload"], number.to_string());
            pulls.push(wait_at(nodes, at));
        }
    });
}

#[test]
fn streams_take_turns() {
    with_cluster(3, |nodes| {
        subscribe(nodes, 1);
        let mut streams = HOMES.map(|at| {
            let stream = nodes.client(at).events("/subscriptions/s/stream");
            nodes.advance(SETTLED);
            stream
        });
        for number in 0..15 {
            publish(nodes, number);
            let message = streams[number % HOMES.len()].next_data().expect("an event");
            assert_eq!(message["payload"], number.to_string());
            nodes.advance(SETTLED);
        }
    });
}

#[test]
fn released_buffer_goes_to_the_waiting_workers_with_its_attempts() {
    with_cluster(3, |nodes| {
        subscribe(nodes, 1);
        (0..HOMES.len()).for_each(|number| publish(nodes, number));
        let busy = nodes.client(0).with_header("sprawl-prefetch", "true");
        let buffer = busy.get("/subscriptions/s/messages?wait=20").messages();
        let tokens: Vec<&Value> = buffer.iter().map(|message| &message["ack_token"]).collect();
        let pulls = HOMES.map(|at| wait_at(nodes, at));
        busy.post("/subscriptions/s/release", &json!({"tokens": tokens})).ok();
        for pull in pulls {
            assert_eq!(message_of(nodes, pull)["attempt"], 1);
        }
    });
}

#[test]
fn paused_node_does_not_hold_up_the_other_workers() {
    with_cluster(3, |nodes| {
        subscribe(nodes, 1);
        let leader = nodes.leaders()["t"];
        let other = (leader + 1) % 3;
        let _oldest = wait_at(nodes, other);
        let pull = wait_at(nodes, leader);
        let delayed = json!({"topic": "t", "payload": "x", "delay": "200ms"});
        nodes.client(leader).post("/publish", &delayed).ok();
        nodes.pause(other);
        assert_eq!(message_of(nodes, pull)["payload"], "x");
        nodes.resume(other);
    });
}
