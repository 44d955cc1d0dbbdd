//! Atomic appends over HTTP, and binary messages in reads, dead letters and `sprawlctl`.

use serde_json::{Value, json};

use crate::http::{Reply, expect_ok, get, read_all, request};
use crate::process::{Node, eventually, run};
use crate::sprawlctl::{ctl, lines};

fn append(at: &str, body: &Value) -> Reply {
    request(at, "POST", "/topics/t/partitions/0/append", &body.to_string())
}

/// Appends an idempotent batch, and retries until the partition has a leader that stores it.
fn append_eventually(at: &str, body: &Value) -> Value {
    let stored = || Some(append(at, body)).filter(|reply| reply.status == 200);
    eventually("the batch to be stored", stored).json()
}

fn written(sequence: usize, messages: &[Value]) -> Value {
    json!({"writer": {"id": "w", "epoch": 1, "sequence": sequence}, "messages": messages})
}

/// Starts a node whose topic `t` has these messages.
fn start_with(folder: &tempfile::TempDir, messages: &[Value]) -> Node {
    let node = Node::start(&folder.path().join("data"));
    assert!(request(&node.address, "PUT", "/topics/t", "{}").status < 300);
    append_eventually(&node.address, &written(0, messages));
    node
}

/// A message that a publish cannot express. Reads return the same fields.
fn binary_message() -> Value {
    json!({
        "key_base64": "/wA=", "payload": null, "create_time": "2020-01-02T03:04:05.006Z",
        "header_list": [
            {"name": "a", "value": "1"}, {"name": "a", "value_base64": "/w=="},
            {"name": "b", "value": null},
        ],
    })
}

#[test]
fn reads_show_binary_fields_only_when_needed() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let plain = json!({"id": "m", "key": "k", "payload": "", "headers": {"h": "v"}});
    let node = start_with(&folder, &[binary_message(), plain]);
    let mut messages = read_all(&node.address, "t");
    for message in &mut messages {
        assert!(message.as_object_mut().expect("an object").remove("timestamp").is_some());
    }
    let mut binary = binary_message();
    let rest = json!({"id": null, "topic": "t", "partition": 0, "offset": 0, "key": null,
        "content_type": null, "headers": {"a": "1"}});
    binary.as_object_mut().expect("an object").extend(rest.as_object().expect("an object").clone());
    let plain = json!({"id": "m", "topic": "t", "partition": 0, "offset": 1, "key": "k",
        "payload": "", "content_type": null, "headers": {"h": "v"}});
    assert_eq!(messages, [binary, plain]);
    let output = run(ctl(&node.address).args(["fetch", "-t", "t"]));
    assert_eq!(lines(&output), ["", ""], "a null payload prints like an empty one");
}

#[test]
fn writer_is_deduplicated_after_a_crash() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let two = [json!({"payload": "a"}), json!({"payload": "b"})];
    start_with(&folder, &two).kill();
    let node = Node::start(&folder.path().join("data"));
    let expected = json!({"topic": "t", "partition": 0, "first_offset": 0, "count": 2,
        "duplicate": true, "stored": "yes"});
    assert_eq!(append_eventually(&node.address, &written(0, &two)), expected);
    for (body, stored) in [(written(3, &two), "no"), (written(0, &two[..1]), "unknown")] {
        let reply = append(&node.address, &body);
        assert_eq!((reply.status, &reply.json()["stored"]), (409, &json!(stored)), "{body}");
    }
    assert_eq!(expect_ok(&append(&node.address, &written(2, &two)))["first_offset"], 2);
}

/// Dead-letters the only message of `t` and redrives it, `times` times.
fn reject_and_redrive(at: &str, times: u64) {
    expect_ok(&request(at, "POST", "/subscribe", r#"{"id":"s","topics":["t"],"from":"earliest"}"#));
    for round in 1..=times {
        let pulled = expect_ok(&get(at, "/subscriptions/s/messages?wait=10"));
        let nack = json!({"tokens": [pulled["messages"][0]["ack_token"]], "dead_letter": true});
        expect_ok(&request(at, "POST", "/subscriptions/s/nack", &nack.to_string()));
        eventually("the dead letter", || {
            (get(at, "/topics/_dead.t/messages").json()["end_offset"] == round).then_some(())
        });
        assert_eq!(expect_ok(&request(at, "POST", "/topics/_dead.t/redrive", "{}"))["redriven"], 1);
    }
}

#[test]
fn largest_message_can_be_redriven_repeatedly() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let sized = |bytes| [json!({"payload": "x".repeat(bytes)})];
    let node = start_with(&folder, &sized(8 << 20));
    assert_eq!(append(&node.address, &written(1, &sized((8 << 20) + 1))).status, 413);
    reject_and_redrive(&node.address, 2);
}

#[test]
fn redrive_restores_a_binary_message() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = start_with(&folder, &[binary_message()]);
    let at = &node.address;
    reject_and_redrive(at, 1);
    let redriven = read_all(at, "t").remove(1);
    let mut expected = binary_message();
    let headers = expected["header_list"].as_array_mut().expect("a list");
    headers.push(json!({"name": "Sprawl-Redriven-Subscription", "value": "s"}));
    headers.push(json!({"name": "Sprawl-Redriven-From", "value": "t/0/0"}));
    headers.push(json!({"name": "Sprawl-Redriven-To", "value": "s"}));
    for (field, value) in expected.as_object().expect("an object") {
        assert_eq!(redriven.get(field), Some(value), "{field}");
    }
}
