//! Invalid requests get a problem document that names the cause. They lose no stored data and leak
//! no memory.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::http::{Connection, Reply, get, read_all, request};
use crate::process::Node;

mod append;
mod auth;
mod backups;
mod groups;
mod mirrors;
mod rows;
mod slow;
mod streams;

use rows::{BODY_BYTES_MAX, PRIORITY_TOO_HIGH, Row};

/// The number of times that all cases are sent while memory is measured.
const ROUNDS: usize = 2;
/// The number of those rounds in `make test-all`.
const LONG_ROUNDS: usize = 10;
/// The allowed growth of a node's resident memory after bad input.
pub(crate) const GROWTH_BYTES_MAX: u64 = 32 << 20;
/// The number of valid messages stored beforehand.
const MESSAGES: usize = 100;

#[track_caller]
pub(crate) fn assert_problem(reply: &Reply, status: u16, detail: &str, what: &str) -> Value {
    let document = reply.json();
    assert_eq!(reply.status, status, "{what}: {document}");
    assert_eq!(reply.header("content-type"), Some("application/problem+json"), "{what}");
    assert_eq!(document["status"].as_u64(), Some(u64::from(status)), "{what}: {document}");
    assert_eq!(document["error"], document["detail"], "{what}: {document}");
    for field in ["type", "title", "detail"] {
        assert!(document[field].as_str().is_some_and(|text| !text.is_empty()), "{what}: {field}");
    }
    let actual = document["detail"].as_str().unwrap_or_default();
    assert!(actual.contains(detail), "{what}: {actual:?} does not contain {detail:?}");
    document
}

