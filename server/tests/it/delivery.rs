//! The calls with which consumers avoid harm: release, prefetch, conditional creation and redrive.

use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::{self, Message, WebSocket};

use crate::http::{Connection, Reply, get, read_all, request};
use crate::process::{Node, eventually, run};
use crate::sprawlctl::ctl;
use crate::sse::Stream;

#[track_caller]
fn call(node: &Node, method: &str, path: &str, body: &Value) -> Value {
    let reply = request(&node.address, method, path, &body.to_string());
    assert_eq!(reply.status, 200, "{}", reply.json());
    reply.json()
}

fn with_header(node: &Node, line: &str, header: &str, body: &str) -> Reply {
    let head = format!(
        "{line} HTTP/1.1\r\nhost: localhost\r\n\
        {header}\r\ncontent-length: {}",
        body.len()
    );
    let mut connection = Connection::open(&node.address).expect("connect to the node");
    connection.send_raw(format!("{head}\r\n\r\n{body}").as_bytes()).expect("get a response")
}

/// Starts a node with the group `g`, and the subscription `s`, which has three messages and allows
/// one attempt for each.
fn start() -> (tempfile::TempDir, Node) {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    call(&node, "POST", "/subscribe", &json!({"group": "g", "topics": ["t"]}));
    let settings = json!({"id": "s", "topics": ["t"], "max_deliver": 1, "ack_wait": "1h"});
    call(&node, "POST", "/subscribe", &settings);
    for payload in ["a", "b", "c"] {
        call(&node, "POST", "/publish", &json!({"topic": "t", "payload": payload}));
    }
    (folder, node)
}

fn field(messages: &[Value], name: &str) -> Vec<Value> {
    messages.iter().map(|one| one[name].clone()).collect()
}

fn prefetch(node: &Node) -> Vec<Value> {
    let reply =
        with_header(node, "GET /subscriptions/s/messages?wait=20", "sprawl-prefetch: true", "");
    reply.json()["messages"].as_array().expect("messages").clone()
}

#[test]
fn release_and_expiry_in_a_buffer_count_no_attempt() {
    let (_folder, node) = start();
    let tokens = field(&prefetch(&node), "ack_token");
    let released = call(&node, "POST", "/subscriptions/s/release", &json!({"tokens": tokens}));
    assert_eq!(released["acked"], 3);
    assert_eq!(field(&prefetch(&node), "attempt"), [1, 1, 1]);
    call(&node, "POST", "/subscriptions/s/extend", &json!({"tokens": tokens, "by": "1ms"}));
    assert_eq!(field(&prefetch(&node), "payload"), ["a"]);

    // An event stream ends before a second suspect, so that its client acknowledges the first.
    let mut stream =
        Stream::open(&node, hyper::Request::get("/subscriptions/s/stream?prefetch=true"));
    stream.wait_for_end();
    assert_eq!(stream.wait_for(1).len(), 1);
    assert_eq!(field(&prefetch(&node), "payload"), ["c"]);
    let bad = with_header(&node, "GET /subscriptions/s/messages", "sprawl-prefetch: 5", "");
    assert_eq!(bad.status, 400);
}

