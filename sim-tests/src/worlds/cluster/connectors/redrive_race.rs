//! The clients that redrive a message into a compacted topic while its key gets a newer one. The
//! seed draws the number of the key's dead letters, and of the other messages that the redrive must
//! search.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::ConnectorsWorkload;
use super::operator::Operator;
use crate::invariants::connectors::check_redrives;
use crate::plan::SimRng;
use crate::worlds::cluster::steps::draw_size;

const TOPIC: &str = "latest";
const DEAD_LETTERS: &str = "latest-rejected";
const KEY: &str = "k";
/// The most messages with another key that follow the original of a dead letter.
const OTHERS_MAX: u64 = 5;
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
    let message = json!({"topic": TOPIC, "key": KEY, "payload": "value"});
    let other = json!({"topic": TOPIC, "key": "other", "payload": "value"});
    let redrive = format!("/topics/{DEAD_LETTERS}/redrive");
    let all = json!({});
    while operator.next_round().await {
        let mut first = None;
        for _ in 0..rng.pick(&[1, 1, 1, 2, 3]) {
            let result = publisher.call("POST", "/publish", &message).await;
            let Some(offset) = result.ok().and_then(|body| body["offset"].as_u64()) else { break };
            let letter = json!({"topic": DEAD_LETTERS, "key": KEY, "payload": "value", "headers": {
                "Sprawl-Dead-Topic": TOPIC,
                "Sprawl-Dead-Partition": "0",
                "Sprawl-Dead-Offset": offset.to_string(),
            }});
            operator.call("POST", "/publish", &letter).await;
            first.get_or_insert(offset);
        }
        let Some(offset) = first else { continue };
        for _ in 0..draw_size(&mut rng, OTHERS_MAX) {
            publisher.call("POST", "/publish", &other).await;
        }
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

/// Returns the offset that a message of [`KEY`] first had.
fn origin(message: &Value) -> Option<u64> {
    if message["key"] != KEY {
        return None;
    }
    let offset = message["offset"].as_u64()?;
    match message["headers"]["Sprawl-Redriven-From"].as_str() {
        Some(from) => from.rsplit('/').next()?.parse().ok().filter(|first| *first < offset),
        None => Some(offset),
    }
}