/// Starts a node with messages in topic `t` and a subscription `s`.
#[track_caller]
fn start_with_messages(folder: &tempfile::TempDir) -> (Node, Vec<Value>) {
    let limit = format!("{BODY_BYTES_MAX}");
    let node = Node::start_with(&folder.path().join("data"), &["--body-max-size", &limit]);
    let at = &node.address;
    for number in 0..MESSAGES {
        let body = json!({"topic": "t", "id": format!("m-{number}"), "payload": number});
        assert_eq!(request(at, "POST", "/publish", &body.to_string()).status, 200);
    }
    assert_eq!(request(at, "POST", "/subscribe", r#"{"id":"s","topics":["t"]}"#).status, 200);
    let messages = read_all(at, "t");
    assert_eq!(messages.len(), MESSAGES);
    (node, messages)
}

/// Returns the node's resident memory, in bytes.
#[track_caller]
pub(crate) fn resident_bytes(node: &Node) -> u64 {
    let metrics = get(&node.address, "/metrics?format=json").json();
    metrics["system"]["process_resident_bytes"].as_u64().expect("a number")
}

#[track_caller]
fn send(at: &str, row: &Row) {
    let Row { method, path, body, .. } = row;
    let shown = String::from_utf8_lossy(&body[..body.len().min(200)]);
    let what = format!("{method} {path} {shown}");
    let mut connection = Connection::open(at).expect("connect to the node");
    let reply = connection.send(method, path, body);
    let reply = reply.unwrap_or_else(|error| panic!("{what}: {error}"));
    let document = assert_problem(&reply, row.status, &row.detail, &what);
    let publish = ["/publish", "/publish/batch", "/topics/{topic}/messages", append::APPEND_PATH];
    if method == "POST" && publish.contains(&&*row.template) {
        assert_eq!(document["stored"], "no", "{what}: {document}");
    }
    if row.status == 405 {
        assert!(reply.header("allow").is_some(), "{what}: {}", reply.head);
    }
}

#[test]
fn every_endpoint_rejects_bad_input() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let (node, before) = start_with_messages(&folder);
    let at = &node.address;
    let document = get(at, "/openapi.json").json();
    let rows = rows::rows(&document);
    let operations =
        document["paths"].as_object().expect("paths").iter().flat_map(|(path, item)| {
            item.as_object()
                .expect("operations")
                .keys()
                .map(move |method| (method.to_uppercase(), path))
        });
    let tried: BTreeSet<(&str, &str)> =
        rows.iter().map(|row| (&*row.method, &*row.template)).collect();
    for (method, path) in operations {
        // The registry ignores unknown parameters, so nothing is invalid without a name or a body.
        let has_no_input = path.starts_with("/registry/") && !path.contains('{') && method != "PUT";
        let is_tried = tried.contains(&(&*method, path));
        assert!(is_tried || has_no_input, "no test cases for {method} {path}");
    }
    rows.iter().for_each(|row| send(at, row));
    let resident_before = resident_bytes(&node);
    // On a slow machine, the rounds outlast the two minutes for which a stored id is remembered.
    let repeatable = || rows.iter().filter(|row| row.detail != "already stored");
    let is_long_tier = std::env::var_os("NEXTEST_PROFILE").is_some_and(|name| name == "long");
    let rounds = if is_long_tier { LONG_ROUNDS } else { ROUNDS };
    for _ in 0..rounds {
        repeatable().for_each(|row| send(at, row));
    }
    let resident_after = resident_bytes(&node);
    println!("{} rows, resident {resident_before} before, {resident_after} after", rows.len());
    let grown = resident_after.saturating_sub(resident_before);
    assert!(grown < GROWTH_BYTES_MAX, "resident memory grew by {grown} bytes");
    assert_eq!(read_all(at, "t"), before, "the stored messages changed");
    let topics = get(at, "/topics").json();
    let names = topics["topics"].as_array().expect("a list").iter().map(|topic| &topic["name"]);
    // On a slow machine, the node has had time to publish advice of its own.
    assert_eq!(names.filter(|name| *name != "_events").collect::<Vec<_>>(), ["t"]);
    assert_eq!(get(at, "/subscriptions").json()["count"], 1);
}

#[test]
fn invalid_message_does_not_fail_its_batch() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let (node, before) = start_with_messages(&folder);
    let at = &node.address;
    let bad: Vec<_> = rows::messages().collect();
    let mut lines: Vec<&str> = bad.iter().map(|(line, ..)| *line).collect();
    lines.push(r#"{"topic":"t","payload":"good"}"#);
    let reply = request(at, "POST", "/publish/batch", &lines.join("\n"));
    assert_eq!(reply.status, 207, "{}", reply.json());
    let responses = reply.json();
    let responses = responses.as_array().expect("one result per message");
    assert_eq!(responses.len(), lines.len());
    for (number, ((line, status, detail), response)) in (1..).zip(bad.iter().zip(responses)) {
        assert_eq!(
            (&response["status"], &response["stored"]),
            (&json!(status), &json!("no")),
            "{line}"
        );
        let actual = response["detail"].as_str().unwrap_or_default();
        assert!(actual.contains(detail) && !actual.contains("line 1"), "{response}");
        assert_eq!(
            actual.starts_with(&format!("message {number}: ")),
            *status == 400,
            "{response}"
        );
    }
    assert_eq!(responses.last().expect("the valid message's result")["offset"], before.len());
}

#[test]
fn unknown_paths_and_invalid_publishes_get_problem_documents() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let (node, _) = start_with_messages(&folder);
    let at = &node.address;
    for path in ["/nowhere", "/topics/t/messages/x", "/topics//", "/%2e%2e/etc", "//publish"] {
        assert_problem(&get(at, path), 404, "no endpoint", path);
    }
    let given = r#"{"topic":"a b","payload":"x","id":"mine"}"#;
    assert_eq!(request(at, "POST", "/publish", given).json()["id"], "mine");
    let generated = request(at, "POST", "/publish", r#"{"topic":"a b","payload":"x"}"#).json();
    assert!(generated["id"].is_string(), "{generated}");
    let many = "x".repeat(5_000);
    for (header, status, detail) in [
        ("sprawl-ttl: x", 400, "sprawl-ttl: "),
        ("sprawl-delay: -1", 400, "sprawl-delay: "),
        ("sprawl-priority: 10", 422, PRIORITY_TOO_HIGH),
        ("sprawl-priority: 18446744073709551616", 400, "sprawl-priority: "),
        ("sprawl-expected-offset: -1", 400, "sprawl-expected-offset: "),
        ("sprawl-expected-offset: 18446744073709551615", 422, "sprawl-expected-offset: "),
        ("sprawl-producer: p", 422, "go together"),
        ("sprawl-sequence: 1", 422, "go together"),
        ("sprawl-producer: a b\r\nsprawl-sequence: 1", 422, "producer: a name"),
        ("sprawl-producer: \r\nsprawl-sequence: 1", 422, "producer: a name"),
        ("sprawl-producer: p\r\nsprawl-sequence: x", 400, "sprawl-sequence: "),
        ("sprawl-producer: p\r\nsprawl-sequence: -1", 400, "sprawl-sequence: "),
        ("sprawl-producer: p\r\nsprawl-sequence: 9223372036854775808", 422, "sequence: "),
        ("sprawl-colour: red", 400, "'sprawl-colour'"),
        ("sprawl-key: a\r\nsprawl-key: b", 400, "sprawl-key: the header appears more than once"),
        ("sprawl-id: ", 422, "id: "),
        ("sprawl-key: \u{e9}\u{ff}", 200, ""),
        (&format!("sprawl-key: {many}"), 422, "key: must not be longer than"),
        (&format!("content-type: {many}"), 422, "content_type: must not be longer than"),
    ] {
        let head = "POST /topics/t/messages HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1\r\n";
        let mut connection = Connection::open(at).expect("connect to the node");
        let reply = connection.send_raw(format!("{head}{header}\r\n\r\nx").as_bytes());
        let reply = reply.expect("get a response");
        if status == 200 {
            assert_eq!(reply.status, 200, "{header}: {}", reply.json());
        } else {
            let document = assert_problem(&reply, status, detail, header);
            assert_eq!(document["stored"], "no", "{header}");
        }
    }
    let head = b"POST /topics/t/messages HTTP/1.1\r\nhost: localhost\r\n\
        content-length: 0\r\nsprawl-key: ";
    let mut connection = Connection::open(at).expect("connect to the node");
    let reply =
        connection.send_raw(&[&head[..], b"\xff\r\n\r\n"].concat()).expect("get a response");
    assert_problem(&reply, 400, "sprawl-key: the header value is not UTF-8", "a header of Latin-1");
}

#[test]
fn head_request_does_not_lease_messages() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let (node, _) = start_with_messages(&folder);
    let mut stream = TcpStream::connect(&node.address).expect("connect to the node");
    let head = "HEAD /subscriptions/s/messages HTTP/1.1\r\nhost: localhost\r\n\
        connection: close\r\n\r\n";
    stream.write_all(head.as_bytes()).expect("write the input");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("get a response");
    let response = response.to_lowercase();
    assert!(
        response.starts_with("http/1.1 405 ") && response.contains("\r\nallow: get\r\n"),
        "{response}"
    );
}

