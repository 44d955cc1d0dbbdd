//! Cleartext HTTP/2 with prior knowledge. Uses curl as the client, and hyper or raw sockets where
//! the client has to misbehave.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Output};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};

use crate::http::{Connection, get, request};
use crate::process::{Node, command, run};

/// The HTTP/2 client connection preface.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Opens an HTTP/2 connection, which a background task drives.
pub(crate) async fn connect(address: &str) -> SendRequest<Empty<Bytes>> {
    let stream = tokio::net::TcpStream::connect(address).await.expect("connect to the node");
    let (requests, connection) =
        handshake(TokioExecutor::new(), TokioIo::new(stream)).await.expect("HTTP/2");
    tokio::spawn(connection);
    requests
}

fn get_request(address: &str, path: &str) -> hyper::Request<Empty<Bytes>> {
    let uri = format!("http://{address}{path}");
    hyper::Request::get(uri).body(Empty::new()).expect("a request")
}

/// Awaits a future, and panics after a minute.
async fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
    let limit = Duration::from_secs(60);
    tokio::time::timeout(limit, future)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

#[tokio::test]
async fn many_requests_share_a_connection() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let requests = connect(&node.address).await;
    let responses = (0..1_000).map(|number| {
        let mut requests = requests.clone();
        let request = get_request(&node.address, &format!("/topics/{number}"));
        async move {
            let response = requests.send_request(request).await.expect("get a response");
            let status = response.status().as_u16();
            (status, response.collect().await.expect("a body").to_bytes().len() > 100)
        }
    });
    let responses = with_timeout("the responses", futures_util::future::join_all(responses)).await;
    assert_eq!(responses, [(404, true); 1_000]);
}

#[tokio::test]
async fn stalled_stream_is_reset_and_its_connection_survives() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start_with(&folder.path().join("data"), &["--log-level", "debug"]);
    let body = json!({"topic": "t", "payload": "x".repeat(4 << 20)}).to_string();
    assert_eq!(request(&node.address, "POST", "/publish", &body).status, 200);
    let mut requests = connect(&node.address).await;
    let result = requests.send_request(get_request(&node.address, "/topics/t/messages")).await;
    let mut response = result.expect("get a response");
    let mut pause = tokio::time::interval(Duration::from_millis(50));
    // The body is never polled, so the flow-control window never reopens.
    let reset = async {
        loop {
            let health = requests.send_request(get_request(&node.address, "/health")).await;
            assert_eq!(health.expect("get a response").status(), 200);
            if node.log().contains("resetting HTTP/2 stream because the client stopped reading") {
                return;
            }
            pause.tick().await;
        }
    };
    with_timeout("the reset", reset).await;
    let mut taken = 0;
    let ended = loop {
        match response.frame().await.expect("the stream ends with an error") {
            Ok(frame) => taken += frame.data_ref().map_or(0, Bytes::len),
            Err(error) => break error,
        }
    };
    assert!(taken < 4 << 20, "{taken}: {ended}");
    let health = requests.send_request(get_request(&node.address, "/health")).await;
    assert_eq!(health.expect("get a response").status(), 200);
}

#[tokio::test]
async fn http2_long_poll_does_not_delay_shutdown() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    request(&node.address, "POST", "/publish", r#"{"topic":"t","payload":"x"}"#);
    let mut requests = connect(&node.address).await;
    let polled =
        requests.send_request(get_request(&node.address, "/topics/t/messages?offset=1&wait=30s"));
    // Requests on one connection arrive in order, so this response shows that the poll has arrived.
    let health = requests.send_request(get_request(&node.address, "/health")).await;
    assert_eq!(health.expect("get a response").status(), 200);
    let stopped = tokio::task::spawn_blocking(move || node.stop_drained());
    let response = with_timeout("the poll", polled).await.expect("get a response");
    let response = response.collect().await.expect("a body").to_bytes();
    let response: Value = serde_json::from_slice(&response).expect("JSON");
    assert_eq!(response["messages"], json!([]));
    drop(requests);
    stopped.await.expect("the node stops cleanly");
}

