//! The client for the final checks: probes that topics accept messages again, and reads back their
//! messages and dead letters.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use sprawl_core::ids::Offset;

use super::reader::{fetch, observe_page};
use super::{ClientContext, HttpClient, HttpResult, dead_letters_name, topic_name};
use crate::history::{AttemptOutcome, DeadLetter, PublishedMessage};
use crate::invariants::{ReadBack, check_letter};

/// Timeout of a request after healing.
const HEALED_TIMEOUT: Duration = Duration::from_secs(15);

/// Publishes to a topic until it accepts the message or `limit` passes. Returns whether it was
/// accepted.
pub(crate) async fn probe(ctx: &ClientContext, topic: u32, limit: Duration) -> bool {
    let started = tokio::time::Instant::now();
    let mut http = HttpClient::default();
    let id = format!("probe-{topic}");
    let body = json!({ "topic": topic_name(topic), "id": id, "payload": "probe" });
    let payload = b"probe".to_vec();
    let attempts = vec![AttemptOutcome::Unknown];
    let sent_ms = ctx.now_ms();
    let message =
        PublishedMessage { topic, payload, sent_ms, attempts, ..PublishedMessage::default() };
    ctx.history().published.insert(id, message);
    while started.elapsed() < limit {
        if http.post("/publish", &body, HEALED_TIMEOUT).await.ok().is_some() {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    false
}

/// Reads a topic from start to end. A corrupt entry gives status 500, after which the read goes on
/// with the next acknowledged message. A missing topic gives 404.
/// Any other failure violates `EveryRequestResolves`.
pub(crate) async fn read_back(ctx: &ClientContext, topic: u32) -> ReadBack {
    let mut http = HttpClient::default();
    let mut back = ReadBack::default();
    let acknowledged = acknowledged_offsets(ctx, topic);
    let mut from = 0;
    loop {
        let query = format!("offset={from}&max=1000");
        let (response, window) = fetch(ctx, &mut http, topic, &query, HEALED_TIMEOUT).await;
        let Some(body) = response.ok() else {
            match response {
                HttpResult::Response(500, _) => {
                    back.unreadable.insert(Offset(from));
                    back.at_ms = window.to_ms;
                    if let Some(next) = acknowledged.range(from + 1..).next() {
                        from = *next;
                        continue;
                    }
                    back.is_end_unreadable = true;
                }
                HttpResult::Response(404, _) => {}
                other => {
                    let detail =
                        format!("failed to read back topic {topic} at offset {from}: {other}");
                    ctx.findings.violated("EveryRequestResolves", detail);
                }
            }
            return back;
        };
        let page = observe_page(ctx, topic, Some(from), body, window);
        back.messages.extend(page.messages);
        back.start = Offset(page.start);
        back.at_ms = window.to_ms;
        if page.next >= page.end || page.next <= from {
            if page.next != page.end {
                let next = page.next;
                let end = page.end;
                let detail =
                    format!("reading topic {topic} stopped at offset {next}, but its end is {end}");
                ctx.findings.violated("EveryRequestResolves", detail);
            }
            return back;
        }
        from = page.next;
    }
}

fn acknowledged_offsets(ctx: &ClientContext, topic: u32) -> BTreeSet<u64> {
    let history = ctx.history();
    let messages = history.published.values().filter(|message| message.topic == topic);
    let positions =
        messages.flat_map(|one| one.position().into_iter().chain(one.sequence_positions()));
    positions.map(|(_, offset)| offset.0).collect()
}

/// Records a topic's current start offset in the history.
pub(crate) async fn refresh_start_offset(ctx: &ClientContext, topic: u32) {
    let mut http = HttpClient::default();
    let (response, window) = fetch(ctx, &mut http, topic, "max=1", HEALED_TIMEOUT).await;
    if let Some(body) = response.ok() {
        observe_page(ctx, topic, None, body, window);
    }
}

/// Reads and checks a topic's dead letters, starting at `from`. Returns the next offset and the
/// dead letters.
pub(crate) async fn read_dead_letters(
    ctx: &ClientContext,
    http: &mut HttpClient,
    topic: u32,
    mut from: u64,
) -> (u64, Vec<Value>) {
    let mut dead_letters = Vec::new();
    loop {
        let topic = dead_letters_name(topic);
        let path = format!("/topics/{topic}/messages?offset={from}&max=1000");
        let response = http.get(&path, HEALED_TIMEOUT).await;
        let Some(body) = response.ok() else {
            return (from, dead_letters);
        };
        for message in body["messages"].as_array().into_iter().flatten() {
            check_dead_letter(ctx, message);
            dead_letters.push(message.clone());
        }
        let next = body["next_offset"].as_u64();
        let end = body["end_offset"].as_u64();
        let next = next.unwrap_or(from);
        if next <= from || Some(next) >= end {
            return (next.max(from), dead_letters);
        }
        from = next;
    }
}

fn check_dead_letter(ctx: &ClientContext, message: &Value) {
    let Some(letter) = parse_dead_letter(message) else {
        let detail = format!("malformed dead letter: {message}");
        return ctx.findings.violated("NoPhantom", detail);
    };
    ctx.trace.log_client(&(&letter.id, letter.letter_offset, &letter.subscription));
    check_letter(&mut ctx.history(), letter, &ctx.findings);
}

fn parse_dead_letter(message: &Value) -> Option<DeadLetter> {
    let header = |name: &str| message["headers"][format!("Sprawl-Dead-{name}")].as_str();
    Some(DeadLetter {
        letter_offset: message["offset"].as_u64()?,
        topic: super::topic_number(header("Topic")?)?,
        offset: header("Offset")?.parse().ok()?,
        id: header("Id")?.to_owned(),
        subscription: header("Subscription")?.to_owned(),
        payload: message["payload"].as_str()?.as_bytes().to_vec(),
    })
}
