//! Quotas. Most tests run up a debt of many minutes, so that no result depends on timing.

use std::ops::Deref;

use serde_json::{Value, json};

use crate::bad_input::assert_problem;
use crate::http::{Reply, get, request};
use crate::process::Node;

mod capacity;
mod principals;
mod rates;

/// A node without authentication.
struct OpenNode {
    node: Node,
    /// Declared after `node`, so that it is removed after the node has stopped.
    folder: tempfile::TempDir,
}

impl Deref for OpenNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl OpenNode {
    #[track_caller]
    fn start() -> Self {
        let folder = tempfile::tempdir().expect("create temp dir");
        Self { node: Node::start(&folder.path().join("data")), folder }
    }

    #[track_caller]
    fn send(&self, method: &str, path: &str, body: &Value) -> Reply {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        request(&self.address, method, path, &body)
    }

    /// Sends a request that must succeed, and returns the response.
    #[track_caller]
    fn ok(&self, method: &str, path: &str, body: &Value) -> Value {
        let reply = self.send(method, path, body);
        assert!([200, 201].contains(&reply.status), "{method} {path}: {}", reply.json());
        reply.json()
    }

    #[track_caller]
    fn publish(&self, topic: &str) -> Reply {
        self.send("POST", "/publish", &message(topic))
    }

    #[track_caller]
    fn message_count(&self, topic: &str) -> Value {
        get(&self.address, &format!("/topics/{topic}")).json()["message_count"].take()
    }
}

fn message(topic: &str) -> Value {
    json!({"topic": topic, "payload": "x"})
}

fn batch(topic: &str, count: usize) -> Value {
    vec![message(topic); count].into()
}

/// Checks that a limit rejected the request, and returns its `Retry-After`.
#[track_caller]
fn assert_over(reply: &Reply, limit: &str) -> u64 {
    let document = assert_problem(reply, 429, limit, limit);
    assert_eq!(document["type"], "urn:sprawl:problem:quota-exceeded");
    let seconds = reply.header("retry-after").and_then(|text| text.parse().ok());
    assert_eq!(document["retry_after"].as_u64(), seconds);
    seconds.expect("a Retry-After header")
}

#[test]
fn definitions_are_validated_and_survive_a_restart() {
    let node = OpenNode::start();
    for (body, status, detail) in [
        (json!({}), 422, "name: "),
        (json!({"name": "a b"}), 422, "name: "),
        (json!({"name": "q", "principal": "ann"}), 422, "principal: expected KIND:NAME"),
        (json!({"name": "q", "topics": []}), 422, "topics: a quota needs 1 to 100"),
        (json!({"name": "q", "topics": vec!["t"; 101]}), 422, "topics: a quota needs 1 to 100"),
        (json!({"name": "q", "topics": ["a*"]}), 422, "topics: 'a*'"),
        (json!({"name": "q", "publish_messages_per_second": 0}), 422, "must be from 1 to"),
        (json!({"name": "q", "consume_bytes_per_second": "fast"}), 422, "a size is"),
        (json!({"name": "q", "max_topics": u64::MAX}), 422, "max_topics: must be from 0 to"),
        (json!({"name": "q", "max_connections": -1}), 400, "max_connections: "),
    ] {
        assert_problem(&node.send("POST", "/quotas", &body), status, detail, &body.to_string());
    }
    assert_eq!(node.ok("GET", "/quotas", &Value::Null)["quotas"], json!([]));

    let body = json!({"name": "q", "max_stored_bytes": "1.5KiB", "max_connections": 9});
    let mut quota = node.ok("POST", "/quotas", &body);
    assert_eq!((&quota["principal"], &quota["topics"]), (&json!("*"), &json!([">"])));
    assert_eq!((&quota["max_stored_bytes"], &quota["max_topics"]), (&json!(1536), &Value::Null));
    assert_problem(&node.send("POST", "/quotas", &body), 409, "already exists", "a second POST");
    assert_problem(&node.send("PUT", "/quotas/other", &body), 422, "differs", "another name");
    quota["max_topics"] = json!(0);
    quota["max_connections"] = Value::Null;
    assert_eq!(node.ok("PUT", "/quotas/q", &quota), quota);
    quota["shared"] = json!(true);
    assert_eq!(node.ok("PUT", "/quotas/q", &json!({"shared": true})), quota, "omitted limits stay");

    let OpenNode { node, folder } = node;
    node.kill();
    let node = OpenNode { node: Node::start(&folder.path().join("data")), folder };
    assert_eq!(node.ok("GET", "/quotas/q", &Value::Null), quota);
    assert_over(&node.publish("t"), "max_topics = 0");
    node.ok("DELETE", "/quotas/q", &Value::Null);
    assert_eq!(node.publish("t").status, 200);
}