#[test]
fn incomplete_or_invalid_preface_closes_the_connection() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let starts = [&b""[..], b"P", b"PRI * HTTP/2.0\r\n", b"GET / HTTP/1.1\r\nhost: "];
    // Open all connections first, because the node waits the full header timeout for each.
    let waiting = starts.map(|start| {
        let mut stream = TcpStream::connect(&node.address).expect("connect to the node");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("set the timeout");
        stream.write_all(start).expect("write to the socket");
        stream
    });
    for mut stream in waiting {
        stream.read_to_end(&mut Vec::new()).expect("the node ends it");
    }
    // Invalid frames after a valid preface also close the connection.
    let mut stream = TcpStream::connect(&node.address).expect("connect to the node");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("set the timeout");
    stream.write_all(PREFACE).expect("write to the socket");
    stream.write_all(&[0xff; 64]).expect("write to the socket");
    let mut rest = Vec::new();
    let ended = stream.read_to_end(&mut rest);
    assert!(ended.is_ok() || !rest.is_empty(), "{ended:?}");
    let mut connection = Connection::open(&node.address).expect("connect to the node");
    assert_eq!(connection.send("GET", "/health", b"").expect("get a response").status, 200);
}

/// Needs curl.
mod interop {
    use super::*;

    fn curl(arguments: &[&str]) -> Command {
        let mut curl = command("curl");
        curl.args(["-sS", "--http2-prior-knowledge", "--max-time", "60"]).args(arguments);
        curl
    }

    #[track_caller]
    fn stdout_of(output: &Output) -> String {
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout.clone()).expect("valid text")
    }

    #[test]
    fn http2_is_served_on_the_same_port() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let node = Node::start(&folder.path().join("data"));
        let url = |path: &str| format!("http://{}{path}", node.address);
        let version = ["-o", "/dev/null", "-w", "%{http_version} %{http_code}\n"];
        let body = json!({"topic": "t", "payload": "x".repeat(1 << 20)}).to_string();
        let file = folder.path().join("body");
        std::fs::write(&file, &body).expect("write the file");
        let data = format!("@{}", file.display());
        let publish = run(curl(&version).args(["--data-binary", &data, &url("/publish")]));
        assert_eq!(stdout_of(&publish), "2 200\n");
        // The response exceeds the stream window, so it is sent in several parts.
        let read = run(&mut curl(&[&url("/topics/t/messages")]));
        let read: Value = serde_json::from_str(&stdout_of(&read)).expect("JSON");
        assert_eq!(read["messages"][0]["payload"].as_str().map(str::len), Some(1 << 20));
        let absent = run(curl(&version).arg(url("/nowhere")));
        assert_eq!(stdout_of(&absent), "2 404\n");
        // HTTP/1 still works on the same port.
        assert_eq!(get(&node.address, "/health").status, 200);
    }
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn write_frame(socket: &mut TcpStream, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    let length = (payload.len() as u32).to_be_bytes();
    let frame = [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat();
    socket.write_all(&frame).expect("write a frame");
}

/// Reads frames up to one that `is_last` accepts by its type and flags, and returns their types.
fn read_frames(socket: &mut TcpStream, is_last: impl Fn(u8, u8) -> bool) -> Vec<u8> {
    let mut kinds = Vec::new();
    loop {
        let mut header = [0; 9];
        socket.read_exact(&mut header).expect("read a frame's header");
        let length = u32::from_be_bytes([0, header[0], header[1], header[2]]);
        socket.read_exact(&mut vec![0; length as usize]).expect("read a frame's payload");
        kinds.push(header[3]);
        if is_last(header[3], header[4]) {
            return kinds;
        }
    }
}

#[test]
fn stream_that_is_answered_before_its_body_arrives_is_not_reset() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let mut socket = TcpStream::connect(&node.address).expect("connect to the node");
    socket.set_read_timeout(Some(Duration::from_secs(60))).expect("set a timeout");
    socket.write_all(PREFACE).expect("write the preface");
    write_frame(&mut socket, SETTINGS, 0, 0, &[]);
    // HPACK for POST http://localhost/nowhere, with a content length of 4.
    let head = b"\x83\x86\x04\x08/nowhere\x01\x09localhost\x0f\x0d\x014";
    write_frame(&mut socket, HEADERS, END_HEADERS, 1, head);
    read_frames(&mut socket, |kind, flags| kind == DATA && flags & END_STREAM != 0);

    // The answer to a ping follows everything that the node has sent before.
    write_frame(&mut socket, PING, 0, 0, &[0; 8]);
    let mut later = read_frames(&mut socket, |kind, _| kind == PING);
    write_frame(&mut socket, DATA, END_STREAM, 1, b"late");
    write_frame(&mut socket, PING, 0, 0, &[0; 8]);
    later.extend(read_frames(&mut socket, |kind, _| kind == PING));
    assert!(!later.contains(&RST_STREAM), "{later:?}");
}
