//! Tokens settle only the subscription that they were issued to, and outlive a restart.

use serde_json::{Value, json};

use crate::http::{Connection, get, request};
use crate::process::{Node, eventually};

#[track_caller]
fn post(node: &Node, path: &str, body: &Value) -> Value {
    let reply = request(&node.address, "POST", path, &body.to_string());
    assert_eq!(reply.status, 200, "{}", reply.json());
    reply.json()
}

fn subscribe(node: &Node, id: &str) {
    post(
        node,
        "/subscribe",
        &json!({"id": id, "topics": ["t"], "from": "earliest", "ack_wait": "10m"}),
    );
}

/// Pulls one message, and returns its token.
fn pull(node: &Node, id: &str) -> String {
    let path = format!("/subscriptions/{id}/messages?max=1&wait=5s");
    eventually("a message", || {
        get(&node.address, &path).json()["messages"][0]["ack_token"].as_str().map(str::to_owned)
    })
}

/// Returns whether the node accepted the token.
fn settle(node: &Node, id: &str, verb: &str, token: &str) -> bool {
    let response = post(node, &format!("/subscriptions/{id}/{verb}"), &json!({"tokens": [token]}));
    let is_accepted = response["acked"] == 1;
    assert_eq!(response["expired"], if is_accepted { json!([]) } else { json!([token]) });
    is_accepted
}

fn recreate(node: &Node, id: &str) {
    assert_eq!(request(&node.address, "DELETE", &format!("/subscriptions/{id}"), "").status, 200);
    subscribe(node, id);
}

#[test]
fn token_settles_only_its_own_subscription() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let node = Node::start(&data);
    post(&node, "/publish", &json!({"topic": "t", "payload": "x"}));
    subscribe(&node, "billing");
    subscribe(&node, "audit");
    let billing = pull(&node, "billing");
    let (short, _) = billing.rsplit_once('-').expect("a scope");
    assert!(!settle(&node, "audit", "ack", short), "audit has not received the message");
    let deleted = pull(&node, "audit");
    recreate(&node, "audit");
    pull(&node, "audit");
    for verb in ["ack", "nack", "release", "extend"] {
        assert!(!settle(&node, "audit", verb, &billing), "{verb}");
        assert!(!settle(&node, "audit", verb, &deleted), "{verb}");
    }

    assert!(node.stop().success());
    let node = Node::start(&data);
    assert!(!settle(&node, "audit", "ack", &billing));
    assert!(settle(&node, "billing", "extend", &billing), "the lease outlives the restart");
    assert!(settle(&node, "audit", "ack", short), "the short form works for a leased message");
}

/// Opens an event stream, and returns the id of its first event.
fn first_event(node: &Node, last: &str) -> String {
    use std::io::{BufRead as _, BufReader, Write as _};
    let connection = Connection::open(&node.address).expect("a connection");
    let mut socket = connection.writer().expect("a socket");
    let head = format!("host: {}\r\nlast-event-id: {last}", node.address);
    write!(socket, "GET /subscriptions/s/stream HTTP/1.1\r\n{head}\r\n\r\n")
        .expect("send the request");
    let mut lines = BufReader::new(socket).lines().map_while(Result::ok);
    lines.find_map(|line| line.strip_prefix("id: ").map(str::to_owned)).expect("an event")
}

#[test]
fn event_id_of_a_deleted_subscription_acknowledges_nothing() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    post(&node, "/publish", &json!({"topic": "t", "payload": "old"}));
    subscribe(&node, "s");
    let last = first_event(&node, "none");
    recreate(&node, "s");
    let token = pull(&node, "s");
    post(&node, "/publish", &json!({"topic": "t", "payload": "new"}));
    first_event(&node, &last);
    assert!(settle(&node, "s", "extend", &token), "the message is still leased");
}
