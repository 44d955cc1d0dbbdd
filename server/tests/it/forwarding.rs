//! Request forwarding in a three-node cluster: any node accepts any client request.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use serde_json::{Value, json};

use crate::http::{Reply, get, read_all, request};
use crate::nodes::{Nodes, all_healthy, effective_replicas, has_voters};
use crate::process::eventually;

const TOPICS: usize = 20;
/// Messages per topic.
const MESSAGES: usize = 3;

pub(crate) fn start_three_voters() -> Nodes {
    let mut nodes = Nodes::new(3);
    nodes.start_all(&[0, 1, 2]);
    let voting = |status: &Value| all_healthy(status, 3) && has_voters(status, 3);
    nodes.wait_for("a cluster in which all nodes are voters", voting);
    nodes
}

pub(crate) fn post(nodes: &Nodes, at: usize, path: &str, body: &Value) -> Reply {
    let at = at % nodes.nodes.len();
    request(&nodes.node(at).address, "POST", path, &body.to_string())
}

#[track_caller]
pub(crate) fn expect_ok(reply: &Reply) -> Value {
    assert_eq!(reply.status, 200, "{}", reply.json());
    reply.json()
}

/// Receives `count` messages through node `at`, and acknowledges them through the next node.
#[track_caller]
pub(crate) fn receive(nodes: &Nodes, at: usize, id: &str, count: usize) -> Vec<String> {
    let mut got = Vec::new();
    while got.len() < count {
        let path = format!("/subscriptions/{id}/messages?max=100&wait=30");
        let page = expect_ok(&get(&nodes.node(at % nodes.nodes.len()).address, &path));
        let messages = page["messages"].as_array().expect("messages");
        assert!(!messages.is_empty(), "{id} has {got:?} of {count}");
        let tokens: Vec<&Value> = messages.iter().map(|one| &one["ack_token"]).collect();
        let path = format!("/subscriptions/{id}/ack");
        let acked = expect_ok(&post(nodes, at + 1, &path, &json!({ "tokens": tokens })));
        assert_eq!(acked["acked"], tokens.len(), "{acked}");
        let payload = |one: &Value| one["payload"].as_str().expect("a text").to_owned();
        got.extend(messages.iter().map(payload));
    }
    got
}

/// The sum of a counter over all nodes.
fn counter_sum(nodes: &Nodes, field: &str) -> u64 {
    let of = |at| get(&nodes.node(at).address, "/metrics?format=json").json();
    nodes.live().map(|at| of(at)["router"][field].as_u64().expect("a counter")).sum()
}

#[test]
fn message_published_on_any_node_is_received_once_on_another() {
    let nodes = start_three_voters();
    nodes.create_topics((0..TOPICS).map(|number| format!("t{number}")));
    nodes.wait_until_balanced();
    for number in 0..TOPICS {
        let body = json!({
            "id": format!("s{number}"), "topics": [format!("t{number}")], "from": "latest",
        });
        expect_ok(&post(&nodes, number * 7, "/subscribe", &body));
        // The subscription must take effect immediately, on every node.
        for message in 0..MESSAGES {
            let payload = format!("{number}-{message}");
            let body = json!({ "topic": format!("t{number}"), "payload": payload });
            let published = expect_ok(&post(&nodes, number * 5 + message, "/publish", &body));
            assert_eq!(published["offset"], message, "{published}");
        }
    }
    let leaders: BTreeSet<String> = nodes.owners().into_values().collect();
    assert_eq!(leaders.len(), 3, "each node leads some topics: {leaders:?}");
    for number in 0..TOPICS {
        let mut got = receive(&nodes, number + 1, &format!("s{number}"), MESSAGES);
        got.sort();
        let all: Vec<_> = (0..MESSAGES).map(|message| format!("{number}-{message}")).collect();
        assert_eq!(got, all);
        for at in 0..3 {
            let read = read_all(&nodes.node(at).address, &format!("t{number}"));
            assert_eq!(read.len(), MESSAGES, "through node {at}");
        }
    }
    let (calls, asked) = (counter_sum(&nodes, "calls"), counter_sum(&nodes, "asked"));
    println!(
        "{calls} calls between nodes, {} of them retries",
        counter_sum(&nodes, "call_retries")
    );
    assert!(asked > 0 && calls >= asked, "{calls} calls sent, {asked} received");
}

