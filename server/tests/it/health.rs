//! Health findings appear and clear with their causes.

use serde_json::Value;

use crate::http::{expect_ok, get, request};
use crate::process::{Node, eventually};

/// Returns a node's finding with this code.
#[track_caller]
pub(crate) fn finding(at: &str, code: &str) -> Option<Value> {
    let report = get(at, "/health").json();
    let found = report["findings"].as_array().expect("a list").iter().find(|it| it["code"] == code);
    assert!(found.is_none() || report["status"] != "ok", "{report}");
    found.cloned()
}

/// Waits for a finding whose detail contains `text`.
#[track_caller]
pub(crate) fn wait_for_finding(at: &str, code: &str, text: &str) -> Value {
    eventually(&format!("{code} with {text:?}"), || {
        finding(at, code).filter(|found| found["detail"].to_string().contains(text))
    })
}

#[test]
fn topic_count_close_to_its_limit_is_reported() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start_with(&folder.path().join("data"), &["--max-topics", "5"]);
    let at = &node.address;
    for number in 0..4 {
        assert_eq!(finding(at, "near_limit"), None);
        expect_ok(&request(at, "PUT", &format!("/topics/t{number}"), "{}"));
    }
    assert_eq!(wait_for_finding(at, "near_limit", "4 of 5 topics")["status"], "warning");
    expect_ok(&request(at, "DELETE", "/topics/t0", ""));
    assert_eq!(finding(at, "near_limit"), None);
}
