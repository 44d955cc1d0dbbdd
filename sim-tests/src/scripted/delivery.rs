//! Leases, attempts and dead letters, when each request of a consumer goes to another node.

use std::time::Duration;

use serde_json::{Value, json};

use super::harness::{Nodes, with_cluster};

/// Creates the subscription `s` to topic `t`, and publishes three messages.
#[track_caller]
fn subscribe_and_publish(nodes: &Nodes, mut subscription: Value) {
    subscription["id"] = "s".into();
    subscription["topics"] = json!(["t"]);
    nodes.client(0).post("/subscribe", &subscription).ok();
    for (at, payload) in ["a", "b", "c"].into_iter().enumerate() {
        nodes.client(at).post("/publish", &json!({"topic": "t", "payload": payload})).ok();
    }
}

fn column(messages: &[Value], field: &str) -> Vec<Value> {
    messages.iter().map(|message| message[field].clone()).collect()
}

#[test]
fn release_and_expiry_in_a_buffer_count_no_attempt() {
    with_cluster(3, |nodes| {
        subscribe_and_publish(nodes, json!({"max_deliver": 1, "ack_wait": "1h"}));
        let prefetch = |at| {
            let client = nodes.client(at).with_header("sprawl-prefetch", "true");
            client.get("/subscriptions/s/messages?wait=20").messages()
        };
        let tokens = column(&prefetch(0), "ack_token");
        let released = nodes.client(1).post("/subscriptions/s/release", &json!({"tokens": tokens}));
        assert_eq!(released.ok()["acked"], 3);
        let again = prefetch(2);
        assert_eq!(column(&again, "attempt"), [1, 1, 1]);

        // After their leases expire, the messages are suspects, which are delivered one at a time.
        let shortened = json!({"tokens": column(&again, "ack_token"), "by": "1ms"});
        nodes.client(0).post("/subscriptions/s/extend", &shortened).ok();
        for (at, payload) in ["a", "b", "c"].into_iter().enumerate() {
            assert_eq!(column(&prefetch(at), "payload"), [payload]);
        }
    });
}

#[test]
fn unacknowledged_message_is_redelivered_after_its_lease_and_then_dead_lettered() {
    with_cluster(3, |nodes| {
        subscribe_and_publish(nodes, json!({"max_deliver": 2, "ack_wait": "5s"}));
        let pull = |at, wait: &str| {
            nodes.client(at).get(&format!("/subscriptions/s/messages?wait={wait}")).messages()
        };
        let first = pull(0, "1s");
        assert_eq!(column(&first, "payload"), ["a", "b", "c"]);
        let tokens = json!({"tokens": column(&first[1..], "ack_token")});
        assert_eq!(nodes.client(1).post("/subscriptions/s/ack", &tokens).ok()["acked"], 2);

        nodes.advance(Duration::from_secs(4));
        assert_eq!(pull(2, "0s"), Vec::<Value>::new(), "the lease still holds");
        let second = pull(2, "10s");
        assert_eq!(column(&second, "payload"), ["a"]);
        assert_eq!(column(&second, "attempt"), [2]);

        nodes.eventually("a dead letter", || {
            nodes.client(0).get("/topics/_dead.t").json()["message_count"] == 1
        });
        assert_eq!(column(&nodes.client(1).read_all("_dead.t"), "payload"), ["a"]);
        assert_eq!(pull(0, "1s"), Vec::<Value>::new());
    });
}

#[test]
fn message_that_crashes_a_static_member_is_dead_lettered() {
    with_cluster(3, |nodes| {
        subscribe_and_publish(nodes, json!({}));
        let join = json!({
            "group": "g", "topics": ["t"], "instance_id": "a", "from": "earliest",
            "max_deliver": 1, "ack_wait": "1h",
        });
        for (at, payload) in ["a", "a", "b"].into_iter().enumerate() {
            let member = nodes.client(at).post("/subscribe", &join).ok();
            let id = member["id"].as_str().expect("an id");
            let path = format!("/subscriptions/{id}/messages?max=1&wait=20");
            assert_eq!(column(&nodes.client(at + 1).get(&path).messages(), "payload"), [payload]);
        }
    });
}