#[test]
fn subscription_spanning_several_leaders_is_served_by_every_node() {
    let nodes = start_three_voters();
    let body = json!({ "id": "wide", "topics": ["wide.*"], "from": "earliest" });
    expect_ok(&post(&nodes, 0, "/subscribe", &body));
    // The subscription matches no partition yet, so its creation did not wait for the other nodes.
    eventually("a subscription that every node knows", || {
        let knows = |at| get(&nodes.node(at).address, "/subscriptions/wide").status == 200;
        (0..3).all(knows).then_some(())
    });
    // A pull is already waiting when the topics are created.
    let waiting = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| receive(&nodes, 2, "wide", 1));
        nodes.create_topics((0..TOPICS).map(|number| format!("wide.{number}")));
        nodes.wait_until_balanced();
        let items: Vec<Value> = (0..TOPICS)
            .map(|number| {
                let topic = format!("wide.{number}");
                json!({ "topic": topic, "payload": number.to_string() })
            })
            .collect();
        let stored = expect_ok(&post(&nodes, 1, "/publish/batch", &Value::Array(items)));
        let outcomes = stored.as_array().or(stored["results"].as_array()).expect("outcomes");
        assert_eq!(outcomes.len(), TOPICS, "{stored}");
        waiting.join().expect("the receiver succeeds")
    });
    let leaders: BTreeSet<String> = nodes.owners().into_values().collect();
    assert_eq!(leaders.len(), 3, "{leaders:?}");
    let rest = receive(&nodes, 1, "wide", TOPICS - waiting.len());
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    waiting.into_iter().chain(rest).for_each(|one| *counts.entry(one).or_default() += 1);
    assert!(counts.len() == TOPICS && counts.values().all(|count| *count == 1), "{counts:?}");
}

#[test]
fn acknowledged_messages_survive_leader_death_and_publishing_resumes() {
    let mut nodes = start_three_voters();
    nodes.create_topics((0..TOPICS).map(|number| format!("t{number}")));
    nodes.wait_until_balanced();
    for number in 0..TOPICS {
        let body = json!({ "topic": format!("t{number}"), "payload": "before" });
        expect_ok(&post(&nodes, number, "/publish", &body));
    }
    eventually("three replicas of each topic", || {
        (0..TOPICS)
            .all(|number| effective_replicas(&nodes, 0, &format!("t{number}")) == 3)
            .then_some(())
    });
    let owners = nodes.owners();
    nodes.kill(2);
    let lost = nodes.name(2);
    let of = |is_lost: bool| owners.iter().find(|(_, owner)| (**owner == lost) == is_lost);
    let (gone, there) = (
        of(true).expect("a matching topic exists").0,
        of(false).expect("a matching topic exists").0,
    );
    let publish = |topic: &str| {
        let body = json!({ "topic": topic, "payload": "after", "id": "one" });
        post(&nodes, 0, "/publish", &body)
    };
    assert_eq!(publish(there).status, 200);
    let began = Instant::now();
    eventually("another leader", || (publish(gone).status == 200).then_some(()));
    println!("published {:?} after the leader's death", began.elapsed());
    for at in [0, 1] {
        let path = format!("/topics/{gone}/messages?offset=0");
        let read = get(&nodes.node(at).address, &path).json();
        let payloads: Vec<&str> = read["messages"]
            .as_array()
            .expect("messages")
            .iter()
            .filter_map(|message| message["payload"].as_str())
            .collect();
        assert_eq!(payloads, ["before", "after"], "through node {at}: {read}");
    }
    let under_replicated = |nodes: &Nodes, count: usize| {
        let status = get(&nodes.node(0).address, "/cluster/status").json();
        let partitions = &status["partitions"];
        let named = partitions["under_replicated_partitions"].as_array().expect("a list").len();
        assert!(partitions["under_replicated"] == named, "{partitions}");
        (partitions["leaderless"] == 0 && named == count).then_some(())
    };
    eventually("every topic is under-replicated", || under_replicated(&nodes, TOPICS));
    nodes.start(2);
    eventually("no topic is under-replicated", || under_replicated(&nodes, 0));
}
