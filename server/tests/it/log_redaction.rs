//! Message payloads never appear in a log.

use std::fs;

use serde_json::json;

use crate::http::{get, request};
use crate::process::Node;

/// A marker in every payload. `ENCODED` is its base64 form.
const SECRET: &str = "xyzzy-plugh-secret";
const ENCODED: &str = "eHl6enktcGx1Z2gtc2VjcmV0";

#[test]
fn logs_never_contain_payloads() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let node = Node::start_with(&data, &["--log-level", "trace"]);
    let at = &node.address;
    request(at, "POST", "/subscribe", r#"{"id":"s","topics":["t"]}"#);
    for body in [
        json!({"topic": "t", "id": "a", "payload": SECRET}),
        json!({"topic": "t", "id": "a", "payload": SECRET}),
        json!({"topic": "t", "payload": {"deep": SECRET}}),
        json!({"topic": "t", "payload_base64": ENCODED}),
        json!({"topic": "t", "payload": SECRET, "headers": {"h": SECRET}, "key": SECRET}),
        json!({"topic": "t", "payload": SECRET, "color": 1}),
        json!({"topic": "a b", "payload": SECRET}),
    ] {
        request(at, "POST", "/publish", &body.to_string());
    }
    request(at, "POST", "/publish", &format!("{{\"topic\":\"t\",\"payload\":\"{SECRET}"));
    assert_eq!(get(at, "/topics/t/messages").json()["messages"].as_array().map(Vec::len), Some(4));
    let pulled = get(at, "/subscriptions/s/messages?wait=5s").json();
    let tokens = json!({"tokens": [pulled["messages"][0]["ack_token"]]});
    assert_eq!(request(at, "POST", "/subscriptions/s/ack", &tokens.to_string()).status, 200);
    let log = node.log();
    assert!(log.contains("request completed"), "the log is at level trace: {log}");
    assert_no_secret("the log", &log);
    assert!(node.stop().success());
    for entry in fs::read_dir(data.join("db")).expect("a database") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if name.starts_with("LOG") {
            assert_no_secret(name, &String::from_utf8_lossy(&fs::read(&path).expect("a file")));
        }
    }
}

fn assert_no_secret(name: &str, log: &str) {
    for secret in [SECRET, ENCODED] {
        let line = log.lines().find(|line| line.contains(secret));
        assert_eq!(line, None, "{name} contains a payload");
    }
}
