//! Binary batches give the same results as JSON. Requests are built from the specification, without
//! the server's encoder.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sprawl_core::time::WallTime;
use sprawl_server::binary_batch::{
    PublishResult, StoredMessage, decode_fetch, decode_pull, decode_results,
};
use sprawl_server_formats::duration::rfc3339;

use crate::http::{Connection, Reply};
use crate::process::eventually;
use crate::security::{ADMIN_TOKEN, SecureNode};

pub(crate) const BINARY: &str = "application/vnd.sprawl.batch";
pub(crate) const JSON: &str = "application/json";
/// The request in the specification's example.
const EXAMPLE: &[u8] = b"\x01\x01\x02\0\0\0\
    \x03\0\x06\0\0\0orders\x01\0\0\0a\x02\0\0\0hi\
    \x02\0\x01\0\0\0b\x02\0\0\0\xff\0";

#[track_caller]
fn send(node: &SecureNode, token: &str, target: &str, accept: &str, body: &[u8]) -> Reply {
    let head = format!(
        "{target} HTTP/1.1\r\nhost: localhost\r\n\
         authorization: Bearer {token}\r\naccept: {accept}\r\n\
         content-type: {BINARY}\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    let mut connection = Connection::open(&node.address).expect("connect to the node");
    connection.send_raw(&[head.as_bytes(), body].concat()).expect("get a response")
}

#[track_caller]
fn publish(node: &SecureNode, accept: &str, body: &[u8]) -> Reply {
    send(node, ADMIN_TOKEN, "POST /publish/batch", accept, body)
}

#[track_caller]
fn read(node: &SecureNode, path: &str, accept: &str) -> Reply {
    let reply = send(node, ADMIN_TOKEN, &format!("GET {path}"), accept, b"");
    assert_eq!(reply.status, 200, "{}", reply.json());
    reply
}

#[track_caller]
fn post(node: &SecureNode, path: &str, body: &Value) -> Value {
    let reply = node.admin("POST", path, &body.to_string());
    assert_eq!(reply.status, 200, "{}", reply.json());
    reply.json()
}

pub(crate) fn string(text: &str) -> Vec<u8> {
    [&(text.len() as u32).to_le_bytes()[..], text.as_bytes()].concat()
}

fn number(value: u64) -> Vec<u8> {
    value.to_le_bytes().to_vec()
}

pub(crate) fn item(flags: u16, fields: &[Vec<u8>]) -> Vec<u8> {
    [flags.to_le_bytes().to_vec(), fields.concat()].concat()
}

pub(crate) fn batch(items: &[Vec<u8>]) -> Vec<u8> {
    [vec![1, 1], (items.len() as u32).to_le_bytes().to_vec(), items.concat()].concat()
}

/// Returns the same messages in binary and in JSON: three valid ones, a duplicate, and four that
/// fail.
fn mixed_batch() -> (Vec<u8>, Value) {
    let long = "é".repeat(200);
    let names = ["t", "full", "k", "text/plain"].map(string).concat();
    let headers = [vec![1, 0, 0, 0], string("h"), string("v")].concat();
    let timing = [number(1), number(3_600_000), vec![7]].concat();
    let sequence = [string("p"), number(5)].concat();
    let binary = batch(&[
        item(0x3ff, &[names, headers, timing, sequence, number(0), string("all")]),
        item(0x002, &[string("raw"), vec![2, 0, 0, 0, 0xff, 0]]),
        item(0x082, &[string("priority"), vec![10], string("")]),
        item(0x002, &[string("empty"), string("")]),
        item(0x002, &[string("raw"), string("again")]),
        item(0x042, &[string("ttl"), number(0), string("")]),
        item(0x003, &[string("_sys.x"), string("system"), string("")]),
        item(0x003, &[string(&long), string("long"), string("")]),
    ]);
    let json = json!([
        {"topic": "t", "id": "full", "key": "k", "content_type": "text/plain",
         "headers": {"h": "v"}, "delay": "1ms", "ttl": "1h", "priority": 7, "producer": "p",
         "sequence": 5, "expected_offset": 0, "payload": "all"},
        {"topic": "t", "id": "raw", "payload_base64": "/wA="},
        {"topic": "t", "id": "priority", "priority": 10, "payload": ""},
        {"topic": "t", "id": "empty", "payload": ""},
        {"topic": "t", "id": "raw", "payload": "again"},
        {"topic": "t", "id": "ttl", "ttl": 0, "payload": ""},
        {"topic": "_sys.x", "id": "system", "payload": ""},
        {"topic": long, "id": "long", "payload": ""},
    ]);
    (binary, json)
}

/// Starts a node whose topic `t` has four messages, the last one from an atomic append.
fn node_with_messages() -> SecureNode {
    let node = SecureNode::start();
    assert_eq!(publish(&node, BINARY, &mixed_batch().0).status, 207);
    let binary = json!({"key_base64": "/wA=", "create_time": "2020-01-01T00:00:00Z",
        "header_list": [{"name": "null"}, {"name": "raw", "value_base64": "/wA="}]});
    post(&node, "/topics/t/partitions/0/append", &json!({"messages": [binary]}));
    node
}

/// Returns the JSON form of a result for topic `t`.
fn result_json(result: &PublishResult<'_>) -> Value {
    match result {
        Ok(one) => json!({"status": "published", "id": one.id, "topic": "t", "stored": "yes",
            "partition": one.partition, "offset": one.offset, "duplicate": one.duplicate}),
        Err(one) => {
            let stored = if one.may_be_stored { "unknown" } else { "no" };
            json!({"type": one.problem_type, "title": one.title, "status": one.status,
                "detail": one.detail, "error": one.detail, "id": one.id, "stored": stored})
        }
    }
}

/// Sets a field to text, or its `_base64` variant if the bytes are not UTF-8.
fn set_bytes(object: &mut Value, field: &str, bytes: Option<&[u8]>) {
    match bytes {
        Some(bytes) if std::str::from_utf8(bytes).is_err() => {
            object[format!("{field}_base64")] = json!(STANDARD.encode(bytes));
        }
        text => object[field] = json!(text.map(String::from_utf8_lossy)),
    }
}

/// Returns the JSON form of a message, without the fields of a delivery.
fn message_json(message: &StoredMessage<'_>) -> Value {
    let time = |millis: Option<u64>| json!(millis.map(|millis| rfc3339(WallTime(millis))));
    let mut object = json!({"id": message.id, "topic": message.topic, "key": null, "headers": {},
        "partition": message.partition, "offset": message.offset,
        "content_type": message.content_type});
    set_bytes(&mut object, "key", message.key);
    set_bytes(&mut object, "payload", message.payload);
    let mut list = Vec::new();
    let mut is_all_text = true;
    for &(name, value) in &message.headers {
        let mut header = json!({"name": name});
        set_bytes(&mut header, "value", value);
        match header["value"].as_str() {
            Some(text) => object["headers"][name] = json!(text),
            None => is_all_text = false,
        }
        list.push(header);
    }
    for (field, value) in [
        ("header_list", json!((!is_all_text).then_some(list))),
        ("timestamp", time(Some(message.timestamp))),
        ("deliver_at", time(message.deliver_at)),
        ("expires_at", time(message.expires_at)),
        ("create_time", time(message.create_time)),
        ("priority", json!(message.priority)),
        ("producer", json!(message.sequence.map(|sequence| sequence.0))),
        ("sequence", json!(message.sequence.map(|sequence| sequence.1))),
    ] {
        if !value.is_null() {
            object[field] = value;
        }
    }
    object
}

/// Returns the messages of topic `t`, with a marker instead of each time.
fn stored_without_times(node: &SecureNode) -> Value {
    let mut messages = read(node, "/topics/t/messages", JSON).json()["messages"].take();
    for message in messages.as_array_mut().expect("messages") {
        for field in ["timestamp", "deliver_at", "expires_at"] {
            message[field] = json!(message[field].is_string());
        }
    }
    messages
}

#[test]
fn documented_example_gets_the_documented_response() {
    let node = SecureNode::start();
    let reply = publish(&node, BINARY, EXAMPLE);
    assert_eq!((reply.status, reply.header("content-type")), (200, Some(BINARY)));
    let stored = |offset, id| [vec![200, 0, 0, 0, 0, 0, 0, 0], number(offset), string(id)].concat();
    assert_eq!(reply.body, [vec![1, 2, 2, 0, 0, 0], stored(0, "a"), stored(1, "b")].concat());
    let again = publish(&node, "*/*", EXAMPLE);
    assert_eq!(again.header("content-type"), Some(JSON));
    assert_eq!(again.json()[1]["duplicate"], true);
    assert_eq!(publish(&node, BINARY, &batch(&[])).body, [1, 2, 0, 0, 0, 0]);
}

#[test]
fn binary_publish_matches_json() {
    let node = SecureNode::start();
    let other = SecureNode::start();
    let (binary, json) = mixed_batch();
    let reply = publish(&node, BINARY, &binary);
    let expected = other.admin("POST", "/publish/batch", &json.to_string());
    assert_eq!((reply.status, expected.status), (207, 207));
    let results = decode_results(&reply.body).expect("results");
    assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 4);
    assert_eq!(results.iter().map(result_json).collect::<Value>(), expected.json());
    assert_eq!(stored_without_times(&node), stored_without_times(&other));
}