#[test]
fn oversized_requests_are_rejected_and_the_connection_stays_usable() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let (node, _) = start_with_messages(&folder);
    let at = &node.address;
    let mut connection = Connection::open(at).expect("connect to the node");
    let large = format!(r#"{{"topic":"t","payload":"{}"}}"#, "x".repeat(BODY_BYTES_MAX));
    let reply = connection.send("POST", "/publish", large.as_bytes()).expect("get a response");
    assert_problem(&reply, 413, "limit of 1048576 bytes", "a large body");
    let fits = format!(r#"{{"topic":"t","payload":"{}"}}"#, "x".repeat(BODY_BYTES_MAX - 64));
    let reply = connection.send("POST", "/publish", fits.as_bytes()).expect("get a response");
    assert_eq!(reply.status, 200);
    let head = "POST /publish HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n";
    let chunks = format!("{head}{:x}\r\n{large}\r\n0\r\n\r\n", large.len());
    let reply = connection.send_raw(chunks.as_bytes()).expect("get a response");
    assert_problem(&reply, 413, "limit of 1048576 bytes", "large chunks");
    let headers = "x: y\r\n".repeat(200);
    for (head, statuses) in [
        (format!("GET /health HTTP/1.1\r\nhost: localhost\r\n{headers}\r\n"), &[431][..]),
        (format!("GET /{} HTTP/1.1\r\nhost: localhost\r\n\r\n", "x".repeat(70_000)), &[414, 431]),
        ("GET /health HTTP/1.1\r\nhost: localhost\r\nx: a\0b\r\n\r\n".to_owned(), &[400]),
        (
            "POST /publish HTTP/1.1\r\nhost: localhost\r\n\
            content-length: -1\r\n\r\n"
                .to_owned(),
            &[400],
        ),
    ] {
        let mut connection = Connection::open(at).expect("connect to the node");
        let reply = connection.send_raw(head.as_bytes()).expect("get a response");
        assert!(statuses.contains(&reply.status), "{statuses:?}: {}", reply.head);
    }
}
