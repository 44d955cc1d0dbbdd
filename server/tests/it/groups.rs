//! Consumer groups over HTTP, on one node. This file has the client that the tests share.

mod admin;
mod members;
mod offsets;
mod streams;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::http::{Reply, expect_ok, get, request};
use crate::process::{Node, eventually};

/// A member of group `g`, and the node through which it sends its requests.
#[derive(Clone, Debug)]
struct Member {
    at: String,
    id: String,
    /// The response to its join.
    joined: Value,
}

impl Member {
    /// Joins group `g` on topic `t`, from the earliest message. `fields` adds to the request.
    #[track_caller]
    fn join(at: &str, fields: &Value) -> Self {
        let mut body = json!({"group": "g", "topics": ["t"], "from": "earliest"});
        fields.as_object().expect("an object").iter().for_each(|(name, value)| {
            body[name] = value.clone();
        });
        let joined = expect_ok(&send(at, "POST", "/subscribe", &body));
        let id = joined["id"].as_str().expect("a member id").to_owned();
        Self { at: at.to_owned(), id, joined }
    }

    fn through(&self, at: &str) -> Self {
        Self { at: at.to_owned(), ..self.clone() }
    }

    /// Sends a request without a body to a route below the member's path.
    fn call(&self, method: &str, route: &str) -> Reply {
        request(&self.at, method, &format!("/subscriptions/{}{route}", self.id), "")
    }

    #[track_caller]
    fn pull(&self, query: &str) -> Vec<Value> {
        list(&expect_ok(&self.call("GET", &format!("/messages?{query}")))["messages"])
    }

    /// Pulls until `count` messages have arrived, without acknowledging them.
    #[track_caller]
    fn receive(&self, count: usize) -> Vec<Value> {
        let mut all = Vec::new();
        eventually("the member's messages", || {
            all.extend(self.pull(&format!("max={}&wait=1s", count - all.len())));
            (all.len() == count).then_some(())
        });
        all
    }

    fn settle(&self, action: &str, messages: &[Value]) -> Reply {
        let body = json!({"tokens": column(messages, "ack_token")});
        send(&self.at, "POST", &format!("/subscriptions/{}/{action}", self.id), &body)
    }

    #[track_caller]
    fn ack(&self, messages: &[Value]) {
        assert_eq!(expect_ok(&self.settle("ack", messages))["acked"], messages.len());
    }

    /// Sends a heartbeat, and returns the numbers of the assigned partitions.
    #[track_caller]
    fn partitions(&self) -> Vec<Value> {
        column(&list(&expect_ok(&self.call("POST", "/heartbeat"))["partitions"]), "partition")
    }
}

/// Starts a node with topic `t`.
#[track_caller]
fn start(partitions: u32) -> (TempDir, Node) {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    create_topic(&node.address, partitions);
    (folder, node)
}

#[track_caller]
fn create_topic(at: &str, partitions: u32) {
    expect_ok(&send(at, "PUT", "/topics/t", &json!({"partitions": partitions})));
}

fn send(at: &str, method: &str, path: &str, body: &Value) -> Reply {
    request(at, method, path, &body.to_string())
}

/// Publishes messages of one key to topic `t`.
#[track_caller]
fn publish(at: &str, key: &str, payloads: &[&str]) {
    for payload in payloads {
        let body = json!({"topic": "t", "key": key, "payload": payload});
        expect_ok(&send(at, "POST", "/publish", &body));
    }
}

/// Waits until group `g` has no partition in transit and these members, and returns it.
#[track_caller]
fn settled_group(at: &str, members: &[&Member]) -> Value {
    let ids: Vec<&str> = members.iter().map(|member| member.id.as_str()).collect();
    let state = if ids.is_empty() { "empty" } else { "stable" };
    eventually("a settled group", || {
        let group = get(at, "/consumer-groups/g").json();
        (group["members"] == json!(ids) && group["state"] == state).then_some(group)
    })
}

#[track_caller]
fn list(value: &Value) -> Vec<Value> {
    value.as_array().expect("a list").clone()
}

/// Returns one field of each object.
fn column(objects: &[Value], field: &str) -> Vec<Value> {
    objects.iter().map(|object| object[field].clone()).collect()
}

/// Returns several fields of an object, as a JSON array.
fn fields(object: &Value, names: &[&str]) -> Value {
    names.iter().map(|name| object[name].clone()).collect()
}

/// Returns the samples of a node's metric, each as its labels and value.
fn samples(at: &str, metric: &str) -> Vec<(String, f64)> {
    let text = String::from_utf8(get(at, "/metrics").body).expect("metrics are text");
    let lines = text.lines().filter_map(|line| line.strip_prefix(metric)?.strip_prefix('{'));
    let sample = |line: &str| {
        let (labels, value) = line.split_once("} ").expect("labels and a value");
        (labels.to_owned(), value.parse().expect("a number"))
    };
    lines.map(sample).collect()
}
