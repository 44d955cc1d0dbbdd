//! RedrivenOnce: a redrive that has failed halfway is repeated.
//!
//! The topic refuses the first copy and stores the others, so no letter is removed. It then grows,
//! which sends keys to another partition. Some runs first wait until no dedup window can help.

use std::time::Duration;

use serde_json::{Value, json};
use sprawl_core::broker::log::WINDOW_MILLIS_MAX;
use tokio::time::sleep;

use super::operator::Operator;
use super::redrive_chosen::answer;
use crate::client::HttpResult;
use crate::invariants::wording;

const LETTERS: usize = 8;
/// The share of runs that wait for the end of the dedup window, which is long for a run.
const WAITING_PERCENT: u64 = 25;
const WAIT_STEP_MILLIS: u64 = 10_000;
const TOPIC: &str = "/topics/repeated";
const REDRIVE: &str = "/topics/repeated-rejected/redrive";

pub(super) async fn repeat_failed_redrive(client: &mut Operator) {
    let config =
        json!({"partitions": 1, "routing": "modulo", "max_message_bytes": 1024, "retention": null});
    client.insist("PUT", TOPIC, &config).await;
    let config = json!({"partitions": 1, "retention": null});
    client.insist("PUT", "/topics/repeated-rejected", &config).await;
    let keys: Vec<String> = (0..LETTERS).map(|number| number.to_string()).collect();
    for key in &keys {
        let payload = "x".repeat(if key == "0" { 1025 } else { 1 });
        let letter = json!({
            "topic": "repeated-rejected", "id": key, "key": key, "payload": payload,
            "headers": {"Sprawl-Dead-Topic": "repeated"},
        });
        client.insist("POST", "/publish", &letter).await;
    }
    let oldest = json!({});
    while !matches!(client.call("POST", REDRIVE, &oldest).await, HttpResult::Response(..500, _)) {
        client.next_round().await;
    }
    // Saved plans from before the reminders keep their length.
    if client.shared.plan.reminders && client.rng.percent(WAITING_PERCENT) {
        for _ in 0..=WINDOW_MILLIS_MAX / WAIT_STEP_MILLIS {
            sleep(Duration::from_millis(WAIT_STEP_MILLIS)).await;
            client.shared.state().waited_steps += 1;
        }
    }
    client.insist("PATCH", TOPIC, &json!({"partitions": 2, "max_message_bytes": 2048})).await;
    while answer(client, "POST", REDRIVE, &oldest).await["left"] != 0 {}
    let mut stored = read_keys(client, 0).await;
    stored.extend(read_keys(client, 1).await);
    stored.sort_unstable();
    if stored != keys {
        let detail =
            format!("after a repeated redrive, the topic holds {}", wording::list(&stored));
        client.shared.findings.violated("RedrivenOnce", detail);
    }
}

async fn read_keys(client: &mut Operator, partition: u32) -> Vec<String> {
    let mut keys = Vec::new();
    loop {
        let path = format!("{TOPIC}/messages?partition={partition}&offset={}", keys.len());
        let page = answer(client, "GET", &path, &Value::Null).await;
        let messages = page["messages"].as_array().expect("a page has messages");
        if messages.is_empty() {
            return keys;
        }
        keys.extend(messages.iter().map(|it| it["key"].as_str().unwrap_or_default().to_owned()));
    }
}