#[test]
fn binary_fetch_matches_json() {
    let node = node_with_messages();
    for (query, count) in [("max=9", 4), ("offset=1&max=2", 2), ("offset=4", 0), ("id=raw", 1)] {
        let path = format!("/topics/t/messages?{query}");
        let reply = read(&node, &path, BINARY);
        let page = decode_fetch(&reply.body).expect("a fetch response");
        assert_eq!(page.messages.len(), count, "{query}");
        let at = page.position;
        let messages = page.messages.iter().map(message_json);
        let messages: Value = messages.collect();
        let shown = json!({"messages": messages, "partition": at.partition,
            "partition_id": at.partition_id, "next_offset": at.next_offset,
            "start_offset": at.start_offset, "end_offset": at.end_offset});
        assert_eq!(shown, read(&node, &path, "*/*").json(), "{query}");
    }
}

#[test]
fn binary_pull_matches_json_and_its_tokens_settle() {
    let node = node_with_messages();
    let stored = read(&node, "/topics/t/messages", JSON).json()["messages"].take();
    let plain = json!({"topics": ["t"], "from": "earliest"});
    let member = json!({"topics": ["t"], "from": "earliest", "group": "g"});
    for request in [plain, member] {
        let subscribed = post(&node, "/subscribe", &request);
        let base = format!("/subscriptions/{}", subscribed["id"].as_str().expect("an id"));
        let path = format!("{base}/messages?wait=100ms");
        let mut tokens = Vec::new();
        eventually("all messages", || {
            let reply = read(&node, &path, BINARY);
            for message in decode_pull(&reply.body).expect("a pull response").messages {
                assert_eq!(message_json(&message), stored[message.offset as usize]);
                let (attempt, token) = message.delivery.expect("a delivery");
                assert_eq!(attempt, 1);
                tokens.push(token.to_owned());
            }
            (tokens.len() == 4).then_some(())
        });
        post(&node, &format!("{base}/ack"), &json!({"tokens": tokens}));
        eventually("no pending message, and the generation of a group", || {
            let reply = read(&node, &path, BINARY);
            let generation = decode_pull(&reply.body).expect("a pull response").generation;
            let state = read(&node, &base, JSON).json();
            (state["pending"] == 0 && state["generation"].as_u64() == generation).then_some(())
        });
    }
}

