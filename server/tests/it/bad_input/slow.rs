//! Slow clients: some send one byte per second, some stop halfway, and some never read.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::thread::{park_timeout, scope};
use std::time::{Duration, Instant};

use super::{GROWTH_BYTES_MAX, assert_problem, resident_bytes, start_with_messages};
use crate::http::{Connection, read_all, request};

/// The pause after each byte.
const PAUSE: Duration = Duration::from_secs(1);
/// The number of clients of each kind.
const CLIENTS: usize = 8;
/// Longer than the node's timeouts for headers and bodies.
const TIMEOUT: Duration = Duration::from_secs(60);

const PUBLISH: &str = r#"{"topic":"t","payload":"this is said much too slowly to be heard"}"#;
const SOCKET: &str = "GET /subscriptions/s/ws HTTP/1.1\r\nhost: localhost\r\n\
    connection: upgrade\r\n";
const EVENTS: &str = "GET /subscriptions/s/stream HTTP/1.1\r\nhost: localhost\r\n\r\n";

fn head(path: &str, length: usize) -> String {
    format!("POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n\r\n")
}

#[track_caller]
fn dial(at: &str) -> TcpStream {
    let stream = TcpStream::connect(at).expect("connect to the node");
    stream.set_read_timeout(Some(TIMEOUT)).expect("set the timeout");
    stream
}

/// Sends headers at one byte per second until the node closes the connection.
fn send_head_slowly(at: &str, head: &str) {
    let mut stream = dial(at);
    let began = Instant::now();
    for byte in head.bytes() {
        if stream.write_all(&[byte]).is_err() {
            break;
        }
        assert!(began.elapsed() < TIMEOUT, "the node is still reading {head:?}");
        park_timeout(PAUSE);
    }
    // An error, like the end of the stream, means that the node closed the connection.
    let _ = stream.read_to_end(&mut Vec::new());
}

/// Sends a body at one byte per second, and expects a 408 before it is complete.
fn send_body_slowly(at: &str, path: &str) {
    let mut connection = Connection::open(at).expect("connect to the node");
    let mut writer = connection.writer().expect("a second handle");
    let began = Instant::now();
    let reply = scope(|scope| {
        scope.spawn(move || {
            let mut written = writer.write_all(head(path, PUBLISH.len()).as_bytes());
            for byte in PUBLISH.bytes() {
                if began.elapsed() > TIMEOUT || written.is_err() {
                    return;
                }
                park_timeout(PAUSE);
                written = writer.write_all(&[byte]);
            }
        });
        let reply = connection.send_raw(b"");
        connection.shutdown();
        reply.expect("get a response")
    });
    let document = assert_problem(&reply, 408, "did not arrive within 30 s", path);
    assert_eq!(document.get("stored"), (path == "/publish").then(|| "no".into()).as_ref());
}

#[test]
fn slow_clients_time_out_without_blocking_others() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let (node, before) = start_with_messages(&folder);
    let at = &*node.address;
    let resident_before = resident_bytes(&node);
    scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(|| {
                send_head_slowly(at, "GET /health HTTP/1.1\r\nhost: a very long name for a host")
            });
            scope.spawn(|| send_head_slowly(at, SOCKET));
            scope.spawn(|| send_body_slowly(at, "/publish"));
            scope.spawn(|| send_body_slowly(at, "/subscribe"));
            scope.spawn(|| send_body_slowly(at, "/subscriptions/s/ack"));
        }
        assert_eq!(request(at, "POST", "/publish", r#"{"topic":"u","payload":"x"}"#).status, 200);
    });
    let resident_after = resident_bytes(&node);
    println!("{} slow clients, resident {resident_before}, {resident_after}", 5 * CLIENTS);
    assert!(resident_after.saturating_sub(resident_before) < GROWTH_BYTES_MAX);
    assert_eq!(read_all(at, "t"), before, "the stored messages changed");
}

#[test]
fn truncated_requests_are_rejected_or_closed() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let (node, before) = start_with_messages(&folder);
    let at = &*node.address;
    let resident_before = resident_bytes(&node);
    let publish = format!("{}{PUBLISH}", head("/publish", PUBLISH.len()));
    for end in [1, 20, 40, publish.len() - 1] {
        let mut stream = dial(at);
        stream.write_all(&publish.as_bytes()[..end]).expect("write to the socket");
        stream.shutdown(Shutdown::Write).expect("half-close the socket");
        let mut response = Vec::new();
        // An error, like the end of the stream, means that the node closed the connection.
        let _ = stream.read_to_end(&mut response);
        let response = String::from_utf8_lossy(&response);
        assert!(response.is_empty() || response.starts_with("HTTP/1.1 400"), "{response}");
    }
    for head in [SOCKET, EVENTS] {
        let mut stream = dial(at);
        stream.write_all(head.as_bytes()).expect("write to the socket");
        stream.shutdown(Shutdown::Write).expect("half-close the socket");
        let _ = stream.read_to_end(&mut Vec::new());
    }
    assert_eq!(read_all(at, "t"), before, "the stored messages changed");
    // An unread stream buffers only what its socket accepts.
    let unread: Vec<TcpStream> = (0..CLIENTS)
        .map(|_| {
            let mut stream = dial(at);
            stream.write_all(EVENTS.as_bytes()).expect("write to the socket");
            stream
        })
        .collect();
    let large = format!(r#"{{"topic":"t","payload":"{}"}}"#, "x".repeat(100_000));
    for _ in 0..100 {
        assert_eq!(request(at, "POST", "/publish", &large).status, 200);
    }
    let resident_after = resident_bytes(&node);
    println!(
        "truncated requests and unread streams, resident {resident_before} before, \
         {resident_after} after"
    );
    assert!(resident_after.saturating_sub(resident_before) < 2 * GROWTH_BYTES_MAX);
    drop(unread);
    assert_eq!(read_all(at, "t").len(), before.len() + 100);
}
