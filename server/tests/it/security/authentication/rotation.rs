//! The rotation of API tokens.

use serde_json::{Value, json};

use super::{SecureNode, expect, whoami};
use crate::bad_input::assert_problem;
use crate::process::eventually;

const ROTATE: &str = "/auth/tokens/red/rotate";

fn start() -> (SecureNode, String) {
    let node = SecureNode::start();
    let grant = json!({"actions": ["publish", "consume", "manage"], "topics": ["{principal}.>"]});
    let token = node.token_with(json!({"name": "red", "grants": [grant]}));
    (node, token)
}

#[track_caller]
fn rotate(node: &SecureNode, options: &Value) -> String {
    let rotated = expect(200, node.admin("POST", ROTATE, &options.to_string()));
    rotated["token"].as_str().expect("a token").to_owned()
}

#[test]
fn new_secret_keeps_the_grants_private_subscriptions_and_quota() {
    let (node, old) = start();
    let quota = r#"{"name":"q","principal":"token:red","publish_bytes_per_second":1}"#;
    expect(201, node.admin("POST", "/quotas", quota));
    let private = node.request(&old, "POST", "/subscribe", r#"{"topics":["red.a"]}"#).json();
    let message = json!({"topic": "red.a", "payload": "x".repeat(10_000)}).to_string();
    expect(200, node.request(&old, "POST", "/publish", &message));

    let new = rotate(&node, &json!({"overlap": "1ms"}));
    let ended = eventually("the overlap ends", || {
        Some(whoami(&node, &old)).filter(|reply| reply.status != 200)
    });
    assert_problem(&ended, 401, "was rotated", "the old secret");
    let pull =
        format!("/subscriptions/{}/messages?wait=30s", private["id"].as_str().expect("an id"));
    assert_eq!(expect(200, node.request(&new, "GET", &pull, ""))["messages"][0]["topic"], "red.a");
    expect(429, node.request(&new, "POST", "/publish", &message));
}

#[test]
fn repeated_rotation_keeps_the_secret_in_use() {
    let (node, used) = start();
    let lost = rotate(&node, &json!({}));
    let new = rotate(&node, &json!({"if_rotations": 1}));
    let late = node.admin("POST", ROTATE, r#"{"if_rotations":1}"#);
    assert_problem(&late, 409, "has had 2 rotations", "a late request");
    let token = expect(200, node.admin("PATCH", "/auth/tokens/red", r#"{"roles":["monitor"]}"#));
    assert_eq!(token["previous_secrets"].as_array().map(Vec::len), Some(2));
    let statuses = || [&used, &lost, &new].map(|secret| whoami(&node, secret).status);
    assert_eq!(statuses(), [200; 3]);
    let metrics = node.admin("GET", "/metrics", "").body;
    for sample in ["sprawl_tokens_in_overlap 1", "sprawl_previous_secret_uses_total 2"] {
        assert!(String::from_utf8_lossy(&metrics).lines().any(|line| line == sample), "{sample}");
    }

    expect(200, node.admin("DELETE", "/auth/tokens/red/previous-secrets", ""));
    assert_eq!(statuses(), [401, 401, 200]);
    let log = eventually("the end of the overlap is audited", || {
        let log = node.admin("GET", "/audit?action=token", "").json().to_string();
        log.contains("token.overlap.end").then_some(log)
    });
    assert!(log.contains("token.rotate") && !log.contains(&new), "{log}");
}

#[test]
fn renewal_of_an_expired_token_does_not_revive_its_secret() {
    let (node, old) = start();
    expect(200, node.admin("PATCH", "/auth/tokens/red", r#"{"expires_in":0}"#));
    assert_problem(&node.admin("POST", ROTATE, ""), 409, "set an expiry", "an expired token");
    let new = rotate(&node, &json!({"expires_in": null}));
    assert_eq!([old, new].map(|secret| whoami(&node, &secret).status), [401, 200]);
}
