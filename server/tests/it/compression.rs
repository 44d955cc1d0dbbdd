//! HTTP compression: responses are compressed on request, and compressed requests are rejected.

use std::io::Read as _;

use serde_json::{Value, json};

use crate::http::{Connection, Reply, request};
use crate::process::{Node, command, run};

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
fn compressed_request_is_rejected() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let mut connection = Connection::open(&node.address).expect("connect to the node");
    for (encoding, status) in [("gzip", 415), ("identity", 200)] {
        let request = format!(
            "POST /topics/t/messages HTTP/1.1\r\nhost: localhost\r\n\
             content-encoding: {encoding}\r\n\
             content-length: 2\r\n\r\nhi"
        );
        let reply = connection.send_raw(request.as_bytes()).expect("get a response");
        assert_eq!(reply.status, status, "{encoding}: {}", reply.json());
    }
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
