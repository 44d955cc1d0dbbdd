//! The reading client: fetches messages without a subscription, by offset, time or id.

use std::time::Duration;

use serde_json::Value;
use sprawl_core::ids::Offset;
use sprawl_server_formats::duration::rfc3339;
use tokio::time::Instant;

use super::{ClientContext, HttpClient, HttpResult, RunPhase, topic_name};
use crate::env::clock;
use crate::history;
use crate::history::{RequestWindow, TimeLookup};
use crate::invariants::{FetchPage, check_page};
use crate::plan::SimRng;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two lookups while the node is down. It is shorter than most syncs.
const RESTART_POLL: Duration = Duration::from_millis(5);
/// The timeout of those lookups. A node retries a held read ever more rarely, so a single patient
/// one would miss the moment at which a partition has a leader that does not serve yet.
const RESTART_TIMEOUT: Duration = Duration::from_millis(50);

/// Performs random reads until the fault phase ends.
pub(crate) async fn read(ctx: ClientContext, topics: u32, mut rng: SimRng) {
    let mut http = HttpClient::default();
    while ctx.phase() == RunPhase::Chaos {
        let pause = rng.log_range(50, 2_000);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        let topic = rng.range(0, u64::from(topics) - 1) as u32;
        match rng.range(0, 9) {
            0 => by_time(&ctx, &mut http, topic, &mut rng).await,
            1 => by_id(&ctx, &mut http, &mut rng).await,
            _ => by_offset(&ctx, &mut http, topic, &mut rng).await,
        }
        look_up_destroyed(&ctx, &mut http, pause).await;
    }
}

async fn by_offset(ctx: &ClientContext, http: &mut HttpClient, topic: u32, rng: &mut SimRng) {
    let from = rng.log_range(1, 2_000) - 1;
    let max = rng.log_range(1, 100);
    let wait = rng.pick(&["0", "300ms", "2s"]);
    let query = format!("offset={from}&max={max}&wait={wait}");
    let (response, window) = fetch(ctx, http, topic, &query, REQUEST_TIMEOUT).await;
    if let Some(body) = response.ok() {
        observe_page(ctx, topic, Some(from), body, window);
    } else if matches!(response, HttpResult::NoResponse) && rng.percent(70) {
        await_restart(ctx, http).await;
    }
}

/// Looks up the newest stored message until the node answers, which may be before it has recovered.
async fn await_restart(ctx: &ClientContext, http: &mut HttpClient) {
    let newest = {
        let history = ctx.history();
        let stored = history.published.iter().filter(|(_, message)| message.position().is_some());
        let found = stored.max_by_key(|(_, message)| message.sent_ms);
        found.map(|(id, message)| (id.clone(), message.topic))
    };
    let Some((id, topic)) = newest else { return };
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    while ctx.phase() == RunPhase::Chaos && Instant::now() < deadline {
        if look_up(ctx, http, &id, topic, RESTART_TIMEOUT).await {
            return;
        }
        tokio::time::sleep(RESTART_POLL).await;
    }
}

/// Reads the messages stored at or after a random time in the run.
async fn by_time(ctx: &ClientContext, http: &mut HttpClient, topic: u32, rng: &mut SimRng) {
    let time_ms = rng.range(0, ctx.now_ms());
    let at = rfc3339(clock::wall(time_ms));
    let query = format!("at={at}&max=10");
    let (response, window) = fetch(ctx, http, topic, &query, REQUEST_TIMEOUT).await;
    let Some(body) = response.ok() else { return };
    let page = observe_page(ctx, topic, None, body, window);
    let mut history = ctx.history();
    let start = Offset(page.start);
    let found = Offset(page.from);
    history.time_lookups.push(TimeLookup { topic, time_ms, start, found, at_ms: window.to_ms });
    history.count(history::FOUND_BY_TIME, u64::from(!page.messages.is_empty()));
}

/// Looks up a message that is known to be stored.
async fn by_id(ctx: &ClientContext, http: &mut HttpClient, rng: &mut SimRng) {
    let candidate = {
        let history = ctx.history();
        let last = history.published.len().saturating_sub(1) as u64;
        let mut from = history.published.iter().skip(rng.range(0, last) as usize);
        let found = from.find(|(_, message)| message.position().is_some());
        found.map(|(id, message)| (id.clone(), message.topic))
    };
    let Some((id, topic)) = candidate else { return };
    look_up(ctx, http, &id, topic, REQUEST_TIMEOUT).await;
}

/// Looks up a message whose entry a fault has destroyed, if there is one. Random lookups seldom
/// meet these, and a recovery cannot read their ids (rule P8a).
async fn look_up_destroyed(ctx: &ClientContext, http: &mut HttpClient, pick: u64) {
    let ids = ctx.findings.lock().log.destroyed_ids();
    let Some(id) = (pick as usize).checked_rem(ids.len()).map(|at| &ids[at]) else { return };
    let Some(topic) = ctx.history().published.get(id).map(|message| message.topic) else { return };
    look_up(ctx, http, id, topic, REQUEST_TIMEOUT).await;
}

/// Checks the lookup of a stored message. Returns whether the node has answered.
async fn look_up(
    ctx: &ClientContext,
    http: &mut HttpClient,
    id: &str,
    topic: u32,
    timeout: Duration,
) -> bool {
    let (response, window) = fetch(ctx, http, topic, &format!("id={id}"), timeout).await;
    if matches!(response, HttpResult::Response(404, _)) {
        ctx.history().failed_id_lookups.push((id.to_owned(), window.to_ms));
    }
    let messages = response.ok().and_then(|body| body["messages"].as_array());
    for message in messages.into_iter().flatten() {
        let seen = ctx.observe(message, window);
        if let Some(other) = seen.filter(|seen| seen.id != id) {
            let detail = format!("a lookup of id {id} returned message {}", other.id);
            ctx.findings.violated("NoPhantom", detail);
        }
        ctx.history().count(history::FOUND_BY_ID, 1);
    }
    !matches!(response, HttpResult::NoResponse)
}

/// Fetches messages of a topic.
pub(super) async fn fetch(
    ctx: &ClientContext,
    http: &mut HttpClient,
    topic: u32,
    query: &str,
    timeout: Duration,
) -> (HttpResult, RequestWindow) {
    let window = ctx.begin_request();
    let path = format!("/topics/{}/messages?{query}", topic_name(topic));
    let response = http.get(&path, timeout).await;
    (response, ctx.end_request(window))
}

/// Parses, checks and records a fetch response. If no offset was requested, the page starts at its
/// first message.
pub(super) fn observe_page(
    ctx: &ClientContext,
    topic: u32,
    from: Option<u64>,
    body: &Value,
    window: RequestWindow,
) -> FetchPage {
    let messages = body["messages"].as_array().map_or(&[][..], Vec::as_slice);
    let messages: Vec<_> =
        messages.iter().filter_map(|message| ctx.observe(message, window)).collect();
    let number = |field: &str| body[field].as_u64().unwrap_or(0);
    let next = number("next_offset");
    let first = messages.first().map_or(next, |seen| seen.offset.0);
    let start = number("start_offset");
    let end = number("end_offset");
    let page = FetchPage { topic, from: from.unwrap_or(first), messages, next, start, end };
    check_page(&mut ctx.history(), &page, window, &ctx.findings);
    page
}
