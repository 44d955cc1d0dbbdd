//! The admin client: configures topics, purges messages, redrives dead letters, and deletes and
//! recreates a scratch topic and subscription.

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use sprawl_core::ids::{IdHash, Offset};
use sprawl_server_formats::duration::parse_time;

use super::reader::{fetch, observe_page};
use super::verifier::read_dead_letters;
use super::{
    ClientContext, HttpClient, HttpResult, RunPhase, backoff, dead_letters_name, topic_name,
    topic_number,
};
use crate::history;
use crate::history::{AttemptOutcome, MessageAttributes, PublishedMessage};
use crate::plan::{AdminPlan, SimRng, TopicPlan};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a redrive. It is long because a redrive must have finished before the next one is
/// requested.
const REDRIVE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of dead letters per redrive.
const REDRIVE_MAX: u64 = 20;
/// The same in a plan with a greedy client. A redrive is one batch, and each of that client's
/// messages takes up to a tenth of the admission queue. The batch must fit in the half that the
/// client leaves, as any request does in the queue of a real node.
const GREEDY_REDRIVE_MAX: u64 = 3;
/// The name of the scratch topic and subscription.
const SCRATCH: &str = "scratch";

/// Applies a topic's retention and compaction settings, retrying until it succeeds or the run ends.
pub(crate) async fn configure(ctx: ClientContext, topic: u32, topic_plan: TopicPlan) {
    let mut http = HttpClient::default();
    let retention = topic_plan.retention_ms.map(|ms| format!("{ms}ms"));
    let bytes = topic_plan.retention_bytes;
    let compacts = topic_plan.compacts;
    let body = json!({ "retention": retention, "retention_bytes": bytes, "compaction": compacts });
    let body = Bytes::from(body.to_string());
    let path = format!("/topics/{}", topic_name(topic));
    for n in 0.. {
        let response = http.request("PUT", &path, &[], body.clone(), REQUEST_TIMEOUT).await;
        if response.ok().is_some() || ctx.phase() == RunPhase::Finished {
            return;
        }
        tokio::time::sleep(backoff(n)).await;
    }
}

/// Performs random admin operations until the fault phase ends.
pub(crate) async fn run_admin(
    ctx: ClientContext,
    plan: AdminPlan,
    topics: u32,
    has_greedy_client: bool,
    mut rng: SimRng,
) {
    let redrive_max = if has_greedy_client { GREEDY_REDRIVE_MAX } else { REDRIVE_MAX };
    let mut http = HttpClient::default();
    let mut gone = Vec::new();
    let mut redrives = plan.redrives;
    for round in 0u64.. {
        let pause = rng.range(1, 2 * plan.pause_ms);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        if ctx.phase() != RunPhase::Chaos {
            return;
        }
        let topic = rng.range(0, u64::from(topics) - 1) as u32;
        match rng.range(0, 2) {
            0 if plan.purges => purge(&ctx, &mut http, topic, &mut rng).await,
            1 if redrives => {
                redrives = redrive(&ctx, &mut http, topic, redrive_max, &mut rng).await
            }
            2 if plan.deletes => recreate_scratch(&ctx, &mut http, round, &mut gone).await,
            _ => {}
        }
    }
}

/// Purges some of a topic's oldest messages.
async fn purge(ctx: &ClientContext, http: &mut HttpClient, topic: u32, rng: &mut SimRng) {
    let (response, asked) = fetch(ctx, http, topic, "max=1", REQUEST_TIMEOUT).await;
    let Some(body) = response.ok() else { return };
    let page = observe_page(ctx, topic, None, body, asked);
    let before = page.start + rng.range(0, (page.end - page.start.min(page.end)) / 2);
    // From now on the messages may be gone, regardless of the response.
    let asked = Offset(before);
    ctx.history().purged.entry(topic).and_modify(|at| *at = asked.max(*at)).or_insert(asked);
    let path = format!("/topics/{}/messages?partition=0&before={before}", topic_name(topic));
    let response = http.request("DELETE", &path, &[], Bytes::new(), REQUEST_TIMEOUT).await;
    let Some(body) = response.ok() else { return };
    let start = body["partitions"][0]["start_offset"].as_u64().unwrap_or(0);
    if start < before {
        let detail =
            format!("topic {topic} was purged below offset {before}, but starts at {start}");
        ctx.findings.violated("PurgedMeansGone", detail);
    }
    ctx.history().count(history::PURGED, before - page.start.min(before));
}

