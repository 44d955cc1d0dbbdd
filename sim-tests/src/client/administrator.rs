//! The admin client: configures topics, purges messages, redrives dead letters, and deletes and
//! recreates a scratch topic and subscription.

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use sprawl_core::ids::{IdHash, Offset};
use sprawl_server::duration::moment;

use super::judge::read_letters;
use super::reader::{fetch, take_page};
use super::{Answer, Http, Phase, Shared, back_off, dead_letters_name, topic_name, topic_number};
use crate::history;
use crate::history::{Published, Terms, Try};
use crate::plan::{Administrator, Draw, Keeping};

const PATIENCE: Duration = Duration::from_secs(5);
/// Timeout of a redrive. It is long because a redrive must have finished before the next one is
/// requested.
const REDRIVE_PATIENCE: Duration = Duration::from_secs(60);
/// Maximum number of dead letters per redrive.
const REDRIVE_MAX: u64 = 20;
/// The name of the scratch topic and subscription.
const OWN: &str = "scratch";

/// Applies a topic's retention and compaction settings, retrying until it succeeds or the run ends.
pub(crate) async fn configure(shared: Shared, topic: u32, keeping: Keeping) {
    let mut http = Http::default();
    let retention = keeping.retention_ms.map(|span| format!("{span}ms"));
    let (bytes, compacts) = (keeping.retention_bytes, keeping.compacts);
    let body = json!({ "retention": retention, "retention_bytes": bytes, "compaction": compacts });
    let body = Bytes::from(body.to_string());
    let path = format!("/topics/{}", topic_name(topic));
    for n in 0.. {
        let answer = http.ask("PUT", &path, &[], body.clone(), PATIENCE).await;
        if answer.ok().is_some() || shared.phase() == Phase::Over {
            return;
        }
        tokio::time::sleep(back_off(n)).await;
    }
}

/// Performs random admin operations until the fault phase ends.
pub(crate) async fn administrate(shared: Shared, plan: Administrator, topics: u32, mut dice: Draw) {
    let mut http = Http::default();
    let (mut gone, mut redrives) = (Vec::new(), plan.redrives);
    for turn in 0u64.. {
        let pause = dice.range(1, 2 * plan.pause_ms);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        if shared.phase() != Phase::Chaos {
            return;
        }
        let topic = dice.range(0, u64::from(topics) - 1) as u32;
        match dice.range(0, 2) {
            0 if plan.purges => purge(&shared, &mut http, topic, &mut dice).await,
            1 if redrives => redrives = redrive(&shared, &mut http, topic, &mut dice).await,
            2 if plan.deletes => remake(&shared, &mut http, turn, &mut gone).await,
            _ => {}
        }
    }
}

/// Purges some of a topic's oldest messages.
async fn purge(shared: &Shared, http: &mut Http, topic: u32, dice: &mut Draw) {
    let (answer, asked) = fetch(shared, http, topic, "max=1", PATIENCE).await;
    let Some(body) = answer.ok() else { return };
    let page = take_page(shared, (topic, None), body, asked);
    let before = page.start + dice.range(0, (page.end - page.start.min(page.end)) / 2);
    // From now on the messages may be gone, regardless of the response.
    let asked = Offset(before);
    shared.history().purged.entry(topic).and_modify(|at| *at = asked.max(*at)).or_insert(asked);
    let path = format!("/topics/{}/messages?partition=0&before={before}", topic_name(topic));
    let answer = http.ask("DELETE", &path, &[], Bytes::new(), PATIENCE).await;
    let Some(body) = answer.ok() else { return };
    let start = body["partitions"][0]["start_offset"].as_u64().unwrap_or(0);
    if start < before {
        let detail = format!("topic {topic} was purged below offset {before}, but starts at {start}");
        shared.findings.violated("PurgedMeansGone", detail);
    }
    shared.history().count(history::PURGED, before - page.start.min(before));
}

