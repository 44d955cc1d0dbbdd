//! The options of the Kafka listener, and its address and traffic in the HTTP API.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::Value;

use crate::http::{get, request};
use crate::process::{Node, eventually};

/// An ApiVersions request of version 0, with correlation id 7 and no client id.
pub(crate) const API_VERSIONS: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 7, 0xff, 0xff];

fn bound_address(node: &Node) -> &str {
    node.listener("Kafka").expect("the startup line has the address")
}

fn await_listed_address(node: &Node, wanted: &Value) {
    eventually(&format!("the node is listed with {wanted}"), || {
        let status = get(&node.address, "/cluster/status").json();
        (status["nodes"][0].get("kafka_address") == Some(wanted)).then_some(())
    });
}

fn metrics(node: &Node) -> String {
    String::from_utf8_lossy(&get(&node.address, "/metrics").body).into_owned()
}

#[test]
fn listed_address_follows_the_options_across_restarts() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let node = Node::start_with(&data, &["--kafka-port", "0"]);
    await_listed_address(&node, &bound_address(&node).into());
    assert!(node.stop().success());

    let flags = ["--kafka-port", "0", "--kafka-advertise-addr", "kafka.example:19092"];
    let node = Node::start_with(&data, &flags);
    await_listed_address(&node, &"kafka.example:19092".into());
    assert!(node.stop().success());

    let node = Node::start(&data);
    await_listed_address(&node, &Value::Null);
    assert!(!node.line.contains("Kafka on") && !metrics(&node).contains("sprawl_kafka"));
}

#[test]
fn metrics_count_connections_and_requests() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start_with(&folder.path().join("data"), &["--kafka-port", "0"]);
    let mut client = TcpStream::connect(bound_address(&node)).expect("the node listens");
    client.write_all(&API_VERSIONS).expect("the request is sent");
    let mut head = [0; 10];
    client.read_exact(&mut head).expect("a response");
    assert_eq!(head[4..], [0, 0, 0, 7, 0, 0], "the correlation id, and no error");
    for line in ["sprawl_kafka_connections 1", "sprawl_kafka_requests_total{api=\"ApiVersions\"} 1"]
    {
        eventually(line, || metrics(&node).lines().any(|one| one == line).then_some(()));
    }
}

#[test]
fn group_created_over_http_has_the_protocol_http() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let group = request(&node.address, "POST", "/consumer-groups", r#"{"id":"g","topics":["t"]}"#);
    assert_eq!(group.json()["protocol"], "http");
    let sent_back = request(&node.address, "PUT", "/consumer-groups/g", &group.json().to_string());
    assert_eq!(sent_back.status, 200, "{}", sent_back.json());
}
