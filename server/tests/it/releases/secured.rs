//! Opens and restores the fixtures of encrypted nodes with an access policy.

use serde_json::Value;

use super::stored::{Fixture, assert_fields};
use super::{binary, fixtures, lock_fixture_ports};
use crate::http::request;
use crate::process::{Node, eventually, reserve_port, run};
use crate::security::{ADMIN_TOKEN, request_as};

fn start(fixture: &Fixture, name: &str, port: &str) -> Node {
    let node = fixture.launch_with(name, port, &["--admin-token", ADMIN_TOKEN]);
    node.wait_until_ready();
    node
}

/// Checks the records and credentials, and the messages of one section of the recording.
fn check(node: &Node, recording: &Value, section: &str) {
    for (path, expected) in recording["records"].as_object().expect("a map of paths") {
        assert_fields(
            path,
            expected,
            &request_as(&node.address, ADMIN_TOKEN, "GET", path, "").json(),
        );
    }
    let login = request(&node.address, "POST", "/auth/login", &recording["login"].to_string());
    assert_eq!(login.status, 200, "{}", login.json());
    let token = recording["token"].as_str().expect("a token");
    let expected = recording[section].as_array().expect("a list of payloads");
    for (offset, payload) in expected.iter().enumerate() {
        let path = format!("/topics/orders/messages?offset={offset}&max=1");
        let read = || request_as(&node.address, token, "GET", &path, "");
        let page = eventually(&path, || Some(read()).filter(|reply| reply.status != 503)).json();
        assert_eq!(page["messages"][0]["payload"], *payload, "{page}");
        assert_eq!(page["end_offset"], expected.len());
    }
}

#[test]
fn secured_data_of_a_release_does_not_open_without_a_token() {
    let _ports = lock_fixture_ports();
    for path in fixtures("secured-") {
        let fixture = Fixture::unpack(&path);
        // The first start raises the feature level, after which only the record counts.
        for _ in 0..2 {
            let output = run(&mut fixture.command("node-1", "7101", &[]));
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && error.contains("--no-authentication"), "{error}");
        }
    }
}

#[test]
fn encrypted_data_and_credentials_reopen_and_restore() {
    let _ports = lock_fixture_ports();
    for path in fixtures("secured-") {
        let fixture = Fixture::unpack(&path);
        check(&start(&fixture, "node-1", "7101"), &fixture.recording, "reopened");
        fixture.assert_migrated("node-1");

        let fixture = Fixture::unpack(&path);
        let node = start(&fixture, "empty", &reserve_port());
        for what in ["--access", "orders"] {
            let mut restore = binary("sprawlctl");
            let output =
                run(restore.args(["-n", &node.address, "--token", ADMIN_TOKEN, "restore", what]));
            assert!(output.status.success(), "{what}: {output:?}");
        }
        check(&node, &fixture.recording, "restored");
    }
}