/// Opens a prefetching WebSocket with credit to spare.
fn open_socket(node: &Node) -> WebSocket<TcpStream> {
    let stream = TcpStream::connect(&node.address).expect("the node listens");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("set the timeout");
    let url = format!("ws://{}/subscriptions/s/ws?prefetch=true", node.address);
    let (mut socket, _) = tungstenite::client(url, stream).expect("the socket opens");
    socket.send(Message::text(r#"{"type":"credit","messages":9}"#)).expect("the frame is sent");
    socket
}

fn receive(socket: &mut WebSocket<TcpStream>, count: usize) -> Vec<Value> {
    let frames = std::iter::repeat_with(|| socket.read().expect("a frame"));
    let parse = |frame: Message| serde_json::from_slice(&frame.into_data()).expect("JSON");
    frames.filter(Message::is_text).take(count).map(parse).collect()
}

#[test]
fn closed_websocket_frees_its_prefetched_messages() {
    let (_folder, node) = start();
    receive(&mut open_socket(&node), 3);
    assert_eq!(field(&prefetch(&node), "attempt"), [1, 1, 1]);
}

#[test]
fn frozen_websocket_gets_no_suspect_until_it_responds() {
    let (_folder, node) = start();
    let mut socket = open_socket(&node);
    let tokens = field(&receive(&mut socket, 3), "ack_token");
    // With all its credit back, the client seems ready for a suspect.
    socket.send(Message::text(r#"{"type":"credit","messages":3}"#)).expect("the frame is sent");
    // Another consumer's empty poll outlasts the time after which the client counts as silent.
    assert_eq!(
        get(&node.address, "/subscriptions/s/messages?wait=4").json()["messages"],
        json!([])
    );
    call(&node, "POST", "/subscriptions/s/extend", &json!({"tokens": tokens, "by": "1ms"}));
    let mut suspects: Vec<Value> = (0..3).flat_map(|_| prefetch(&node)).collect();
    suspects.sort_by_key(|one| one["offset"].as_u64());
    assert_eq!(field(&suspects, "payload"), ["a", "b", "c"]);

    suspects.truncate(1);
    let tokens = field(&suspects, "ack_token");
    call(&node, "POST", "/subscriptions/s/release", &json!({"tokens": tokens}));
    assert_eq!(field(&receive(&mut socket, 1), "attempt"), [1]);
}

#[test]
fn message_that_crashes_a_static_member_is_dead_lettered() {
    let (_folder, node) = start();
    let join = json!({
        "group": "h", "topics": ["t"], "instance_id": "a", "from": "earliest", "max_deliver": 1,
        "ack_wait": "1h",
    });
    for payload in ["a", "a", "b"] {
        let member = call(&node, "POST", "/subscribe", &join);
        let id = member["id"].as_str().expect("an id");
        let pulled = get(&node.address, &format!("/subscriptions/{id}/messages?max=1&wait=20"));
        assert_eq!(pulled.json()["messages"][0]["payload"], payload);
    }
}

#[test]
fn existing_settings_are_neither_reset_nor_silently_kept() {
    let (_folder, node) = start();
    let create = |body| with_header(&node, "PUT /topics/new", "if-none-match: *", body).status;
    assert_eq!((create(r#"{"compaction":true}"#), create("{}")), (200, 412));
    assert_eq!(get(&node.address, "/topics/new").json()["config"]["compaction"], true);

    let join = json!({"group": "g", "max_deliver": 5, "backoff": ["1s"]});
    assert_eq!(call(&node, "POST", "/subscribe", &join)["ignored"], json!(["backoff"]));
    call(&node, "PATCH", "/subscriptions/g", &json!({"backoff": ["1s"]}));
    assert_eq!(call(&node, "POST", "/subscribe", &join).get("ignored"), None);
}

#[test]
fn redrive_keeps_dead_letters_whose_topic_is_gone_and_moves_the_others() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start_with(&folder.path().join("data"), &["--auto-create-topics", "false"]);
    let create = |topic: &str| call(&node, "PUT", &format!("/topics/{topic}"), &json!({}));
    let payloads = |topic| field(&read_all(&node.address, topic), "payload");
    let redrive = || call(&node, "POST", "/topics/dlq/redrive", &json!({"max": 1}));
    create("dlq");
    create("kept");
    let letter = |topic: &str, payload: &str| {
        let headers = json!({"Sprawl-Dead-Topic": topic, "Sprawl-Dead-Partition": "0"});
        json!({"payload": payload, "headers": headers})
    };
    let batch = json!({"messages": [letter("gone", "appended")]}).to_string();
    let append = || request(&node.address, "POST", "/topics/dlq/partitions/0/append", &batch);
    eventually("the append", || (append().status == 200).then_some(()));
    for mut message in [letter("kept", "good"), letter("gone", "published")] {
        message["topic"] = json!("dlq");
        call(&node, "POST", "/publish", &message);
    }
    for redriven in [1, 0] {
        let expected =
            json!({"redriven": redriven, "left": 2, "skipped": 2, "missing_topics": ["gone"]});
        assert_eq!(redrive(), expected);
    }
    assert_eq!(payloads("kept"), ["good"]);
    let command = || run(ctl(&node.address).args(["dead-letters", "redrive", "dlq"]));
    assert!(String::from_utf8_lossy(&command().stdout).contains("missing topics: gone"));
    create("gone");
    assert!(command().status.success());
    assert_eq!(payloads("gone"), ["appended", "published"]);
    assert_eq!(redrive(), json!({"redriven": 0, "left": 0}));
}
