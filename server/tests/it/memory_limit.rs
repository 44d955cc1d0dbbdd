//! The memory limit of a real process: what it rejects and reports, and that it recovers.

use std::io::Write as _;
use std::net::TcpStream;

use crate::http::{get, read_all, request};
use crate::process::{Node, eventually};

/// Sends all but the last byte of a large body, which the node then holds.
fn unfinished_upload(node: &Node) -> TcpStream {
    let body = vec![b' '; 47 << 20];
    let mut stream = TcpStream::connect(&node.address).expect("a connection");
    let head = format!(
        "POST /publish HTTP/1.1\r\nHost: {}\r\nContent-Length: {}\r\n\r\n",
        node.address,
        body.len() + 1
    );
    stream.write_all(head.as_bytes()).expect("the node reads the head");
    stream.write_all(&body).expect("the node reads the body");
    stream
}

#[test]
fn node_near_its_limit_rejects_new_topics_serves_reads_and_recovers() {
    let folder = tempfile::tempdir().expect("a directory");
    let flags = ["--memory-limit", "128MiB", "--body-max-size", "64MiB"];
    let node = Node::start_with(&folder.path().join("data"), &flags);
    let memory = || get(&node.address, "/metrics?format=json").json()["memory"].clone();
    let create = || request(&node.address, "PUT", "/topics/new", "{}");
    let stored = request(&node.address, "POST", "/publish", r#"{"topic": "old", "payload": "x"}"#);
    assert_eq!(stored.status, 200, "{stored:?} {}", memory());
    assert_eq!(memory()["limit_bytes"], 128_u64 << 20);
    let parts = memory()["parts"].clone();
    for part in ["peer_queues", "backups", "connectors", "mirrors", "queries"] {
        assert!(parts[part].is_u64(), "{part} is missing from {parts}");
    }
    let rejections = || -> u64 {
        let text = String::from_utf8(get(&node.address, "/metrics").body).expect("UTF-8");
        let value = text.lines().find_map(|it| it.strip_prefix("sprawl_memory_rejections_total "));
        value.expect("the metric exists").parse().expect("a number")
    };
    assert_eq!(rejections(), 0);

    let uploads = [unfinished_upload(&node), unfinished_upload(&node)];
    eventually("the uploads fill the memory", || {
        let memory = memory();
        let has_arrived = memory["parts"]["requests"].as_u64() >= Some(94 << 20);
        (has_arrived && memory["pressure"] != "normal").then_some(())
    });
    let rejected = create();
    assert_eq!(rejected.status, 503, "{rejected:?}");
    assert!(rejected.json().to_string().contains("--memory-limit"), "{rejected:?}");
    let health = get(&node.address, "/health").json().to_string();
    assert!(health.contains("of 128 MiB of memory (requests 94 MiB"), "{health}");
    assert_eq!(get(&node.address, "/topics/old/messages?offset=0").status, 200);

    drop(uploads);
    eventually("the node has memory again", || (create().status < 300).then_some(()));
    assert!(rejections() > 0);
    assert_eq!(read_all(&node.address, "old").len(), 1);
}
