//! The options of the MQTT and gRPC listeners, and MQTT sessions and retained messages in the HTTP
//! API and in `sprawlctl`.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use serde_json::json;

use crate::http::{expect_ok, get, read_all, request};
use crate::process::{Node, SPRAWL, command, eventually, run};
use crate::sprawlctl::stderr_of;
use crate::sprawlctl_admin::{fails, json_output, succeeds};

/// An MQTT 3.1.1 client with a persistent session.
pub(crate) struct Device(TcpStream);

impl Device {
    fn connect(node: &Node, client_id: &str) -> Self {
        let mut device = Self::open(node, client_id);
        device.expect(&[0x20, 2, 0, 0]);
        device
    }

    /// Sends CONNECT, without waiting for the response.
    fn open(node: &Node, client_id: &str) -> Self {
        let mut device = Self::dial(node);
        device.send(0x10, &[&text("MQTT"), &[4, 0, 2, 0], &text(client_id)]);
        device
    }

    /// Connects with a token as the password.
    pub(crate) fn log_in(node: &Node, client_id: &str, token: &str) -> Self {
        let mut device = Self::dial(node);
        let identity = [client_id, "token", token].map(text).concat();
        device.send(0x10, &[&text("MQTT"), &[4, 0xc0, 2, 0], &identity]);
        device.expect(&[0x20, 2, 0, 0]);
        device
    }

    fn dial(node: &Node) -> Self {
        let socket = TcpStream::connect(bound_address(node, "MQTT")).expect("the node listens");
        socket.set_read_timeout(Some(Duration::from_secs(60))).expect("set timeout");
        Self(socket)
    }

    fn subscribe(&mut self, filter: &str) {
        self.send(0x82, &[&[0, 1], &text(filter), &[1]]);
        self.expect(&[0x90, 3, 0, 1, 1]);
    }

    fn retain(&mut self, name: &str) {
        self.send(0x33, &[&text(name), &[0, 2], b"42"]);
        self.expect(&[0x40, 2, 0, 2]);
    }

    fn send(&mut self, first: u8, parts: &[&[u8]]) {
        self.0.write_all(&packet(first, parts)).expect("send a packet");
    }

    fn expect(&mut self, wanted: &[u8]) {
        let mut received = vec![0; wanted.len()];
        self.0.read_exact(&mut received).expect("a response");
        assert_eq!(received, wanted);
    }

    fn expect_close(mut self) {
        assert_eq!(self.0.read(&mut [0]).expect("the node closes the connection"), 0);
    }
}

fn packet(first: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let mut packet = vec![first];
    let mut length = body.len();
    while length >= 0x80 {
        packet.push(length as u8 | 0x80);
        length >>= 7;
    }
    packet.push(length as u8);
    packet.extend(body);
    packet
}

fn text(value: &str) -> Vec<u8> {
    [&[0, value.len() as u8], value.as_bytes()].concat()
}

fn start(flags: &[&str]) -> (tempfile::TempDir, Node) {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start_with(&folder.path().join("data"), flags);
    (folder, node)
}

fn bound_address<'a>(node: &'a Node, protocol: &str) -> &'a str {
    node.listener(protocol).expect("the startup line has the address")
}

fn metrics(node: &Node) -> String {
    String::from_utf8_lossy(&get(&node.address, "/metrics").body).into_owned()
}

fn await_metric(node: &Node, line: &str) {
    eventually(line, || metrics(node).lines().any(|one| one == line).then_some(()));
}

#[test]
fn listeners_are_off_by_default() {
    let (_folder, node) = start(&[]);
    let listeners = &get(&node.address, "/status").json()["listeners"];
    assert_eq!(listeners, &json!([{"protocol": "http", "address": node.address, "tls": false}]));
    assert!(!node.line.contains("MQTT on") && !node.line.contains("gRPC on"), "{}", node.line);
    assert!(!metrics(&node).contains("sprawl_mqtt") && !metrics(&node).contains("sprawl_grpc"));
    assert_eq!(get(&node.address, "/mqtt/sessions").json(), json!({"sessions": [], "next": null}));
}

