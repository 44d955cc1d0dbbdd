//! HTTP compression of requests and responses.

use std::io::{Read as _, Write as _};

use serde_json::{Value, json};

use crate::http::{Connection, Reply, request};
use crate::process::{Node, command, run};

const CODINGS: [&str; 2] = ["gzip", "zstd"];

fn compress(coding: &str, plain: &[u8]) -> Vec<u8> {
    if coding == "gzip" {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(plain).expect("gzip");
        return encoder.finish().expect("gzip");
    }
    let mut compressed = vec![0; zstd_safe::compress_bound(plain.len())];
    let length = zstd_safe::compress(&mut compressed[..], plain, 1).expect("zstd");
    compressed.truncate(length);
    compressed
}

#[track_caller]
fn post(connection: &mut Connection, path: &str, coding: &str, body: &[u8]) -> Reply {
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-encoding: {coding}\r\n\
         content-length: {}\r\n\r\n",
        body.len()
    );
    connection.send_raw(&[head.as_bytes(), body].concat()).expect("get a response")
}

#[track_caller]
fn get_with_encoding(address: &str, path: &str, accepts: &str) -> Reply {
    let head = format!(
        "GET {path} HTTP/1.1\r\nhost: localhost\r\n\
        accept-encoding: {accepts}\r\n\r\n"
    );
    let mut connection = Connection::open(address).expect("connect to the node");
    connection.send_raw(head.as_bytes()).expect("get a response")
}

/// Publishes and returns a payload that is partly repetitive, and larger than one compression step.
fn publish_mixed(at: &str) -> String {
    let mixed: String = (0..40_000_u64).map(|n| format!("{:x} ", n * n * 0x9e37_79b9)).collect();
    let body = json!({"topic": "t", "payload": mixed}).to_string();
    assert_eq!(request(at, "POST", "/publish", &body).status, 200);
    mixed
}

#[test]
fn compressed_response_matches_the_plain_response() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let at = &node.address;
    let mixed = publish_mixed(at);
    let path = "/topics/t/messages";
    let plain = get_with_encoding(at, path, "identity");
    assert_eq!(
        (plain.header("content-encoding"), plain.header("vary")),
        (None, Some("accept-encoding"))
    );
    assert!(plain.body.len() > mixed.len());
    for accepts in ["gzip", "zstd", "gzip, deflate, br, zstd", "br;q=1.0, gzip;q=0.5"] {
        let compressed = get_with_encoding(at, path, accepts);
        assert!(
            compressed.body.len() < plain.body.len() * 3 / 4,
            "{accepts}: {}",
            compressed.body.len()
        );
        let mut decompressed = Vec::new();
        match compressed.header("content-encoding") {
            Some("gzip") => {
                let mut decoder = flate2::read::GzDecoder::new(&compressed.body[..]);
                decoder.read_to_end(&mut decompressed).expect("gzip");
            }
            Some("zstd") => {
                decompressed.resize(plain.body.len() + 1, 0);
                let length =
                    zstd_safe::decompress(&mut decompressed[..], &compressed.body).expect("zstd");
                decompressed.truncate(length);
            }
            other => panic!("{accepts}: {other:?}"),
        }
        assert!(decompressed == plain.body, "{accepts}: the decompressed body differs");
    }
    // Short responses are not compressed.
    let short = get_with_encoding(at, "/topics/t", "gzip, zstd");
    assert_eq!((short.status, short.header("content-encoding")), (200, None));
    assert_eq!(short.header("vary"), None);
}

#[test]
fn compressed_request_is_stored_like_a_plain_one() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let mut connection = Connection::open(&node.address).expect("connect to the node");
    let payload = "größe ".repeat(20_000);
    let single = json!({"topic": "t", "payload": payload}).to_string();
    let batch = format!("[{single}]");
    for coding in CODINGS {
        let bodies =
            [("/publish", &single), ("/publish/batch", &batch), ("/topics/t/messages", &payload)];
        for (path, body) in bodies {
            // `cat` and `pigz` write several frames or members.
            let (head, tail) = body.as_bytes().split_at(body.len() / 2);
            let compressed = [compress(coding, head), compress(coding, tail)].concat();
            let reply = post(&mut connection, path, coding, &compressed);
            assert_eq!(reply.status, 200, "{coding} to {path}: {}", reply.json());
        }
    }
    for offset in 0..6 {
        let path = format!("/topics/t/messages?offset={offset}&max=1");
        let read = request(&node.address, "GET", &path, "").json();
        assert!(read["messages"][0]["payload"] == payload, "the payload at {offset} differs");
    }
}

#[test]
fn bad_compressed_request_is_refused_and_stores_nothing() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let mut connection = Connection::open(&node.address).expect("connect to the node");
    let path = "/topics/t/messages";
    for coding in CODINGS {
        let valid = compress(coding, &[b'x'; 5_000]);
        let cases = [
            (Vec::new(), 400, "does not decompress"),
            (b"plain text".to_vec(), 400, "does not decompress"),
            (valid[..valid.len() - 1].to_vec(), 400, "does not decompress"),
            ([&valid[..], b"trailing bytes"].concat(), 400, "does not decompress"),
            (compress(coding, &[0; 1 << 20]).repeat(100), 413, "after decompression"),
        ];
        for (body, status, reason) in cases {
            let reply = post(&mut connection, path, coding, &body);
            let problem = reply.json();
            assert_eq!((reply.status, &problem["stored"]), (status, &json!("no")), "{problem}");
            assert!(problem["detail"].as_str().is_some_and(|it| it.contains(reason)), "{problem}");
        }
        for path in ["/publish", "/publish/batch"] {
            let unlabelled = post(&mut connection, path, "identity", &valid).json().to_string();
            assert!(unlabelled.contains(&format!("Content-Encoding: {coding}")), "{unlabelled}");
        }
    }
    let unknown = post(&mut connection, path, "br", b"hi");
    assert_eq!((unknown.status, unknown.header("accept-encoding")), (415, Some("zstd, gzip")));
    assert_eq!(post(&mut connection, path, "identity", b"hi").json()["offset"], 0);
}

#[test]
fn compressed_login_is_answered_like_a_plain_one() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let mut connection = Connection::open(&node.address).expect("connect to the node");
    let login = br#"{"username":"ada","password":"secret"}"#;
    let plain = post(&mut connection, "/auth/login", "identity", login);
    let compressed = post(&mut connection, "/auth/login", "zstd", &compress("zstd", login));
    assert_eq!(compressed.json(), plain.json());
    let long = post(&mut connection, "/auth/login", "zstd", &compress("zstd", &[b' '; 9_000]));
    assert_eq!(long.status, 413);
}

/// Needs curl.
mod interop {
    use super::*;

    #[test]
    fn curl_decompresses_a_response() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let node = Node::start(&folder.path().join("data"));
        let mixed = publish_mixed(&node.address);
        let url = format!("http://{}/topics/t/messages", node.address);
        let output = run(command("curl").args([
            "-sSf",
            "--compressed",
            "-H",
            "accept-encoding: gzip",
            &url,
        ]));
        let read: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        assert_eq!(read["messages"][0]["payload"], mixed);
    }
}
