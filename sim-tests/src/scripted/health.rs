//! Health findings appear and clear with their causes, and a joining node denies nothing.

use std::time::Duration;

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

#[test]
fn lost_quorum_is_one_incident_that_counts_the_failing_partitions() {
    with_cluster(3, |nodes| {
        let client = nodes.client(0);
        client.put("/topics/t", &json!({"partitions": 6})).ok();
        nodes.wait_until_balanced();
        nodes.kill(1);
        nodes.kill(2);
        let incidents = nodes.eventually_some("both nodes as the cause", || {
            let all = client.get("/health").json()["incidents"].clone();
            let has_both = all[0]["cause"].as_str()?.starts_with("2 of 3 nodes down");
            (has_both && all[0]["status"] == "critical").then_some(all)
        });
        assert!(incidents[1].is_null(), "{incidents}");
        let partitions = client.get("/cluster/status").ok()["partitions"].clone();
        let count = &partitions["count"];
        let effect = format!("publishes fail in {count} of {count} partitions, and reads in");
        assert!(incidents[0]["effect"].to_string().contains(&effect), "{incidents}");
        let leaderless = client.samples("sprawl_partitions_leaderless")[0].1;
        assert!(leaderless > 0.0 && partitions["leaderless"].as_f64() == Some(leaderless));
        let unwritable = partitions["unwritable_partitions"].as_array().expect("a list").len();
        assert_eq!(partitions["unwritable"], unwritable);
        let leaderless = partitions["leaderless_partitions"].as_array().expect("a list").len();
        assert_eq!(*count, leaderless + unwritable, "{partitions}");
    });
}

#[test]
fn node_is_critical_and_not_ready_while_its_disk_hangs() {
    with_cluster(3, |nodes| {
        let message = json!({"topic": "t", "payload": "x"});
        nodes.client(0).post("/publish", &message).ok();
        nodes.wait_until_balanced();
        nodes.stall_disk(2, Duration::from_secs(30));
        let publish = nodes.client(0).begin("POST", "/publish", &message);
        let client = nodes.client(2);
        nodes.eventually("disk_stalled", || finding(&client, "disk_stalled").is_some());
        assert_eq!(client.get("/health").json()["incidents"][0]["code"], "disk_stalled");
        client.get("/health/ready").expect_problem(503, "hangs");
        assert!(client.samples("sprawl_disk_wait_seconds")[0].1 >= 10.0);
        assert_eq!(finding(&nodes.client(0), "disk_stalled"), None);

        nodes.advance(Duration::from_secs(20));
        nodes.join(publish);
        nodes.wait_until_ready(2);
    });
}

#[test]
fn history_keeps_the_traffic_of_a_node_that_fails_and_returns() {
    with_cluster(3, |nodes| {
        let client = nodes.client(0);
        client.put("/topics/t", &json!({"partitions": 1})).ok();
        nodes.wait_until_balanced();
        nodes.advance(Duration::from_secs(3));
        for _ in 0..10 {
            client.post("/publish", &json!({"topic": "t", "payload": "x"})).ok();
        }
        let leader = nodes.leaders()["t"];
        assert_eq!(nodes.client(leader).read_all("t").len(), 10);
        nodes.advance(Duration::from_secs(10));
        let totals = || {
            let report = nodes.client(leader + 1).get("/health/metrics?topic=t&since=5m").ok();
            ["message_rate", "delivery_rate"].map(|metric| {
                let rates = report["history"]["series"][metric].as_array().expect("a series");
                rates.iter().filter_map(Value::as_f64).sum::<f64>().round()
            })
        };
        assert_eq!(totals(), [10.0, 10.0]);
        nodes.kill(leader);
        nodes.wait_until_down(&[leader]);
        assert_eq!(totals(), [10.0, 10.0]);
        nodes.start(leader);
        nodes.wait_until_healthy();
        nodes.advance(Duration::from_secs(10));
        assert_eq!(totals(), [10.0, 10.0]);
    });
}

#[test]
fn append_that_another_leader_replaces_does_not_count_as_published() {
    with_cluster(3, |nodes| {
        nodes.client(0).put("/topics/t", &json!({"partitions": 1})).ok();
        nodes.wait_until_balanced();
        nodes.advance(Duration::from_secs(3));
        let leader = nodes.leaders()["t"];
        let client = nodes.client(leader);
        let message = json!({"topic": "t", "payload": "x"});
        client.post("/publish", &message).ok();

        nodes.cut_off(leader);
        assert!(client.post("/publish", &message).status >= 500);
        nodes.wait_until_down(&[leader]);
        let other = nodes.client(leader + 1);
        nodes.eventually("a new leader", || other.post("/publish", &message).status == 200);
        nodes.heal_network();
        nodes.wait_until_healthy();
        nodes.advance(Duration::from_secs(5));
        let counts = client.samples("sprawl_topic_published_total");
        assert!(counts.contains(&(r#"topic="t""#.to_owned(), 1.0)), "{counts:?}");
    });
}
