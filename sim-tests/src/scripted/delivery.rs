//! Leases, attempts and dead letters, when each request of a consumer goes to another node.

use std::time::Duration;

use serde_json::{Value, json};
use sprawl_server_formats::duration::rfc3339;

use super::harness::{Nodes, with_cluster};
use crate::env::clock::wall;
use crate::time::elapsed;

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

/// Creates topic `t`, and a topic for its dead letters on another node. Each has one replica, so a
/// stalled disk holds up only one of them. Returns their nodes in this order.
#[track_caller]
fn place_topic_and_dead_letters_apart(nodes: &Nodes) -> (usize, usize) {
    let settings = json!({"partitions": 1, "replication": 1, "durability": "fsync"});
    for topic in ["t", "dead.0", "dead.1", "dead.2"] {
        nodes.client(0).put(&format!("/topics/{topic}"), &settings).ok();
    }
    nodes.wait_until_balanced();
    let leaders = nodes.leaders();
    let source = leaders["t"];
    let (topic, target) = leaders
        .into_iter()
        .find(|(topic, leader)| topic.starts_with("dead.") && *leader != source)
        .expect("the topics are spread over the nodes");
    nodes.client(source).request("PATCH", "/topics/t", &json!({"dead_letter_topic": topic})).ok();
    (source, target)
}

fn column(messages: &[Value], field: &str) -> Vec<Value> {
    messages.iter().map(|message| message[field].clone()).collect()
}

/// The service layer's wall clock is years behind cluster time in a simulation.
#[test]
fn deliver_at_is_in_cluster_time() {
    with_cluster(3, |nodes| {
        let client = nodes.client(0);
        client.post("/subscribe", &json!({"id": "s", "topics": ["t"]})).ok();
        let due = elapsed() + Duration::from_secs(5);
        let deliver_at = rfc3339(wall(due.as_millis() as u64));
        client
            .post("/publish", &json!({"topic": "t", "payload": "a", "deliver_at": deliver_at}))
            .ok();
        assert!(client.get("/subscriptions/s/messages?wait=3").messages().is_empty());
        let messages = client.get("/subscriptions/s/messages?wait=5").messages();
        assert_eq!(column(&messages, "payload"), ["a"]);
    });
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

#[test]
fn rewind_replays_a_message_whose_dead_letter_was_being_stored() {
    with_cluster(3, |nodes| {
        let (source, target) = place_topic_and_dead_letters_apart(nodes);
        subscribe_and_publish(nodes, json!({"ack_wait": "1h"}));
        let client = nodes.client(source);
        let has_stored_dead_letter =
            || client.samples("sprawl_dead_lettered_total").iter().any(|(_, count)| *count > 0.0);
        let first = client.get("/subscriptions/s/messages?max=1&wait=5s").messages();
        assert_eq!(column(&first, "payload"), ["a"]);

        // The stall is too short for the publish of the dead letter to time out.
        let stall = Duration::from_secs(1);
        let stall_end = elapsed() + stall;
        nodes.stall_disk(target, stall);
        let rejection = json!({"tokens": column(&first, "ack_token"), "dead_letter": true});
        assert_eq!(client.post("/subscriptions/s/nack", &rejection).ok()["acked"], 1);
        nodes.advance(Duration::from_millis(100));
        client.post("/subscriptions/s/seek", &json!({"to": "earliest"})).ok();
        assert!(elapsed() < stall_end, "the rewind outlasted the stall");
        assert!(!has_stored_dead_letter(), "the dead letter was stored before the rewind");

        // A rewind drops the dead letters that are only queued, so this one was in flight.
        nodes.eventually("the dead letter is stored", has_stored_dead_letter);
        let replayed = client.get("/subscriptions/s/messages?wait=5s").messages();
        assert_eq!(column(&replayed, "payload"), ["a", "b", "c"]);
    });
}