/// Redrives the oldest dead letters of a topic. Returns false if the request got no response, in
/// which case no further redrive may be requested.
async fn redrive(
    ctx: &ClientContext,
    http: &mut HttpClient,
    topic: u32,
    count_max: u64,
    rng: &mut SimRng,
) -> bool {
    let (_, letters) = read_dead_letters(ctx, http, topic, 0).await;
    let count = rng.range(1, count_max).min(letters.len() as u64);
    if count == 0 {
        return true;
    }
    for letter in &letters {
        expect_redriven(ctx, topic, letter);
    }
    let path = format!("/topics/{}/redrive", dead_letters_name(topic));
    let response = http.post(&path, &json!({ "max": count, "to": "all" }), REDRIVE_TIMEOUT).await;
    ctx.trace.log_client(&("redrive", topic, count, response.ok().is_some()));
    let redriven = response.ok().and_then(|body| body["redriven"].as_u64()).unwrap_or(0);
    ctx.history().count(history::REDRIVEN, redriven);
    !matches!(response, HttpResult::NoResponse)
}

/// Registers in the history the message that redriving a dead letter would publish. The message's
/// id is derived from the dead letter's position, which is how the API guarantees a single redrive.
fn expect_redriven(ctx: &ClientContext, topic: u32, letter: &Value) {
    let (Some(offset), Some(stored)) = (letter["offset"].as_u64(), letter["timestamp"].as_str())
    else {
        return;
    };
    let time = parse_time(stored).map_or(0, |time| time.0);
    let position = format!("{} 0 {offset} {time}", dead_letters_name(topic));
    let id = format!("redriven-{:032x}", IdHash::of(position.as_bytes()).0);
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let ttl = letter["headers"]["Sprawl-Dead-Ttl"].as_str();
    let attributes = MessageAttributes {
        ttl_ms: ttl.and_then(|ttl| ttl.strip_suffix("ms")?.parse().ok()),
        priority: letter["priority"].as_u64(),
        key: text(&letter["key"]),
        kind: text(&letter["headers"]["kind"]),
        poison: letter["headers"]["poison"] == "yes",
        ..MessageAttributes::default()
    };
    let payload = letter["payload"].as_str().unwrap_or_default().as_bytes().to_vec();
    let origin = letter["headers"]["Sprawl-Dead-Topic"].as_str().and_then(topic_number);
    let topic = origin.unwrap_or(topic);
    let attempts = vec![AttemptOutcome::Unknown];
    let sent_ms = ctx.now_ms();
    let message = PublishedMessage {
        topic,
        payload,
        attributes,
        sent_ms,
        attempts,
        ..PublishedMessage::default()
    };
    ctx.history().published.entry(id).or_insert(message);
}

/// Deletes, recreates and uses the scratch topic and subscription. Checks that no message stored
/// before a deletion is delivered; `gone` collects the ids of those messages.
async fn recreate_scratch(
    ctx: &ClientContext,
    http: &mut HttpClient,
    round: u64,
    gone: &mut Vec<String>,
) {
    let id = format!("{SCRATCH}-{round}");
    let subscribe = json!({ "id": SCRATCH, "topics": [SCRATCH], "from": "earliest" });
    let publish = json!({ "topic": SCRATCH, "id": id, "payload": "x" });
    let pull = format!("/subscriptions/{SCRATCH}/messages?wait=1s");
    let mut stored = false;
    let steps = async {
        for path in [format!("/topics/{SCRATCH}"), format!("/subscriptions/{SCRATCH}")] {
            match http.request("DELETE", &path, &[], Bytes::new(), REQUEST_TIMEOUT).await {
                HttpResult::Response(200 | 404, _) => {}
                HttpResult::Response(..) | HttpResult::NoResponse => return None,
            }
        }
        http.post("/subscribe", &subscribe, REQUEST_TIMEOUT).await.ok()?;
        http.post("/publish", &publish, REQUEST_TIMEOUT).await.ok()?;
        stored = true;
        let pulled = http.get(&pull, REQUEST_TIMEOUT).await.ok()?.clone();
        let ids = pulled["messages"].as_array()?.iter().filter_map(|one| one["id"].as_str());
        Some(ids.map(str::to_owned).collect::<Vec<_>>())
    };
    let ids = steps.await;
    ctx.trace.log_client(&("remake", round, &ids));
    ctx.history().count(history::DELETED, u64::from(ids.is_some()));
    if let Some(other) = ids.iter().flatten().find(|other| gone.contains(other)) {
        let detail = format!(
            "message {other} of a deleted topic was delivered to {SCRATCH} in round {round}"
        );
        ctx.findings.violated("PurgedMeansGone", detail);
    }
    gone.extend(stored.then_some(id));
}
