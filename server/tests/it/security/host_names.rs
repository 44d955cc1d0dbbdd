//! The host names under which a node on loopback answers.

use std::io::{BufRead as _, BufReader, Write as _};

use bytes::Bytes;
use http_body_util::Empty;
use hyper::client::conn::http2::handshake;
use hyper_util::rt::{TokioExecutor, TokioIo};

use super::{ADMIN_TOKEN, SecureNode};
use crate::process::Node;

const UPGRADE: &str = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
                       sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
const GRPC_PERMISSION_DENIED: &str = "7";

/// Returns the status of a request without a body. Each line of `headers` ends in CRLF.
fn status(at: &str, target: &str, host: &str, headers: &str) -> u16 {
    let head = format!("{target} HTTP/1.1\r\nhost: {host}\r\n{headers}\r\n");
    let mut stream = std::net::TcpStream::connect(at).expect("the node listens");
    stream.write_all(head.as_bytes()).expect("the node reads");
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).expect("a response");
    line.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status")
}

/// Returns whether a gRPC call for `host` is denied.
fn denies_grpc(at: &str, host: &str) -> bool {
    let request = hyper::Request::post(format!("http://{host}/grpc.health.v1.Health/Check"))
        .header("content-type", "application/grpc")
        .body(Empty::<Bytes>::new());
    let response = tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let socket = tokio::net::TcpStream::connect(at).await.expect("the node listens");
        let (mut sender, connection) =
            handshake(TokioExecutor::new(), TokioIo::new(socket)).await.expect("HTTP/2");
        tokio::spawn(connection);
        sender.send_request(request.expect("a request")).await.expect("a response")
    });
    response.headers().get("grpc-status").is_some_and(|code| code == GRPC_PERMISSION_DENIED)
}

#[test]
fn open_node_refuses_unknown_names_on_every_port() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let flags = ["--health-port=0", "--mqtt-port=0", "--grpc-port=0"];
    let node = Node::start_with(&folder.path().join("data"), &flags);
    let port = |name: &str| node.listener(name).expect("the listener is on").to_string();
    let mqtt_upgrade = format!("{UPGRADE}sec-websocket-protocol: mqtt\r\n");
    for (at, target, headers, accepted) in [
        (node.address.clone(), "GET /topics", "", 200),
        (node.address.clone(), "POST /publish", "content-length: 0\r\n", 400),
        (node.address.clone(), "GET /subscriptions/none/ws", UPGRADE, 404),
        (port("health"), "GET /health/live", "", 200),
        (port("MQTT"), "GET /mqtt", mqtt_upgrade.as_str(), 101),
    ] {
        assert_eq!(status(&at, target, "other.example", headers), 403, "{target}");
        assert_eq!(status(&at, target, "localhost:80", headers), accepted, "{target}");
    }
    assert!(denies_grpc(&port("gRPC"), "other.example"));
    assert!(!denies_grpc(&port("gRPC"), "localhost"));
}

#[test]
fn listed_names_are_accepted_and_authentication_needs_no_list() {
    let token = format!("authorization: Bearer {ADMIN_TOKEN}\r\n");
    let statuses = |node: &Node| {
        ["proxy.example", "other.example"]
            .map(|host| status(&node.address, "GET /topics", host, &token))
    };
    let folder = tempfile::tempdir().expect("create temp dir");
    let listed = Node::start_with(&folder.path().join("data"), &["--allowed-hosts=proxy.example"]);
    assert_eq!(statuses(&listed), [200, 403]);
    assert_eq!(statuses(&SecureNode::start().node), [200, 200]);
}
