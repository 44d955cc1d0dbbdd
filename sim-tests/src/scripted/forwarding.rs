//! Request forwarding in a three-node cluster: any node accepts any client request.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::harness::{Nodes, with_cluster};

const TOPICS: usize = 20;
/// Messages per topic.
const MESSAGES: usize = 3;

/// Receives `count` messages through node `at`, and acknowledges them through the next node.
/// Returns their payloads.
#[track_caller]
pub(super) fn receive(nodes: &Nodes, at: usize, id: &str, count: usize) -> Vec<String> {
    let mut payloads = Vec::new();
    while payloads.len() < count {
        let messages = nodes.client(at).get(&pull_path(id)).messages();
        assert!(!messages.is_empty(), "{id} has {payloads:?} of {count}");
        payloads.extend(acknowledge(nodes, at + 1, id, &messages));
    }
    payloads
}

fn pull_path(id: &str) -> String {
    format!("/subscriptions/{id}/messages?max=100&wait=30")
}

/// Acknowledges messages through node `at`, and returns their payloads.
#[track_caller]
fn acknowledge(nodes: &Nodes, at: usize, id: &str, messages: &[Value]) -> Vec<String> {
    let tokens: Vec<&Value> = messages.iter().map(|message| &message["ack_token"]).collect();
    let path = format!("/subscriptions/{id}/ack");
    let settled = nodes.client(at).post(&path, &json!({"tokens": tokens})).ok();
    assert_eq!(settled["acked"], tokens.len(), "{settled}");
    messages.iter().map(payload_of).collect()
}

fn payload_of(message: &Value) -> String {
    message["payload"].as_str().expect("a text").to_owned()
}

/// Returns the sum of one of the router's counters over all nodes.
fn counter_sum(nodes: &Nodes, field: &str) -> u64 {
    let counter = |at| {
        let metrics = nodes.client(at).get("/metrics?format=json").ok();
        metrics["router"][field].as_u64().expect("a counter")
    };
    nodes.live().into_iter().map(counter).sum()
}

#[track_caller]
fn assert_every_node_leads(nodes: &Nodes) {
    let leaders: BTreeSet<usize> = nodes.leaders().into_values().collect();
    assert_eq!(Vec::from_iter(leaders), nodes.all());
}

/// Waits until every partition has a leader, and exactly `count` are under-replicated.
#[track_caller]
fn wait_for_under_replicated(nodes: &Nodes, count: usize) {
    nodes.eventually(&format!("{count} under-replicated partitions"), || {
        let partitions = nodes.client(0).get("/cluster/status").ok()["partitions"].take();
        let named = partitions["under_replicated_partitions"].as_array().expect("a list").len();
        assert_eq!(partitions["under_replicated"], named, "{partitions}");
        partitions["leaderless"] == 0 && named == count
    });
}

#[test]
fn message_published_on_any_node_is_received_once_on_another() {
    with_cluster(3, |nodes| {
        nodes.create_topics((0..TOPICS).map(|number| format!("t{number}")));
        nodes.wait_until_balanced();
        for number in 0..TOPICS {
            let topic = format!("t{number}");
            let body = json!({"id": format!("s{number}"), "topics": [topic], "from": "latest"});
            nodes.client(number * 7).post("/subscribe", &body).ok();
            // The subscription must take effect immediately, on every node.
            for message in 0..MESSAGES {
                let body = json!({"topic": topic, "payload": format!("{number}-{message}")});
                let published = nodes.client(number * 5 + message).post("/publish", &body).ok();
                assert_eq!(published["offset"], message, "{published}");
            }
        }
        assert_every_node_leads(nodes);
        for number in 0..TOPICS {
            let mut received = receive(nodes, number + 1, &format!("s{number}"), MESSAGES);
            received.sort();
            let all: Vec<_> = (0..MESSAGES).map(|message| format!("{number}-{message}")).collect();
            assert_eq!(received, all);
            for at in nodes.all() {
                let read = nodes.client(at).read_all(&format!("t{number}"));
                assert_eq!(read.len(), MESSAGES, "through node {at}");
            }
        }
        // The counter of the receivers is read first, so that it includes no later call.
        let asked = counter_sum(nodes, "asked");
        let calls = counter_sum(nodes, "calls");
        assert!(asked > 0 && calls >= asked, "{calls} calls sent, {asked} received");
    });
}

#[test]
fn subscription_spanning_several_leaders_is_served_by_every_node() {
    with_cluster(3, |nodes| {
        let body = json!({"id": "wide", "topics": ["wide.*"], "from": "earliest"});
        nodes.client(0).post("/subscribe", &body).ok();
        // The subscription matches no partition yet, so its creation did not wait for other nodes.
        nodes.eventually("a subscription that every node knows", || {
            let knows = |at| nodes.client(at).get("/subscriptions/wide").status == 200;
            nodes.all().into_iter().all(knows)
        });
        // A pull is already waiting when the topics are created.
        let waiting = nodes.client(2).begin("GET", &pull_path("wide"), &Value::Null);
        nodes.create_topics((0..TOPICS).map(|number| format!("wide.{number}")));
        nodes.wait_until_balanced();
        let message =
            |number| json!({"topic": format!("wide.{number}"), "payload": format!("{number}")});
        let batch = (0..TOPICS).map(message).collect();
        let outcomes = nodes.client(1).post("/publish/batch", &batch).ok();
        assert_eq!(outcomes.as_array().map(Vec::len), Some(TOPICS), "{outcomes}");

        let first = nodes.join(waiting).expect("the pull returns").messages();
        assert!(!first.is_empty(), "the waiting pull gets a message");
        let mut received = acknowledge(nodes, 0, "wide", &first);
        assert_every_node_leads(nodes);
        received.extend(receive(nodes, 1, "wide", TOPICS - first.len()));
        received.sort();
        let mut all: Vec<String> = (0..TOPICS).map(|number| number.to_string()).collect();
        all.sort();
        assert_eq!(received, all);
    });
}

#[test]
fn acknowledged_messages_survive_leader_death_and_publishing_resumes() {
    with_cluster(3, |nodes| {
        let topics: Vec<String> = (0..TOPICS).map(|number| format!("t{number}")).collect();
        nodes.create_topics(topics.clone());
        nodes.wait_until_balanced();
        for (at, topic) in topics.iter().enumerate() {
            nodes.client(at).post("/publish", &json!({"topic": topic, "payload": "before"})).ok();
        }
        nodes.eventually("three replicas of each topic", || {
            topics.iter().all(|topic| {
                let described = nodes.client(0).get(&format!("/topics/{topic}")).json();
                described["replication_in_effect"] == 3
            })
        });
        let leaders = nodes.leaders();
        let orphaned = topics.iter().find(|topic| leaders[*topic] == 2).expect("node 2 leads");
        let unaffected = topics.iter().find(|topic| leaders[*topic] != 2).expect("another leads");

        nodes.kill(2);
        let publish = |topic: &str| {
            let body = json!({"topic": topic, "payload": "after", "id": "one"});
            nodes.client(0).post("/publish", &body)
        };
        publish(unaffected).ok();
        nodes.eventually("another leader", || publish(orphaned).status == 200);
        for at in nodes.live() {
            let read = nodes.client(at).get(&format!("/topics/{orphaned}/messages?offset=0"));
            let payloads: Vec<String> = read.messages().iter().map(payload_of).collect();
            assert_eq!(payloads, ["before", "after"], "{read}");
        }
        wait_for_under_replicated(nodes, TOPICS);
        nodes.start(2);
        wait_for_under_replicated(nodes, 0);
    });
}
