//! The selection of quotas by principal.

use std::io::{Read as _, Write as _};

use serde_json::{Value, json};

use super::{assert_over, batch, message};
use crate::http::{Connection, get};
use crate::process::eventually;
use crate::security::SecureNode;

/// Creates the tokens `app-1`, `app-2` and `other`, which may do anything with any topic.
fn tokens(node: &SecureNode) -> [String; 3] {
    let grants = json!([{"actions": ["admin"], "topics": [">"], "groups": [">"]}]);
    ["app-1", "app-2", "other"].map(|name| node.token_with(json!({"name": name, "grants": grants})))
}

#[track_caller]
fn create(node: &SecureNode, quota: &Value) {
    let reply = node.admin("POST", "/quotas", &quota.to_string());
    assert_eq!(reply.status, 201, "{}", reply.json());
}

#[test]
fn each_selected_principal_has_its_own_budget_unless_it_is_shared() {
    let node = SecureNode::start();
    let [one, two, other] = tokens(&node);
    let publish = |token: &str, topic| {
        node.request(token, "POST", "/publish/batch", &batch(topic, 500).to_string())
    };
    create(&node, &json!({"name": "loose", "publish_messages_per_second": 1_000_000}));
    for (topic, shared) in [("own", false), ("shared", true)] {
        let quota = json!({"name": topic, "principal": "token:app-*", "topics": [topic],
            "shared": shared, "publish_messages_per_second": 1});
        create(&node, &quota);
        assert_eq!(publish(&one, topic).status, 200);
        assert_over(&publish(&one, topic), "token:app-1 has reached");
        assert_eq!(publish(&two, topic).status, if shared { 429 } else { 200 });
        assert_eq!([(); 2].map(|()| publish(&other, topic).status), [200; 2]);
    }
    assert_eq!(node.request(&one, "DELETE", "/quotas/own", "").status, 403);

    create(&node, &json!({"name": "tenants", "topics": ["{principal}.>"], "max_topics": 1}));
    let publish =
        |token: &str, topic| node.request(token, "POST", "/publish", &message(topic).to_string());
    assert_eq!(publish(&one, "app-1.a").status, 200);
    assert_over(&publish(&one, "app-1.b"), "max_topics");
    assert_eq!(publish(&two, "app-2.a").status, 200);
    assert_eq!(node.admin("GET", "/quotas/tenants", "").json()["usage"]["topics"], 2);
}

#[test]
fn websocket_keeps_its_connection_counted_and_admins_are_not_locked_out() {
    let node = SecureNode::start();
    let [one, two, _] = tokens(&node);
    assert_eq!(
        node.request(&one, "POST", "/subscribe", r#"{"id":"s","topics":["t"]}"#).status,
        200
    );
    create(&node, &json!({"name": "q", "max_connections": 1}));
    let upgrade = format!(
        "GET /subscriptions/s/ws HTTP/1.1\r\nhost: node\r\nauthorization: Bearer {one}\r\n\
         connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
         sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    let mut socket =
        Connection::open(&node.address).and_then(|open| open.writer()).expect("connect");
    socket.write_all(upgrade.as_bytes()).expect("send the request");
    let mut status = [0; 12];
    socket.read_exact(&mut status).expect("get a response");
    assert_eq!(&status, b"HTTP/1.1 101");
    assert_over(&node.request(&one, "GET", "/topics", ""), "max_connections");
    assert_eq!(node.request(&two, "GET", "/topics", "").status, 200);
    drop(socket);
    eventually("the place is free", || {
        (node.request(&one, "GET", "/topics", "").status == 200).then_some(())
    });

    assert_eq!(node.admin("PUT", "/quotas/q", r#"{"max_connections":0}"#).status, 200);
    assert_over(&node.admin("POST", "/topics/t/messages", "x"), "max_connections");
    assert_eq!(get(&node.address, "/health/live").status, 200);
    assert_eq!(node.admin("DELETE", "/quotas/q", "").status, 200);
}
