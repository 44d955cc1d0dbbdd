//! WebSocket tests with an independent client: Python's `websockets`, and raw sockets for invalid
//! traffic. The scenarios are in `websocket.py`.

use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::{self, Message};

use crate::http::{Connection, get};
use crate::process::{Node, command, eventually, run, spawn, wait_for_exit};

const SCENARIOS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/websocket.py");
/// The headers of a valid client handshake.
const HANDSHAKE: [&str; 4] = [
    "connection: upgrade",
    "upgrade: websocket",
    "sec-websocket-version: 13",
    "sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==",
];

/// Publishes to `topic` over a new WebSocket at `path`, and returns the response frame.
pub(crate) fn publish(address: &str, path: &str, topic: &str) -> Value {
    let stream = TcpStream::connect(address).expect("the node listens");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("set the timeout");
    let (mut socket, _) =
        tungstenite::client(format!("ws://{address}{path}"), stream).expect("the socket opens");
    let frame = json!({"type": "publish", "topic": topic, "payload": "x"});
    socket.send(Message::text(frame.to_string())).expect("the frame is sent");
    loop {
        if let Message::Text(text) = socket.read().expect("a frame") {
            return serde_json::from_str(&text).expect("JSON");
        }
    }
}

#[test]
fn invalid_handshake_gets_a_problem_document() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let mut connection = Connection::open(&node.address).expect("connect to the node");
    let subscribe = br#"{"id":"s","topics":["t"]}"#;
    assert_eq!(
        connection.send("POST", "/subscribe", subscribe).expect("get a response").status,
        200
    );
    let mut handshake = |path: &str, headers: &[&str]| {
        let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
        let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n{headers}\r\n");
        let reply = connection.send_raw(request.as_bytes()).expect("get a response");
        assert_eq!(reply.header("content-type"), Some("application/problem+json"), "{request}");
        let version = reply.header("sec-websocket-version").map(str::to_owned);
        (reply.status, version)
    };
    let path = "/subscriptions/s/ws";
    let required = (426, Some("13".to_owned()));
    assert_eq!(handshake(path, &[]), required);
    assert_eq!(handshake(path, &HANDSHAKE[1..]), required);
    let old = ["connection: upgrade", "upgrade: websocket", "sec-websocket-version: 8"];
    assert_eq!(handshake(path, &old), required);
    assert_eq!(handshake(path, &HANDSHAKE[..3]), (400, None));
    assert_eq!(handshake("/subscriptions/none/ws", &HANDSHAKE), (404, None));
    assert_eq!(handshake("/subscriptions/s/ws?x=1", &HANDSHAKE), (400, None));
}

/// Needs Python with the package `websockets`.
mod interop {
    use super::*;

    /// Runs a scenario against a new node.
    #[track_caller]
    fn run_scenario(scenario: &str) {
        let folder = tempfile::tempdir().expect("create temp dir");
        let node = Node::start(&folder.path().join("data"));
        let output = run(command("python3").args([SCENARIOS, scenario, &node.address]));
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{scenario}: {text}\n{}", node.log());
        assert_eq!(get(&node.address, "/health").status, 200);
    }

    #[test]
    fn delivery_follows_credit_and_publishes_are_acknowledged() {
        run_scenario("round_trip");
    }

    #[test]
    fn publishes_are_pipelined() {
        run_scenario("pipelined");
    }

    #[test]
    fn group_member_pipelines_a_key_and_is_closed_when_it_leaves() {
        run_scenario("member");
    }

    #[test]
    fn malformed_frames_get_problems() {
        run_scenario("malformed");
    }

    #[test]
    fn invalid_frames_close_only_their_socket() {
        run_scenario("broken_frames");
    }

    #[test]
    fn slow_reader_blocks_only_itself() {
        run_scenario("slow_reader");
    }

    #[test]
    fn half_closed_connection_is_closed() {
        run_scenario("half_closed");
    }

    #[test]
    fn shutdown_sends_a_close_frame() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let node = Node::start(&folder.path().join("data"));
        let output_path = folder.path().join("heard");
        let file = std::fs::File::create(&output_path).expect("a file");
        let mut client = command("python3");
        let client = client.args([SCENARIOS, "stopped", &node.address]).stdout(file);
        let mut client = spawn(client);
        eventually("an open socket", || {
            let text = std::fs::read_to_string(&output_path).expect("a file");
            text.contains("open").then_some(())
        });
        node.stop_drained();
        assert!(wait_for_exit(&mut client).success());
    }
}
