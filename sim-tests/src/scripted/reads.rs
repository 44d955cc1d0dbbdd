//! The edges of a read: where it starts, where its next page starts, and where a query ends.

use std::time::Duration;

use serde_json::{Value, json};

use super::harness::{with_cluster, with_object_store};
use super::retention::compact_table;

/// The reads that use up a client's half of the read budget of 128 MiB. Each reserves up to 1 MB.
const STALLED_READS: usize = 100;
/// Together, these messages exceed the 256 KiB that a read gets however full the budget is.
const LARGE_MESSAGES: u64 = 5;
const LARGE_PAYLOAD_BYTES: usize = 64 << 10;

fn offsets_of(messages: &[Value]) -> Vec<u64> {
    messages.iter().map(|message| message["offset"].as_u64().expect("an offset")).collect()
}

#[test]
fn read_and_subscription_from_the_time_of_an_archived_message_start_with_it() {
    with_object_store(1, |nodes| {
        let client = nodes.client(0);
        let settings = json!({"compaction": true, "tier": "cloud", "retention": null});
        client.put("/topics/table", &settings).ok();
        for key in ["a", "a", "b", "c"] {
            client.post("/publish", &json!({"topic": "table", "key": key, "payload": key})).ok();
            // Each message gets a time of its own.
            nodes.advance(Duration::from_millis(100));
        }
        // Only evicted segments are compacted, so the messages are then in the object store alone.
        assert_eq!(compact_table(nodes, 0), [1, 2, 3]);

        for message in client.read_all("table") {
            let time = message["timestamp"].as_str().expect("a time");
            let expected = [message["offset"].as_u64().expect("an offset")];
            let read = client.get(&format!("/topics/table/messages?at={time}&max=1"));
            assert_eq!(offsets_of(&read.messages()), expected, "a read from {time}");

            let id = format!("from-{}", expected[0]);
            client.post("/subscribe", &json!({"id": id, "topics": ["table"], "from": time})).ok();
            let pull = client.get(&format!("/subscriptions/{id}/messages?max=1&wait=5s"));
            assert_eq!(offsets_of(&pull.messages()), expected, "a subscription from {time}");
        }
    });
}

#[test]
fn pages_that_the_read_budget_cuts_skip_no_message() {
    with_cluster(3, |nodes| {
        let others = ["a", "b", "c"];
        nodes.client(0).put("/topics/t", &json!({"partitions": 1})).ok();
        nodes.create_topics(others.map(str::to_owned));
        nodes.wait_until_balanced();
        let leaders = nodes.leaders();
        let client = nodes.client(leaders["t"]);
        let message = json!({"topic": "t", "payload": "x".repeat(LARGE_PAYLOAD_BYTES)});
        for _ in 0..LARGE_MESSAGES {
            client.post("/publish", &message).ok();
        }
        let all: Vec<u64> = (0..LARGE_MESSAGES).collect();
        let first_page = || offsets_of(&client.get("/topics/t/messages?offset=0").messages());
        assert_eq!(first_page(), all);

        // A read holds its part of the budget while it waits for a paused leader.
        let remote = others.into_iter().find(|topic| leaders[*topic] != leaders["t"]);
        let remote = remote.expect("a topic with another leader");
        nodes.pause(leaders[remote]);
        let path = format!("/topics/{remote}/messages?offset=0&max=1000");
        let stalled: Vec<_> =
            (0..STALLED_READS).map(|_| client.begin("GET", &path, &Value::Null)).collect();
        nodes.advance(Duration::from_millis(50));

        assert!(first_page().len() < all.len(), "the budget cuts the page");
        assert_eq!(offsets_of(&client.read_all("t")), all);
        nodes.resume(leaders[remote]);
        for read in stalled {
            nodes.join(read).expect("a response");
        }
    });
}

#[test]
fn query_over_a_gap_in_the_offsets_returns_no_row_beyond_its_position() {
    with_cluster(3, |nodes| {
        nodes.client(0).put("/topics/events", &json!({"partitions": 1})).ok();
        nodes.wait_until_balanced();
        let leader = nodes.leaders()["events"];
        // A commit takes a round trip, and the query reads at least one round trip after it has
        // found the end. The TTL is between one and two, so the messages below the end have then
        // expired, and the read passes over them to newer ones.
        nodes.set_latency(Duration::from_millis(150));
        let publish = |offset: u64| {
            let payload = json!({"n": offset}).to_string();
            let message = json!({"topic": "events", "payload": payload, "ttl": "500ms"});
            let task = nodes.client(leader).begin("POST", "/publish", &message);
            nodes.advance(Duration::from_millis(50));
            (offset, task)
        };
        let mut publishes: Vec<_> = (0..10).map(publish).collect();
        let select = json!({"sql": "SELECT n FROM events"});
        let query = nodes.client(leader + 1).begin("POST", "/sql", &select);
        publishes.extend((10..60).map(publish));
        for (offset, task) in publishes {
            assert_eq!(nodes.join(task).expect("a response").ok()["offset"], offset);
        }

        let result = nodes.join(query).expect("a response").ok();
        let end = result["positions"][0]["offset"].as_u64().expect("a position");
        assert!((1..50).contains(&end), "the query ends while messages arrive: {result}");
        for row in result["rows"].as_array().expect("a list of rows") {
            assert!(row["n"].as_u64().expect("a number") < end, "{result}");
        }
    });
}
