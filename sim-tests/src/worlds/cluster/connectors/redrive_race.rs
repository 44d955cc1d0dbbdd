//! The clients that redrive a message into a compacted topic while its key gets a newer one.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::ConnectorsWorkload;
use super::operator::Operator;
use crate::invariants::connectors::check_redrives;
use crate::plan::SimRng;

const TOPIC: &str = "latest";
const DEAD_LETTERS: &str = "latest-rejected";
/// Longest time by which the newer message follows the start of the redrive.
const DELAY_MS_MAX: u64 = 100;

/// Runs until the workload stops. It uses three RNG streams from `stream` on.
pub(super) async fn race_redrives(shared: ConnectorsWorkload, stream: u64) {
    let mut rng = SimRng::new(shared.seed, stream);
    let [mut operator, mut publisher] = [1, 2].map(|at| Operator::new(&shared, stream + at));
    for topic in [TOPIC, DEAD_LETTERS] {
        let body = json!({"partitions": 1, "retention": null, "compaction": topic == TOPIC});
        operator.insist("PUT", &format!("/topics/{topic}"), &body).await;
    }
    let message = json!({"topic": TOPIC, "key": "k", "payload": "value"});
    let redrive = format!("/topics/{DEAD_LETTERS}/redrive");
    let all = json!({});
    while operator.next_round().await {
        let result = publisher.call("POST", "/publish", &message).await;
        let Some(offset) = result.ok().and_then(|body| body["offset"].as_u64()) else { continue };
        let letter = json!({"topic": DEAD_LETTERS, "key": "k", "payload": "value", "headers": {
            "Sprawl-Dead-Topic": TOPIC,
            "Sprawl-Dead-Partition": "0",
            "Sprawl-Dead-Offset": offset.to_string(),
        }});
        operator.call("POST", "/publish", &letter).await;
        let delay = Duration::from_millis(rng.log_range(1, DELAY_MS_MAX));
        tokio::join!(operator.call("POST", &redrive, &all), async {
            sleep(delay).await;
            publisher.call("POST", "/publish", &message).await
        });
        let path = format!("/topics/{TOPIC}/messages?offset={offset}");
        let result = operator.call("GET", &path, &Value::Null).await;
        let Some(page) = result.ok() else { continue };
        let messages = page["messages"].as_array().expect("a page has messages");
        check_redrives(&messages.iter().filter_map(origin).collect::<Vec<_>>(), &shared.findings);
    }
}

/// Returns the offset that a message first had. The substitute of a lost message has no key.
fn origin(message: &Value) -> Option<u64> {
    if !message["key"].is_string() {
        return None;
    }
    let offset = message["offset"].as_u64()?;
    match message["headers"]["Sprawl-Redriven-From"].as_str() {
        Some(from) => from.rsplit('/').next()?.parse().ok().filter(|first| *first < offset),
        None => Some(offset),
    }
}
