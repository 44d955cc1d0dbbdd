//! Quotas in a cluster. The tests run up a debt of many minutes, which outlasts them.

use serde_json::{Value, json};

use super::harness::{Client, Reply, with_cluster};

#[track_caller]
fn publish(client: &Client, topic: &str, count: usize) -> Reply {
    let message = json!({"topic": topic, "payload": "x"});
    client.post("/publish/batch", &Value::from(vec![message; count]))
}

/// Asserts that a limit rejected the request, and that the response says when to retry.
#[track_caller]
fn assert_over(reply: &Reply, limit: &str) {
    let document = reply.expect_problem(429, limit);
    assert_eq!(document["type"], "urn:sprawl:problem:quota-exceeded");
    let header = reply.header("retry-after").expect("a Retry-After header");
    let seconds: u64 = header.parse().expect("a number of seconds");
    assert_eq!(document["retry_after"], seconds);
}

#[test]
fn rates_are_per_node_and_topics_and_bytes_per_cluster() {
    with_cluster(2, |nodes| {
        let first = nodes.client(0);
        let second = nodes.client(1);
        let quota = json!({
            "name": "q", "topics": ["a.>"], "publish_messages_per_second": 1, "max_topics": 1,
        });
        first.post("/quotas", &quota).expect_status(201);
        nodes.eventually("the quota is known", || second.get("/quotas/q").status == 200);
        first.put("/topics/a.1", &json!({"replication": 1})).ok();
        nodes.eventually("the topic is known", || second.get("/topics/a.1").status == 200);
        assert_over(&second.put("/topics/a.2", &json!({})), "max_topics");
        for client in [&first, &second] {
            publish(client, "a.1", 500).ok();
            assert_over(&publish(client, "a.1", 1), "publish_messages_per_second");
        }

        // One of the nodes has no replica, and learns the size from the other.
        first.put("/quotas/q", &json!({"max_stored_bytes": 20_000})).ok();
        for client in [&first, &second] {
            nodes.eventually("the stored bytes are measured", || {
                let problem = publish(client, "a.1", 1).json();
                problem["detail"].as_str().is_some_and(|text| text.contains("max_stored_bytes"))
            });
        }
    });
}
