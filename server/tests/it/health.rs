//! Health findings appear and clear with their causes, and a joining node denies nothing.

use serde_json::Value;

use crate::bad_input::assert_problem;
use crate::failover::start_cluster;
use crate::forwarding::expect_ok;
use crate::http::{get, request};
use crate::nodes::Nodes;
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
fn joining_node_answers_503_until_it_knows_what_exists() {
    let mut nodes = Nodes::new(2);
    let seed = nodes.name(1);
    nodes.start_bare(0, &["--seeds", &seed]);
    let at = nodes.node(0).address.clone();
    let paths = ["/topics/t", "/topics/t/messages?offset=0", "/subscriptions/s"];
    for path in paths {
        assert_problem(&get(&at, path), 503, "", path);
    }
    let statuses = ["/health/live", "/health/ready", "/nowhere"].map(|path| get(&at, path).status);
    assert_eq!(statuses, [200, 503, 404]);
    nodes.start_bare(1, &[]);
    nodes.node(0).wait_until_ready();
    eventually("404", || paths.iter().all(|path| get(&at, path).status == 404).then_some(()));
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

#[test]
fn unavailable_partitions_are_named_and_other_nodes_stay_ready() {
    let mut nodes = start_cluster(3);
    let cases = [
        ("single", r#"{"replication":1}"#, "partitions_leaderless"),
        ("strict", r#"{"min_in_sync":3}"#, "partitions_frozen"),
    ];
    for (topic, settings, _) in cases {
        let (at, path) = (&nodes.node(0).address, format!("/topics/{topic}"));
        eventually(&path, || (request(at, "PUT", &path, settings).status == 200).then_some(()));
    }
    nodes.wait_until_balanced();
    (0..3).for_each(|at| nodes.node(at).wait_until_ready());
    let owner = nodes.index_of(&nodes.owners()["single"].as_str().into());
    nodes.kill(owner);
    for node in nodes.live().map(|at| nodes.node(at)) {
        for (topic, _, code) in cases {
            wait_for_finding(&node.address, code, &format!("{topic}/0"));
        }
        node.wait_until_ready();
    }
    nodes.start(owner);
    for (_, _, code) in cases {
        let is_clear = |at| finding(&nodes.node(at).address, code).is_none();
        eventually(&format!("no {code}"), || nodes.live().all(is_clear).then_some(()));
    }
}
