//! Health findings appear and clear with their causes, and a joining node denies nothing.

use serde_json::{Value, json};

use super::harness::{Client, with_cluster, with_machines};

/// Returns a node's finding with this code.
#[track_caller]
fn finding(client: &Client, code: &str) -> Option<Value> {
    let report = client.get("/health").json();
    let findings = report["findings"].as_array().expect("a list");
    let found = findings.iter().find(|finding| finding["code"] == code);
    assert!(found.is_none() || report["status"] != "ok", "{report}");
    found.cloned()
}

#[test]
fn joining_node_answers_503_until_it_knows_what_exists() {
    with_machines(2, |nodes| {
        nodes.start_with_seeds(&[0], &[1]);
        let client = nodes.client(0);
        let paths = ["/topics/t", "/topics/t/messages?offset=0", "/subscriptions/s"];
        for path in paths {
            client.get(path).expect_problem(503, "");
        }
        client.get("/health/live").expect_status(200);
        client.get("/health/ready").expect_status(503);
        client.get("/nowhere").expect_status(404);

        nodes.start_with_seeds(&[1], &[]);
        nodes.wait_until_ready(0);
        nodes.eventually("404", || paths.iter().all(|path| client.get(path).status == 404));
    });
}

#[test]
fn unavailable_partitions_are_named_and_other_nodes_stay_ready() {
    with_cluster(3, |nodes| {
        nodes.client(0).put("/topics/single", &json!({"replication": 1})).ok();
        nodes.client(0).put("/topics/strict", &json!({"min_in_sync": 3})).ok();
        let cases = [("partitions_leaderless", "single/0"), ("partitions_frozen", "strict/0")];
        nodes.wait_until_balanced();
        for at in nodes.all() {
            nodes.wait_until_ready(at);
        }

        let owner = nodes.leaders()["single"];
        nodes.kill(owner);
        for at in nodes.live() {
            for (code, partition) in cases {
                nodes.eventually(&format!("{code} with {partition}"), || {
                    let found = finding(&nodes.client(at), code);
                    found.is_some_and(|found| found["detail"].to_string().contains(partition))
                });
            }
            nodes.wait_until_ready(at);
        }

        nodes.start(owner);
        for (code, _) in cases {
            nodes.eventually(&format!("no {code}"), || {
                nodes.all().into_iter().all(|at| finding(&nodes.client(at), code).is_none())
            });
        }
    });
}
