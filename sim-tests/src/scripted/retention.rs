//! Retention that overtakes a SQL job, and the compaction of tombstones and delayed messages.

use std::time::Duration;

use serde_json::{Value, json};

use super::harness::{Nodes, with_cluster, with_object_store};

/// The time for which tombstones stay: the local retention of the harness's object store. Without a
/// store, they stay for a day.
const TOMBSTONE_RETENTION: Duration = Duration::from_secs(600);

fn sql(nodes: &Nodes, statement: &str) {
    nodes.eventually(statement, || {
        nodes.client(0).post("/sql", &json!({"sql": statement})).status < 300
    });
}

fn publish(nodes: &Nodes, number: u64) {
    let payload = json!({"n": number}).to_string();
    let message = json!({"topic": "events", "id": number.to_string(), "payload": payload});
    nodes.eventually("a publish", || nodes.client(0).post("/publish", &message).status == 200);
}

fn wait_for_messages(nodes: &Nodes, topic: &str, count: usize) {
    nodes.eventually(&format!("{count} messages in {topic}"), || {
        let page = nodes.client(0).get(&format!("/topics/{topic}/messages?offset=0"));
        page.status == 200 && page.messages().len() == count
    });
}

fn wait_for_status(nodes: &Nodes, status: &str) {
    nodes.eventually(&format!("a {status} job"), || {
        nodes.client(0).get("/jobs/copies").json()["status"] == status
    });
}

fn restart_each_node(nodes: &Nodes) {
    for at in nodes.all() {
        nodes.kill(at);
        nodes.start(at);
        nodes.wait_until_healthy();
    }
}

/// Has the topic `table` compacted, and returns its offsets once the one at `removed` is gone.
#[track_caller]
pub(super) fn compact_table(nodes: &Nodes, removed: u64) -> Vec<u64> {
    let client = nodes.client(0);
    // A backup uploads the open segment. The topic's tier then has it evicted and compacted.
    client.post("/backup", &Value::Null).ok();
    nodes.eventually_some(&format!("compaction removes offset {removed}"), || {
        let offset_of = |message: &Value| message["offset"].as_u64().expect("an offset");
        let offsets: Vec<u64> = client.read_all("table").iter().map(offset_of).collect();
        (!offsets.contains(&removed)).then_some(offsets)
    })
}

#[test]
fn overtaken_job_stays_failed_across_failovers_until_it_is_resumed() {
    with_cluster(3, |nodes| {
        publish(nodes, 1);
        sql(nodes, "CREATE STREAM copies WITH (start = 'earliest') AS SELECT n FROM events");
        wait_for_messages(nodes, "copies", 1);
        sql(nodes, "PAUSE JOB copies");
        wait_for_status(nodes, "paused");
        publish(nodes, 2);
        nodes.client(0).put("/topics/events", &json!({"retention": "1s"})).ok();
        wait_for_messages(nodes, "events", 0);
        nodes.client(0).put("/topics/events", &json!({"retention": "1h"})).ok();
        // A paused task may still have the message in memory.
        restart_each_node(nodes);
        publish(nodes, 3);

        sql(nodes, "RESUME JOB copies");
        wait_for_status(nodes, "failed");
        restart_each_node(nodes);
        wait_for_status(nodes, "failed");
        wait_for_messages(nodes, "copies", 1);

        sql(nodes, "RESUME JOB copies");
        wait_for_messages(nodes, "copies", 2);
    });
}

#[test]
fn tombstone_outlasts_its_retention_while_an_older_value_is_delayed() {
    with_object_store(1, |nodes| {
        let client = nodes.client(0);
        let settings = json!({"compaction": true, "tier": "cloud", "retention": null});
        client.put("/topics/table", &settings).ok();
        let write = |offset: u64, mut message: Value| {
            message["topic"] = "table".into();
            assert_eq!(client.post("/publish", &message).ok()["offset"], offset);
        };
        write(0, json!({"key": "delayed", "payload": "x", "delay": "1h"}));
        write(1, json!({"key": "delayed"}));
        write(2, json!({"key": "plain", "payload": "x"}));
        write(3, json!({"key": "plain"}));
        // A compaction starts the retention only of tombstones that are older than its last entry.
        nodes.advance(Duration::from_secs(1));
        write(4, json!({"key": "other", "payload": "x"}));
        assert_eq!(compact_table(nodes, 2), [0, 1, 3, 4]);

        nodes.advance(TOMBSTONE_RETENTION + Duration::from_secs(10));
        // The next compaction waits until half of the topic's bytes are new.
        write(5, json!({"key": "other", "payload": "x".repeat(16 << 10)}));
        // The removal of the plain key's tombstone shows that both are old enough.
        assert_eq!(compact_table(nodes, 3), [0, 1, 5], "the delayed value must stay deleted");
    });
}

#[test]
fn delayed_message_supersedes_the_value_of_its_key_only_once_it_is_due() {
    with_object_store(1, |nodes| {
        let client = nodes.client(0);
        let settings = json!({"compaction": true, "tier": "cloud", "retention": null});
        client.put("/topics/table", &settings).ok();
        let write = |offset: u64, mut message: Value| {
            message["topic"] = "table".into();
            assert_eq!(client.post("/publish", &message).ok()["offset"], offset);
        };
        for (offset, key) in (0..).zip(["replaced", "deleted", "due", "expired", "plain"]) {
            write(offset, json!({"key": key, "payload": "old"}));
        }
        write(5, json!({"key": "replaced", "payload": "new", "delay": "2m"}));
        write(6, json!({"key": "deleted", "delay": "2m"}));
        write(7, json!({"key": "due", "payload": "new", "delay": "500ms"}));
        // An expired message is not read, and must not bring back the value that it has replaced.
        write(8, json!({"key": "expired", "payload": "new", "ttl": "500ms"}));
        nodes.advance(Duration::from_secs(1));
        write(9, json!({"key": "plain", "payload": "new"}));
        assert_eq!(compact_table(nodes, 4), [0, 1, 5, 6, 7, 9]);

        nodes.advance(Duration::from_secs(120));
        // The next compaction waits until half of the topic's bytes are new.
        write(10, json!({"key": "plain", "payload": "x".repeat(16 << 10)}));
        assert_eq!(compact_table(nodes, 9), [5, 6, 7, 10]);
    });
}

#[test]
fn delayed_message_outlasts_a_later_value_of_its_key_while_it_is_not_due() {
    with_object_store(1, |nodes| {
        let client = nodes.client(0);
        let settings = json!({"compaction": true, "tier": "cloud", "retention": null});
        client.put("/topics/table", &settings).ok();
        let write = |offset: u64, mut message: Value| {
            message["topic"] = "table".into();
            assert_eq!(client.post("/publish", &message).ok()["offset"], offset);
        };
        write(0, json!({"key": "delayed", "payload": "old", "delay": "1h"}));
        write(1, json!({"key": "delayed", "payload": "new"}));
        write(2, json!({"key": "plain", "payload": "old"}));
        write(3, json!({"key": "plain", "payload": "new"}));
        assert_eq!(compact_table(nodes, 2), [0, 1, 3]);
    });
}
