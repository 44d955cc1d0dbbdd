//! Reopens the fixtures with the state of every kind of task, and restores their named backups.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use serde::Deserialize as _;
use serde_json::{Value, json};

use super::catalog::replay_all;
use super::stored::Fixture;
use super::{binary, fixtures, lock_fixture_ports};
use crate::http::{expect_ok, get, request};
use crate::process::{Node, eventually, reserve_port, run};

/// An MQTT 3.1.1 CONNECT that resumes the persistent session `display`, without a keep-alive.
const CONNECT: &[u8] = b"\x10\x13\x00\x04MQTT\x04\x00\x00\x00\x00\x07display";
/// The CONNACK of an accepted connection whose session is present.
const SESSION_PRESENT: [u8; 4] = [0x20, 2, 1, 0];
/// The packet type of PUBLISH, which is in the high four bits of the first byte.
const PUBLISH: u8 = 3;

#[test]
fn jobs_groups_and_mqtt_sessions_continue_after_reopening() {
    let _ports = lock_fixture_ports();
    for path in fixtures("tasks-") {
        let fixture = Fixture::unpack(&path);
        let node = start(&fixture, "node-1", "7101");
        replay_all(&node.address, &exchanges(&fixture));
        assert_session_gets_backlog(&node, &fixture);
    }
}

#[test]
fn jobs_groups_and_mqtt_sessions_continue_after_restoring_a_backup() {
    for path in fixtures("tasks-") {
        let fixture = Fixture::unpack(&path);
        let node = start(&fixture, "empty", &reserve_port());
        let mut restore = binary("sprawlctl");
        restore.args(["-n", &node.address, "restore", "--backup", "fixture"]);
        let output = run(&mut restore);
        assert!(output.status.success(), "{output:?}");
        replay_all(&node.address, &exchanges(&fixture));
        assert_session_gets_backlog(&node, &fixture);
    }
}

#[test]
fn older_job_follows_a_renamed_protobuf_field() {
    let _ports = lock_fixture_ports();
    for path in fixtures("tasks-") {
        let fixture = Fixture::unpack(&path);
        // The job `revenue` sums `price`, and was stored without a reader schema.
        let node = start(&fixture, "node-1", "7101");
        register_sale(&node, "price");
        let id = register_sale(&node, "amount");
        node.kill();

        let node = start(&fixture, "node-1", "7101");
        eventually("the job is revised", || {
            let reply = get(&node.address, "/jobs/revenue");
            (reply.status == 200 && reply.json()["revision"] == 2).then_some(())
        });
        let payload = format!("\0\0\0\0{}\0\x0a\x04west\x10\x07", char::from(id));
        let message = json!({"topic": "sales", "payload": payload}).to_string();
        expect_ok(&request(&node.address, "POST", "/publish", &message));
        let query = json!({"sql": "SELECT total::int AS n FROM revenue WHERE shop = 'west'"});
        eventually("the job counts the sale", || {
            let reply = request(&node.address, "POST", "/sql", &query.to_string());
            (reply.status == 200 && reply.json()["rows"] == json!([{"n": 7}])).then_some(())
        });
    }
}

/// Registers a schema for the topic `sales`, whose second field has this name. Returns its id.
fn register_sale(node: &Node, name: &str) -> u8 {
    let fields = format!("string shop = 1; int64 {name} = 2;");
    let text = format!("syntax = \"proto3\"; message Sale {{ {fields} }}");
    let schema = json!({"schemaType": "PROTOBUF", "schema": text}).to_string();
    let reply = request(&node.address, "POST", "/registry/subjects/sales-value/versions", &schema);
    u8::deserialize(&expect_ok(&reply)["id"]).expect("a small id")
}

/// Returns the recorded exchanges with one correction: release 0.2.0 counted the two aborted
/// messages of `receipts` as lag.
fn exchanges(fixture: &Fixture) -> Value {
    let mut all = fixture.recording["exchanges"].clone();
    for exchange in all.as_array_mut().expect("a list") {
        if exchange["path"] == "/offsets?group_id=accounting" {
            exchange["response"]["offsets"][0]["lag"] = 2.into();
        }
    }
    all
}

fn start(fixture: &Fixture, name: &str, port: &str) -> Node {
    let node = fixture.launch_with(name, port, &["--mqtt-port", "0"]);
    node.wait_until_ready();
    node
}

/// Resumes the fixture's MQTT session, which must continue at its first unacknowledged message.
fn assert_session_gets_backlog(node: &Node, fixture: &Fixture) {
    let backlog = Vec::<String>::deserialize(&fixture.recording["mqtt_backlog"]);
    let backlog = backlog.expect("a list of payloads");
    assert!(!backlog.is_empty());

    let address = node.listener("MQTT").expect("an MQTT listener");
    let mut socket = TcpStream::connect(address).expect("the node listens");
    socket.set_read_timeout(Some(Duration::from_secs(60))).expect("set the timeout");
    socket.write_all(CONNECT).expect("send CONNECT");
    let mut connack = [0; 4];
    socket.read_exact(&mut connack).expect("a CONNACK");
    assert_eq!(connack, SESSION_PRESENT);

    for payload in backlog {
        assert_eq!(receive_payload(&mut socket), payload);
    }
}

/// Reads a PUBLISH with QoS 1 that is shorter than 128 bytes, and returns its payload.
fn receive_payload(socket: &mut TcpStream) -> String {
    let mut header = [0; 2];
    socket.read_exact(&mut header).expect("a packet");
    assert_eq!(header[0] >> 4, PUBLISH, "{header:?}");
    let mut body = vec![0; usize::from(header[1])];
    socket.read_exact(&mut body).expect("the packet's body");

    // The payload follows the topic's length, the topic and the packet id.
    let topic_length = usize::from(u16::from_be_bytes([body[0], body[1]]));
    let payload = body.split_off(2 + topic_length + 2);
    String::from_utf8(payload).expect("the payload is text")
}
