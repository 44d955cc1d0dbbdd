//! `sprawlctl test` passes on a healthy node, and detects each injected fault.

use std::collections::BTreeSet;
use std::process::Output;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use crate::fault_proxy;
use crate::fault_proxy::{ProxyRequest, ProxyResponse};
use crate::process::{Node, run};
use crate::sprawlctl::{ctl, lines, stderr_of};

/// A fault: maps a request and the node's address to a response.
type Fault = Box<dyn Fn(&ProxyRequest, &str) -> ProxyResponse + Send + Sync>;

fn test(address: &str) -> Output {
    run(ctl(address).args(["test", "-c", "40", "--patience", "2s", "--silence", "30s"]))
}

#[test]
fn healthy_node_passes() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let output = run(ctl(&node.address).arg("test"));
    assert!(output.status.success(), "{}", stderr_of(&output));
    let printed = lines(&output);
    assert_eq!(printed.len(), 6, "{printed:?}");
    let steps = printed[..5].iter().all(|line| line.starts_with("ok ") && line.contains(" s "));
    assert!(steps && printed[0].contains(" 1000 messages"), "{printed:?}");
    assert_eq!(printed[5], "no messages were lost, duplicated or altered");

    let output = run(ctl(&node.address).args(["test", "-c", "3", "--output", "json"]));
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!((&report["ok"], &report["error"]), (&json!(true), &Value::Null), "{report}");
    assert_eq!(report["steps"].as_array().map(Vec::len), Some(5), "{report}");
}

/// Acknowledges one publish without storing it.
fn drop_publish(offset: u64) -> Fault {
    Box::new(move |request, node| {
        if request.publishes(7) {
            let id = &request.json()["id"];
            let body = json!({ "status": "published", "id": id, "partition": 0, "offset": offset });
            return ProxyResponse::json(200, &body);
        }
        request.forward(node)
    })
}

/// Stores a republished message again instead of deduplicating it.
fn skip_deduplication() -> Fault {
    let seen = Mutex::new(BTreeSet::new());
    Box::new(move |request, node| {
        let mut request = request.clone();
        let id = request.json()["id"].clone();
        let new = seen.lock().expect("the lock is not poisoned").insert(id.to_string());
        if request.publishes(10) && !new {
            let mut body = request.json();
            body["id"] = json!("another");
            request.body = body.to_string().into_bytes();
        }
        request.forward(node)
    })
}

/// Alters payloads in responses under `path`. It affects every message whose number starts with 3,
/// so any of them may be reported first.
fn alter_payloads(path: &'static str) -> Fault {
    Box::new(move |request, node| {
        let actual = request.forward(node);
        let reads = request.path.starts_with(path) && request.path.contains("/messages");
        if reads { actual.replace(r#"\"number\":3"#, r#"\"number\":4"#) } else { actual }
    })
}

/// Never delivers one message.
fn withhold_delivery() -> Fault {
    Box::new(|request, node| {
        let actual = request.forward(node);
        if !(request.path.starts_with("/subscriptions/") && request.path.contains("/messages")) {
            return actual;
        }
        let mut body: Value = serde_json::from_slice(&actual.body).expect("JSON");
        let messages = body["messages"].as_array_mut().expect("messages");
        messages.retain(|message| !message["id"].as_str().is_some_and(|id| id.ends_with("-5")));
        ProxyResponse::json(actual.status, &body)
    })
}

/// Confirms acknowledgements without forwarding them.
fn drop_acks() -> Fault {
    Box::new(|request, node| {
        if request.path.ends_with("/ack") {
            let acked = request.json()["tokens"].as_array().map_or(0, Vec::len);
            return ProxyResponse::json(200, &json!({ "acked": acked, "expired": [] }));
        }
        request.forward(node)
    })
}

#[test]
fn acknowledgements_may_be_lost_with_a_leader() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let address = node.address.clone();
    let has_failed = AtomicBool::new(false);
    let proxy = fault_proxy::start(move |request| {
        if request.path.ends_with("/ack") && !has_failed.swap(true, Ordering::SeqCst) {
            return drop_acks()(request, &address);
        }
        let actual = request.forward(&address);
        let epoch = if has_failed.load(Ordering::SeqCst) { r#""epoch":9"# } else { r#""epoch":1"# };
        actual.replace(r#""epoch":1"#, epoch)
    });
    let output = run(ctl(&proxy).args(["test", "-c", "3", "--silence", "2s"]));
    assert!(output.status.success(), "{}", stderr_of(&output));
}

#[test]
fn each_fault_is_reported_in_one_line() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let cases: [(Fault, &str, &str); 7] = [
        (drop_publish(1_000_000), "lost: acknowledged but missing from the log", "-7 "),
        (drop_publish(3), "lost: acknowledged but missing from the log", "-7 "),
        (skip_deduplication(), "duplicated: stored again under the same id", "-10 "),
        (alter_payloads("/topics/"), "altered when read back: the payload", "-3"),
        (alter_payloads("/subscriptions/"), "altered when delivered: the payload", "-3"),
        (withhold_delivery(), "lost: not delivered", "-5 "),
        (drop_acks(), "duplicated: redelivered after its acknowledgement", "-"),
    ];
    for (fault, expected, number) in cases {
        let address = node.address.clone();
        let output = test(&fault_proxy::start(move |request| fault(request, &address)));
        let actual = stderr_of(&output);
        assert_eq!(output.status.code(), Some(1), "{expected}: {actual}");
        assert!(actual.contains(expected) && actual.contains(number), "{expected}: {actual}");
        assert_eq!(actual.trim_end().lines().count(), 1, "{expected}: {actual}");
        assert!(
            !lines(&output).iter().any(|line| line.contains("no messages were lost")),
            "{expected}"
        );
    }
}
