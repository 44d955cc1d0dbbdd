//! The audit log, in its topic and in its file.

use std::fs;

use serde_json::{Value, json};

use super::{ADMIN_TOKEN, SecureNode};
use crate::http::{Connection, get, request};
use crate::process::{Node, command, eventually, run};
use crate::sprawlctl::{ctl, lines, stderr_of};

const PASSWORD: &str = "correct horse battery staple";
const PAYLOAD: &str = "payload-that-the-audit-log-must-not-hold";

/// Waits for `count` events that match the query, and returns them, oldest first.
fn events(node: &SecureNode, query: &str, count: usize) -> Vec<Value> {
    eventually(query, || {
        let page = node.admin("GET", &format!("/audit?limit=1000&{query}"), "").json();
        let events = page["events"].as_array().filter(|events| events.len() >= count)?;
        Some(events.iter().rev().cloned().collect())
    })
}

fn summary(event: &Value) -> String {
    let field = |name: &str| event[name].as_str().unwrap_or("-").to_owned();
    ["principal", "action", "outcome"].map(field).join(" ")
}

#[test]
fn actions_logins_and_denials_are_recorded_without_secrets() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let file = folder.path().join("audit.log");
    let node = SecureNode::start_in(folder, &["--audit-file", &file.to_string_lossy()]);
    let grants = json!([{"actions": ["publish"], "topics": ["orders"]}]);
    let token = node.token_with(json!({"name": "writer", "grants": grants}));
    assert!(node.admin("PUT", "/topics/orders", "{}").status < 300);
    assert_eq!(node.request(&token, "POST", "/topics/orders/messages", PAYLOAD).status, 200);
    assert_eq!(node.request(&token, "DELETE", "/topics/orders", "").status, 403);
    let user = json!({"name": "ann", "password": PASSWORD, "roles": []});
    assert_eq!(node.admin("POST", "/auth/users", &user.to_string()).status, 201);
    let misplaced = json!({"name": "bob", "password": PASSWORD, "roles": PASSWORD});
    assert!(node.admin("POST", "/auth/users", &misplaced.to_string()).status >= 400);
    let login = |password: &str| {
        let body = json!({"username": "ann", "password": password}).to_string();
        request(&node.address, "POST", "/auth/login", &body)
    };
    assert_eq!(login(&format!("{PASSWORD}!")).status, 401);
    let session = login(PASSWORD).json()["token"].as_str().expect("a session").to_owned();

    let recorded = events(&node, "", 8);
    let expected = [
        "admin:bootstrap role.create success",
        "admin:bootstrap token.create success",
        "admin:bootstrap topic.update success",
        "token:writer manage denied",
        "admin:bootstrap user.create success",
        "admin:bootstrap user.create failure",
        "user:ann login failure",
        "user:ann login success",
    ];
    assert_eq!(recorded.iter().map(summary).collect::<Vec<_>>(), expected);
    assert!(recorded[0]["detail"].as_str().is_some_and(|detail| detail.contains("orders")));
    assert_eq!(recorded[0]["resource"], "/auth/roles/writer");
    assert_eq!(recorded[3]["address"], "127.0.0.1");
    let written = eventually("the file", || {
        fs::read_to_string(&file).ok().filter(|text| text.lines().count() == expected.len())
    });
    let parsed = written.lines().map(|line| serde_json::from_str(line).expect("a JSON line"));
    assert_eq!(parsed.map(|event| summary(&event)).collect::<Vec<_>>(), expected);
    let everything = format!("{written}{recorded:?}");
    for secret in [ADMIN_TOKEN, PASSWORD, PAYLOAD, &token, &session] {
        assert!(!everything.contains(secret), "{secret} is in the audit log");
    }
    assert_eq!(node.request(&token, "GET", "/audit", "").status, 403);
    assert!(node.admin("POST", "/topics/_audit/messages", "forged").status >= 400);
    assert_eq!(node.admin("PATCH", "/topics/_audit", r#"{"partitions":2}"#).status, 409);
}

#[test]
fn changes_of_mirrors_are_recorded_and_their_reads_are_not() {
    let node = SecureNode::start();
    let source = json!({"source": [format!("http://{}", node.address)]});
    let mirror = json!({"name": "dr", "source": source["source"], "topics": ["orders"]});
    for (method, path, body) in [
        ("POST", "/mirror-source", json!({"action": "list", "names": ["orders"]})),
        ("POST", "/mirror-source/seal", json!({"topics": [], "read_only": false})),
        ("POST", "/mirrors", mirror),
        ("POST", "/mirrors/absent/promote", json!({"dry_run": true})),
        ("POST", "/mirrors/dr/promote", json!({"force": true})),
        ("POST", "/mirrors/dr/failback", source),
    ] {
        node.admin(method, path, &body.to_string());
    }
    node.admin("DELETE", "/mirrors/dr", "");
    let recorded = events(&node, "principal=admin:bootstrap", 6);
    let expected = [
        "admin:bootstrap topic.seal success",
        "admin:bootstrap mirror.create success",
        "admin:bootstrap mirror.promote.dry_run failure",
        "admin:bootstrap mirror.promote success",
        "admin:bootstrap mirror.failback failure",
        "admin:bootstrap mirror.delete success",
    ];
    assert_eq!(recorded.iter().map(summary).collect::<Vec<_>>(), expected);
}

#[test]
fn events_say_what_changed_and_are_found_by_text() {
    let node = SecureNode::start();
    let detail = |query: &str| {
        let found = events(&node, query, 1);
        assert_eq!(found.len(), 1, "{query}: {found:?}");
        serde_json::from_str::<Value>(found[0]["detail"].as_str().expect("a detail")).expect("JSON")
    };
    node.admin("PUT", "/topics/orders", r#"{"retention":"1h"}"#);
    node.admin("PATCH", "/topics/orders", r#"{"retention":"2h"}"#);
    node.admin("PUT", "/ai/thresholds", r#"{"cpu_scale_up_threshold":91}"#);
    let token = node.admin("POST", "/auth/tokens", r#"{"name":"deploy"}"#).json();
    node.admin("DELETE", &format!("/auth/tokens/{}", token["id"].as_str().expect("an id")), "");

    let changed = json!({"retention": {"from": 3600.0, "to": 7200.0}});
    assert_eq!(detail("text=7200")["changed"], changed);
    assert_eq!(detail("action=thresholds")["set"], json!({"cpu_scale_up_threshold": 91.0}));
    assert_eq!(detail("action=token.delete&text=DEPLOY")["principal"], "token:deploy");
    let arguments = ["audit", "--text", "cpu_scale"];
    let shown = lines(&run(ctl(&node.address).env("SPRAWL_TOKEN", ADMIN_TOKEN).args(arguments)));
    assert!(shown.len() == 2 && shown[1].contains("thresholds.update"), "{shown:?}");
}

#[test]
fn search_filters_and_pages() {
    let node = SecureNode::start();
    assert_eq!(node.admin("GET", "/audit", "").json(), json!({"events": [], "next": null}));
    for number in 0..5 {
        node.admin("PUT", &format!("/topics/t{number}"), "{}");
        node.admin("DELETE", &format!("/topics/t{number}"), "");
    }
    assert_eq!(events(&node, "action=topic", 10).len(), 10);
    let mut deleted = Vec::new();
    let mut before = String::new();
    loop {
        let page = node.admin("GET", &format!("/audit?action=topic.delete&limit=2{before}"), "");
        let page = page.json();
        deleted
            .extend(page["events"].as_array().into_iter().flatten().map(|it| it["offset"].clone()));
        let Some(next) = page["next"].as_u64() else { break };
        before = format!("&before={next}");
    }
    assert_eq!(deleted, [9, 7, 5, 3, 1]);
    for bad in ["limit=0", "limit=1001", "outcome=maybe", "before=x", "who=me"] {
        let status = node.admin("GET", &format!("/audit?{bad}"), "").status;
        assert!([400, 422].contains(&status), "{bad}: {status}");
    }
    let arguments = ["audit", "--limit", "3", "--principal", "admin:bootstrap"];
    let shown = lines(&run(ctl(&node.address).env("SPRAWL_TOKEN", ADMIN_TOKEN).args(arguments)));
    assert!(shown.len() == 4 && shown[3].contains("/topics/t4"), "{shown:?}");
}

#[test]
fn flood_of_denials_is_summarized_and_hides_no_action() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let file = folder.path().join("audit.log");
    let node = SecureNode::start_in(folder, &["--audit-file", &file.to_string_lossy()]);
    let token = node.token_with(json!({}));
    let denied =
        format!("GET /metrics HTTP/1.1\r\nhost: node\r\nauthorization: Bearer {token}\r\n\r\n");
    let mut connection = Connection::open(&node.address).expect("connect");
    for _ in 0..1_000 {
        assert_eq!(connection.send_raw(denied.as_bytes()).expect("a response").status, 403);
    }
    node.admin("PUT", "/topics/after", "{}");
    let SecureNode { node, folder: _folder } = node;
    assert!(node.stop().success());
    let written = fs::read_to_string(&file).expect("read the audit file");
    let events = written.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let mut denials = 0;
    let mut suppressed = 0;
    for event in events {
        denials += u32::from(event["outcome"] == "denied");
        let count = event["detail"].as_str().and_then(|text| text.split(' ').next()?.parse().ok());
        suppressed += count.filter(|_| event["action"] == "audit.suppress").unwrap_or(0);
    }
    assert!(suppressed > 0 && denials + suppressed == 1_000, "{denials} and {suppressed}");
    assert!(written.contains("/topics/after"));
}

#[test]
fn file_survives_rotation_and_an_outage() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let logs = folder.path().join("logs");
    let moved = folder.path().join("moved");
    let data = folder.path().join("data");
    let file = logs.join("audit.log");
    let flags = ["--audit-file", &file.to_string_lossy()];
    let refused = run(command(env!("CARGO_BIN_EXE_sprawl")).args(flags).current_dir(folder.path()));
    assert!(stderr_of(&refused).contains("cannot open --audit-file"), "{refused:?}");

    fs::create_dir(&logs).expect("create the folder");
    let node = Node::start_with(&data, &flags);
    fs::rename(&logs, moved).expect("move the folder");
    assert!(request(&node.address, "PUT", "/topics/t", "{}").status < 300);
    let warns = || get(&node.address, "/health").json().to_string().contains("audit log");
    eventually("a health warning", || warns().then_some(()));
    fs::create_dir(&logs).expect("create the folder again");
    eventually("the event", || {
        fs::read_to_string(&file).ok().filter(|it| it.contains("/topics/t"))
    });
    eventually("the end of the warning", || (!warns()).then_some(()));
}

#[test]
fn node_without_security_has_no_audit_topic() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    assert!(request(&node.address, "PUT", "/topics/t", "{}").status < 300);
    assert_eq!(get(&node.address, "/audit").json()["events"], json!([]));
    assert_eq!(get(&node.address, "/topics/_audit").status, 404);
}