/// Redrives the oldest dead letters of a topic. Returns whether another redrive may be requested.
async fn redrive(shared: &Shared, http: &mut Http, topic: u32, dice: &mut Draw) -> bool {
    let (_, letters) = read_letters(shared, http, topic, 0).await;
    let count = dice.range(1, REDRIVE_MAX).min(letters.len() as u64);
    if count == 0 {
        return true;
    }
    for letter in &letters {
        expect_again(shared, topic, letter);
    }
    let path = format!("/topics/{}/redrive", dead_letters_name(topic));
    let answer = http.post(&path, &json!({ "max": count }), REDRIVE_PATIENCE).await;
    shared.trace.client(&("redrive", topic, count, answer.ok().is_some()));
    let taken = answer.ok().and_then(|body| body["redriven"].as_u64()).unwrap_or(0);
    shared.history().count(history::REDRIVEN, taken);
    !matches!(answer, Answer::None)
}

/// Adds the message that redriving a dead letter would publish to the history. Its id is derived
/// from the dead letter's position, which is how the API guarantees that it is redriven only once.
fn expect_again(shared: &Shared, topic: u32, letter: &Value) {
    let (Some(offset), Some(stored)) = (letter["offset"].as_u64(), letter["timestamp"].as_str())
    else {
        return;
    };
    let time = moment(stored).map_or(0, |time| time.0);
    let place = format!("{} 0 {offset} {time}", dead_letters_name(topic));
    let id = format!("redriven-{:032x}", IdHash::of(place.as_bytes()).0);
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let ttl = letter["headers"]["Sprawl-Dead-Ttl"].as_str();
    let terms = Terms {
        ttl_ms: ttl.and_then(|ttl| ttl.strip_suffix("ms")?.parse().ok()),
        priority: letter["priority"].as_u64(),
        key: text(&letter["key"]),
        kind: text(&letter["headers"]["kind"]),
        poison: letter["headers"]["poison"] == "yes",
        ..Terms::default()
    };
    let payload = letter["payload"].as_str().unwrap_or_default().as_bytes().to_vec();
    let origin = letter["headers"]["Sprawl-Dead-Topic"].as_str().and_then(topic_number);
    let (topic, tries) = (origin.unwrap_or(topic), vec![Try::Unknown]);
    let sent_ms = shared.now_ms();
    let message = Published { topic, payload, terms, sent_ms, tries, ..Published::default() };
    shared.history().published.entry(id).or_insert(message);
}

/// Deletes, recreates and uses the scratch topic and subscription. Checks that no message in
/// `gone`, stored before a deletion, is delivered.
async fn remake(shared: &Shared, http: &mut Http, turn: u64, gone: &mut Vec<String>) {
    let id = format!("{OWN}-{turn}");
    let subscribe = json!({ "id": OWN, "topics": [OWN], "from": "earliest" });
    let publish = json!({ "topic": OWN, "id": id, "payload": "x" });
    let pull = format!("/subscriptions/{OWN}/messages?wait=1s");
    let mut stored = false;
    let steps = async {
        for path in [format!("/topics/{OWN}"), format!("/subscriptions/{OWN}")] {
            match http.ask("DELETE", &path, &[], Bytes::new(), PATIENCE).await {
                Answer::Came(200 | 404, _) => {}
                Answer::Came(..) | Answer::None => return None,
            }
        }
        http.post("/subscribe", &subscribe, PATIENCE).await.ok()?;
        http.post("/publish", &publish, PATIENCE).await.ok()?;
        stored = true;
        let pulled = http.get(&pull, PATIENCE).await.ok()?.clone();
        let ids = pulled["messages"].as_array()?.iter().filter_map(|one| one["id"].as_str());
        Some(ids.map(str::to_owned).collect::<Vec<_>>())
    };
    let ids = steps.await;
    shared.trace.client(&("remake", turn, &ids));
    shared.history().count(history::DELETED, u64::from(ids.is_some()));
    if let Some(other) = ids.iter().flatten().find(|other| gone.contains(other)) {
        let detail = format!("message {other} of a deleted topic was delivered to {OWN} in round {turn}");
        shared.findings.violated("PurgedMeansGone", detail);
    }
    gone.extend(stored.then_some(id));
}
