//! Tests of authorization.

mod consequences;
mod every_route;
mod indirect;
mod listings;
mod revocation;

use serde_json::{Value, json};

use super::{ADMIN_TOKEN, SecureNode};

/// A client with a bearer token.
#[derive(Clone)]
struct Client<'a> {
    node: &'a SecureNode,
    token: String,
}

impl<'a> Client<'a> {
    fn admin(node: &'a SecureNode) -> Self {
        Self { node, token: ADMIN_TOKEN.to_owned() }
    }

    /// Creates a client whose token and role are called `name`.
    #[track_caller]
    fn with_grants(node: &'a SecureNode, name: &str, grants: &[Value]) -> Self {
        Self { node, token: node.token_with(json!({"name": name, "grants": grants})) }
    }

    /// Sends `METHOD PATH`, checks the status, and returns the response's JSON.
    #[track_caller]
    fn expect(&self, status: u16, request: &str, body: Value) -> Value {
        let (method, path) = request.split_once(' ').expect("a method and a path");
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let reply = self.node.request(&self.token, method, path, &body);
        assert_eq!(reply.status, status, "{request} {body}: {}", reply.json());
        reply.json()
    }

    #[track_caller]
    fn get(&self, path: &str) -> Value {
        self.expect(200, &format!("GET {path}"), Value::Null)
    }

    /// Checks that a request is denied, and returns the reason.
    #[track_caller]
    fn denied(&self, request: &str, body: Value) -> String {
        let problem = self.expect(403, request, body);
        assert!(text(&problem["type"]).ends_with("permission-denied"), "{problem}");
        text(&problem["detail"])
    }

    #[track_caller]
    fn publish(&self, topic: &str) {
        self.expect(200, "POST /publish", message(topic));
    }

    /// Subscribes from the start, or joins a group, and returns the id to consume under.
    #[track_caller]
    fn subscribe(&self, mut request: Value) -> String {
        request["from"] = "earliest".into();
        text(&self.expect(200, "POST /subscribe", request)["id"])
    }

    /// Waits for messages of a subscription.
    #[track_caller]
    fn pull(&self, id: &str) -> Vec<Value> {
        crate::process::eventually("a message", || {
            let pulled = self.get(&format!("/subscriptions/{id}/messages?wait=1s"));
            pulled["messages"].as_array().filter(|messages| !messages.is_empty()).cloned()
        })
    }

    /// Returns the value of a counter in `/metrics`.
    #[track_caller]
    fn counter(&self, name: &str) -> usize {
        let reply = self.node.request(&self.token, "GET", "/metrics?format=text", "");
        let metrics = String::from_utf8_lossy(&reply.body);
        let prefix = format!("{name}_total ");
        let value = metrics.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok());
        value.expect("the counter exists")
    }
}

/// Builds a grant from lists that are separated by spaces.
fn grant(actions: &str, topics: &str, groups: &str) -> Value {
    let [actions, topics, groups] =
        [actions, topics, groups].map(|list| list.split_whitespace().collect::<Vec<_>>());
    json!({"actions": actions, "topics": topics, "groups": groups})
}

fn message(topic: &str) -> Value {
    json!({"topic": topic, "payload": "text"})
}

#[track_caller]
fn text(value: &Value) -> String {
    value.as_str().expect("a string").to_owned()
}