#[test]
fn listeners_are_announced_counted_and_closed_on_shutdown() {
    let (_folder, node) = start(&["--mqtt-port=0", "--grpc-port=0", "--mqtt-rules=plant/#=plant"]);
    let listeners = &get(&node.address, "/status").json()["listeners"];
    for (index, protocol) in [(1, "MQTT"), (2, "gRPC")] {
        assert_eq!(listeners[index]["protocol"], protocol.to_ascii_lowercase());
        assert_eq!(listeners[index]["address"], bound_address(&node, protocol));
    }
    let mut device = Device::connect(&node, "pump");
    device.retain("plant/level");
    assert_eq!(read_all(&node.address, "plant")[0]["key"], "plant/level");
    await_metric(&node, "sprawl_mqtt_connections 1");
    await_metric(&node, "sprawl_mqtt_received_messages_total 1");
    await_metric(&node, r#"sprawl_mqtt_retained_messages{partition="4"} 1"#);
    await_metric(&node, r#"sprawl_mqtt_retained_dropped_messages_total{partition="4"} 0"#);
    await_metric(&node, "sprawl_grpc_open_calls 0");
    assert!(node.stop().success());
    device.expect_close();
}

#[test]
fn port_in_use_is_reported_with_its_flag() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let taken = TcpListener::bind("127.0.0.1:0").expect("bind a port");
    let port = taken.local_addr().expect("its address").port().to_string();
    for flag in ["--mqtt-port", "--grpc-port"] {
        let flags = ["--bind-port=0", "--http-port=0", flag, &port, "--data-dir"];
        let output = run(command(SPRAWL).args(flags).arg(folder.path()));
        let hint = format!("set {flag} to a port other than {port}");
        assert!(!output.status.success() && stderr_of(&output).contains(&hint), "{output:?}");
    }
}

#[test]
fn mqtt_clients_at_their_limit_wait_without_blocking_http() {
    let (_folder, node) = start(&["--mqtt-port=0", "--mqtt-max-connections=1"]);
    let first = Device::connect(&node, "first");
    let mut second = Device::open(&node, "second");
    assert_eq!(get(&node.address, "/mqtt/sessions/first").status, 200);
    assert_eq!(get(&node.address, "/mqtt/sessions/second").status, 404);
    drop(first);
    second.expect(&[0x20, 2, 0, 0]);
}

#[test]
fn sessions_are_listed_described_and_deleted() {
    let (_folder, node) = start(&["--mqtt-port=0"]);
    let at = &node.address;
    let [mut device, _b, _c] = ["a/#1", "b", "c"].map(|id| Device::connect(&node, id));
    device.subscribe("commands/+");
    let page = get(at, "/mqtt/sessions?limit=2").json();
    assert_eq!((&page["sessions"][0]["client_id"], &page["next"]), (&json!("a/#1"), &json!("b")));
    let rest = succeeds(at, "mqtt sessions --after b");
    assert!(rest.len() == 2 && rest[1].starts_with("c "), "{rest:?}");
    let session = json_output(at, "mqtt session a/#1");
    assert_eq!(session["subscriptions"], json!([{"filter": "commands/+", "qos": 1}]));
    assert_eq!((&session["connected"], &session["expiry"]), (&json!(true), &json!(604_800)));
    assert!(succeeds(at, "mqtt session a/#1").iter().any(|line| line.starts_with("commands/+")));

    assert_eq!(succeeds(at, "mqtt delete-session a/#1"), ["deleted session a/#1"]);
    device.expect_close();
    fails(at, "mqtt session a/#1", "does not exist");
    fails(at, "mqtt delete-session ..", "cannot be part of a URL");
    assert_eq!(succeeds(at, "mqtt sessions --output json").len(), 2);
}

#[test]
fn retained_messages_are_filtered_and_their_deletion_is_audited() {
    let (_folder, node) = start(&["--mqtt-port=0", "--audit=true"]);
    let at = &node.address;
    let mut device = Device::connect(&node, "pump");
    ["a/1", "a/2", "b/1"].into_iter().for_each(|name| device.retain(name));
    let await_names = |filter: &str, wanted: &[&str]| {
        eventually(filter, || {
            let rows = succeeds(at, &format!("mqtt retained {filter}"));
            let names = rows[1..].iter().filter_map(|row| row.split(' ').next());
            names.eq(wanted.iter().copied()).then_some(())
        });
    };
    await_names("+/1", &["a/1", "b/1"]);
    assert_eq!(request(at, "DELETE", "/mqtt/retained", "").status, 400);
    assert_eq!(request(at, "DELETE", "/mqtt/retained?name=a/%23", "").status, 422);
    succeeds(at, "mqtt delete-retained a/1");
    await_names("#", &["a/2", "b/1"]);
    let event = eventually("the audit event", || {
        let page = get(at, "/audit?action=mqtt.retained.delete&outcome=success").json();
        page["events"].get(0).cloned()
    });
    assert_eq!(event["resource"], "/mqtt/retained?name=a%2F1");
}

#[test]
fn no_message_overtakes_one_that_the_limit_on_retained_messages_refuses() {
    let (_folder, node) = start(&["--mqtt-port=0", "--mqtt-max-retained-size=1MiB"]);
    let mut device = Device::connect(&node, "pump");
    device.send(0x33, &[&text("manual"), &[0, 1], &vec![b'x'; 980_000]]);
    device.expect(&[0x40, 2, 0, 1]);
    await_metric(&node, r#"sprawl_mqtt_retained_messages{partition="4"} 1"#);

    // In one write, so that the node takes both as one batch.
    let refused = packet(0x33, &[&text("level"), &[0, 2], &[b'x'; 4_000]]);
    let behind = packet(0x32, &[&text("level"), &[0, 3], b"42"]);
    device.0.write_all(&[refused, behind].concat()).expect("send the packets");
    device.expect_close();
    assert_eq!(read_all(&node.address, "mqtt").len(), 1);
}

#[test]
fn message_is_retained_before_any_client_has_connected() {
    let (_folder, node) = start(&["--mqtt-port=0"]);
    let at = &node.address;
    let headers = json!({"mqtt-retain": "1"});
    let message = json!({"topic": "mqtt", "key": "a/1", "payload": "42", "headers": headers});
    expect_ok(&request(at, "POST", "/publish", &message.to_string()));
    eventually("the retained message", || {
        let listed = get(at, "/mqtt/retained");
        (listed.status == 200 && listed.json().to_string().contains("a/1")).then_some(())
    });
    succeeds(at, "mqtt delete-retained a/1");
}
