//! Topics that split under load, and merge again when it ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use super::harness::{Client, Connection, Nodes, with_cluster};

/// The number of keys that the load is spread over.
const KEYS: usize = 50;
/// The pause of the publisher after each batch.
const PAUSE: Duration = Duration::from_millis(500);

/// Returns the number of key ranges. Checks that each hash is in exactly one.
#[track_caller]
fn key_ranges(topic: &Value) -> usize {
    let hash = |text: &Value| u64::from_str_radix(text.as_str()?, 16).ok();
    let mut ranges = Vec::new();
    for partition in topic["partitions"].as_array().expect("partitions") {
        let range = &partition["key_range"];
        ranges.extend(hash(&range["first"]).zip(hash(&range["last"])));
    }
    ranges.sort_unstable();
    assert_eq!(ranges[0].0, 0, "{topic}");
    assert_eq!(ranges[ranges.len() - 1].1, u64::MAX, "{topic}");
    assert!(ranges.windows(2).all(|pair| pair[0].1 + 1 == pair[1].0), "{topic}");
    ranges.len()
}

/// Waits until node `at` shows topic `t` with no pending move, and it satisfies `condition`.
#[track_caller]
fn settled(nodes: &Nodes, at: usize, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    nodes.eventually_some(what, || {
        let topic = nodes.client(at).get("/topics/t").json();
        (topic["moves"] == json!([]) && condition(&topic)).then_some(topic)
    })
}

#[track_caller]
fn hot_partitions(client: &Client) -> f64 {
    let samples = client.samples("sprawl_hot_partitions");
    samples.first().expect("the metric exists").1
}

/// Publishes batches with one message for each key to topic `t`, and accepts no rejection.
async fn publish(mut connection: Connection, is_stopped: Arc<AtomicBool>) {
    let message = |key| json!({"topic": "t", "key": format!("k{key}"), "payload": "x"});
    let batch: Value = (0..KEYS).map(message).collect();
    while !is_stopped.load(Ordering::Relaxed) {
        connection.send("POST", "/publish/batch", &batch).await.expect("the node responds").ok();
        tokio::time::sleep(PAUSE).await;
    }
}

/// Checks that topic `t` goes from one key range to three and back, and rejects no publish.
fn check_auto_split(nodes: &Nodes) {
    let client = nodes.client(0);
    let limits = json!({
        "min_partitions": 1, "max_partitions": 3, "split_messages_per_second": 5,
        "sustain": "2s", "merge_after": "3s",
    });
    client.request("PATCH", "/topics/t", &json!({"auto_split": limits})).ok();
    let is_stopped = Arc::new(AtomicBool::new(false));
    let publisher = nodes.spawn(publish(client.connection(), is_stopped.clone()));
    settled(nodes, 0, "three partitions", |topic| key_ranges(topic) == 3);
    for at in nodes.all() {
        settled(nodes, at, "a hot partition", |topic| {
            topic["partitions"][0]["hot"] == true && hot_partitions(&nodes.client(at)) > 0.0
        });
    }
    nodes.eventually("advice", || {
        let advice = client.get("/ai/recommendations").json();
        let is_about_t = |one: &Value| one["action"] == "hot_partition" && one["topic"] == "t";
        advice["recommendations"].as_array().is_some_and(|all| all.iter().any(is_about_t))
    });

    is_stopped.store(true, Ordering::Relaxed);
    nodes.join(publisher);
    let topic = settled(nodes, 0, "one key range", |topic| key_ranges(topic) == 1);
    assert_eq!(topic["config"]["partitions"], 3);
    nodes.eventually("no hot partition", || hot_partitions(&client) == 0.0);
}

#[test]
fn busy_topic_splits_to_its_limit_and_merges_when_idle() {
    // Placement gives each of three single replicas its own node of four, so the balancer has
    // nothing to move.
    with_cluster(4, |nodes| {
        nodes.client(0).put("/topics/t", &json!({"replication": 1, "routing": "range"})).ok();
        check_auto_split(nodes);
    });
}

#[test]
fn busy_replicated_topic_splits_into_its_spare_partitions() {
    // These splits add no partition, so the cluster stays balanced.
    with_cluster(3, |nodes| {
        nodes.client(0).put("/topics/t", &json!({"partitions": 3, "routing": "range"})).ok();
        nodes.wait_until_balanced();
        for partition in [2, 1] {
            let path = format!("/topics/t/partitions/{partition}/merge");
            nodes.client(0).post(&path, &Value::Null).ok();
            settled(nodes, 0, "the merge ends", |topic| key_ranges(topic) == partition);
        }
        check_auto_split(nodes);
    });
}
