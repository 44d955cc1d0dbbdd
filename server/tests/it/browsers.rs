//! Requests as browsers send them: CORS for allowed origins, 403 for other pages, and resuming an
//! event stream through the query string.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use crate::http::{get, request};
use crate::process::{Node, eventually};

const APP: &str = "origin: http://app.example\r\n";
const OTHER: &str = "origin: http://other.example\r\n";
const ALLOWS_APP: &str = "access-control-allow-origin: http://app.example";
const UPGRADE: &str = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
                       sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

/// Sends a request without a body, and returns the lines of the response as they arrive.
fn open(node: &Node, target: &str, headers: &str) -> impl Iterator<Item = String> + use<> {
    let mut stream = TcpStream::connect(&node.address).expect("the node listens");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
    write!(stream, "{target} HTTP/1.1\r\nhost: localhost\r\n{headers}\r\n")
        .expect("the node reads");
    BufReader::new(stream).lines().map(|line| line.expect("a line of the response"))
}

#[track_caller]
fn expect_head(node: &Node, target: &str, headers: &str, expected: &[&str]) -> String {
    let lines = open(node, target, headers).take_while(|line| !line.is_empty());
    let head = lines.collect::<Vec<_>>().join("\n");
    assert!(expected.iter().all(|part| head.contains(part)), "{target}: {expected:?}: {head}");
    head
}

fn start(folder: &tempfile::TempDir) -> Node {
    let flags = ["--cors-origins", "http://app.example"];
    let node = Node::start_with(&folder.path().join("data"), &flags);
    let subscribe = r#"{"id":"s","topics":["t"],"ack_wait":"1h"}"#;
    assert_eq!(request(&node.address, "POST", "/subscribe", subscribe).status, 200);
    let publish = r#"{"topic":"t","payload":"x"}"#;
    assert_eq!(request(&node.address, "POST", "/publish", publish).status, 200);
    node
}

#[test]
fn only_allowed_origins_use_the_api_from_a_page() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = start(&folder);
    let preflight = "access-control-request-method: POST\r\n\
                access-control-request-headers: sprawl-header-region\r\n";
    let socket = "GET /subscriptions/s/ws";
    for (target, headers) in [
        ("OPTIONS /publish", format!("{OTHER}{preflight}")),
        ("GET /subscriptions/s/messages", "referer: http://other.example/page\r\n".to_owned()),
        ("GET /subscriptions/s/stream", OTHER.to_owned()),
        (socket, format!("{OTHER}{UPGRADE}")),
    ] {
        let head = expect_head(&node, target, &headers, &[" 403 ", "vary: origin"]);
        assert!(!head.contains("access-control-"), "{head}");
    }
    let pulled = get(&node.address, "/subscriptions/s/messages?wait=30s").json();
    assert_eq!(pulled["messages"][0]["attempt"], 1, "no page leased it: {pulled}");

    let allows = [" 204 ", ALLOWS_APP, "POST", "allow-headers: sprawl-header-region"];
    expect_head(&node, "OPTIONS /topics/t/messages", &format!("{APP}{preflight}"), &allows);
    expect_head(&node, "GET /topics/none", APP, &[" 404 ", ALLOWS_APP, "retry-after"]);
    expect_head(&node, "GET /subscriptions/s/stream", APP, &[" 200 ", ALLOWS_APP]);
    expect_head(&node, socket, &format!("{APP}{UPGRADE}"), &[" 101 "]);
}

#[test]
fn last_event_id_in_the_query_acknowledges() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = start(&folder);
    let mut lines = open(&node, "GET /subscriptions/s/stream?lastEventId=", "");
    let id = lines.find_map(|line| line.strip_prefix("id: ").map(str::to_owned));
    let in_flight = || get(&node.address, "/subscriptions/s").json()["in_flight"].as_u64();
    eventually("a leased message", || (in_flight() == Some(1)).then_some(()));
    let resume = format!("GET /subscriptions/s/stream?lastEventId={}", id.expect("an event"));
    expect_head(&node, &resume, "", &[" 200 "]);
    eventually("an acknowledged message", || (in_flight() == Some(0)).then_some(()));
}