#[test]
fn malformed_binary_batch_stores_nothing() {
    let node = SecureNode::start();
    for length in 0..EXAMPLE.len() {
        let reply = publish(&node, BINARY, &EXAMPLE[..length]);
        assert_eq!(reply.status, 400, "{length}: {}", reply.json());
    }
    let valid = item(0x001, &[string("orders"), string("hi")]);
    for (body, status, expected) in [
        (EXAMPLE[..41].to_vec(), 400, "item 2, byte 40: payload is truncated"),
        (b"[{}]".to_vec(), 400, "byte 0: version is 91"),
        (batch(&[valid.clone(), item(0x400, &[string("")])]), 400, "item 2, byte 24: flags"),
        (batch(&[valid.clone(), item(0, &[vec![0xff; 4]])]), 400, "expected 4294967295 bytes"),
        (batch(&[valid, item(0x010, &[vec![0xff; 4]])]), 413, "header count"),
        (vec![1, 1, 0x11, 0x27, 0, 0], 413, "count is 10001, but the maximum is 10000"),
    ] {
        let reply = publish(&node, BINARY, &body);
        let problem = reply.json();
        assert_eq!(reply.status, status, "{problem}");
        assert_eq!(reply.header("content-type"), Some("application/problem+json"));
        assert!(problem["detail"].as_str().expect("a detail").contains(expected), "{problem}");
        assert_eq!(problem["stored"], "no");
    }
    assert_eq!(node.admin("GET", "/topics/orders", "").status, 404);
}

#[test]
fn denied_topic_or_invalid_value_fails_only_its_message() {
    let node = node_with_messages();
    let token = node.token_with(json!({"grants": [{"actions": ["publish"], "topics": ["t"]}]}));
    let body = batch(&[
        item(0x001, &[string("secret"), string("")]),
        item(0x000, &[string("")]),
        item(0x001, &[string("t"), string("")]),
        item(0x040, &[number(u64::MAX), string("")]),
        item(0x200, &[number(99), string("")]),
    ]);
    let reply = send(&node, &token, "POST /publish/batch", BINARY, &body);
    assert_eq!(reply.status, 207, "{}", reply.json());
    let results = decode_results(&reply.body).expect("results");
    let statuses: Vec<u16> =
        results.iter().map(|one| one.err().map_or(200, |failure| failure.status)).collect();
    assert_eq!(statuses, [403, 403, 200, 400, 409]);
    assert_eq!(node.admin("GET", "/topics/secret", "").status, 404);
    assert_eq!(send(&node, &token, "GET /topics/t/messages", BINARY, b"").status, 403);
}
