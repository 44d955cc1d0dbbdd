//! Sends messages to a node, alone or in batches, and retries those that it could not store yet.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use reqwest::{Method, StatusCode};
use serde_json::Value;

use crate::client::{self, Client, NodeResponse};
use crate::models::Problem;
use crate::output::plain;

/// The time that a batch may take without making the next one smaller.
const SLOW_BATCH: Duration = Duration::from_secs(2);

/// The number of messages in the next batch, which grows while the node answers quickly.
///
/// A quota admits a whole batch, and then refuses requests until the batch is paid for. After a
/// large batch, that would take longer than the next one is retried.
pub(super) struct BatchSize {
    next: AtomicUsize,
    max: usize,
}

impl BatchSize {
    pub(super) fn new(max: usize) -> Self {
        Self { next: AtomicUsize::new(1), max }
    }

    pub(super) fn get(&self) -> usize {
        self.next.load(Ordering::Relaxed)
    }

    /// Notes the time that a batch of `count` messages took.
    pub(super) fn record(&self, count: usize, elapsed: Duration) {
        let next = if elapsed < SLOW_BATCH { count * 2 } else { count / 2 };
        self.next.store(next.clamp(1, self.max), Ordering::Relaxed);
    }
}

/// Publishes messages in order, and returns the result of each.
pub(super) async fn publish(
    client: &Client,
    messages: &[Value],
    patience: Duration,
) -> Vec<anyhow::Result<Value>> {
    let mut results = Vec::with_capacity(messages.len());
    let mut parts = vec![messages];
    while let Some(part) = parts.pop() {
        if let [message] = part {
            results.push(send(client, "/publish", message, &subject(message), patience).await);
        } else if let Some(part_results) = publish_part(client, part, patience).await {
            results.extend(part_results);
        } else {
            let (first, second) = part.split_at(part.len() / 2);
            parts.extend([second, first]);
        }
    }
    results
}

/// Publishes one batch. Returns `None` if it is too large for the node.
async fn publish_part(
    client: &Client,
    messages: &[Value],
    patience: Duration,
) -> Option<Vec<anyhow::Result<Value>>> {
    let mut results: Vec<anyhow::Result<Value>> =
        messages.iter().map(|_| Err(anyhow!("the node's response has no result"))).collect();
    let mut pending: Vec<usize> = (0..messages.len()).collect();
    // Once an attempt may have stored a message, a later rejection does not disprove that.
    let mut may_be_stored = vec![false; messages.len()];
    while !pending.is_empty() {
        let body: Value = pending.iter().map(|at| messages[*at].clone()).collect();
        let sent =
            client.request(Method::POST, "/publish/batch", Some(&body), Duration::ZERO, patience);
        let response = match sent.await {
            Ok(response) => response,
            Err(cause) => {
                for at in pending {
                    results[at] = Err(match client.found_no_node() {
                        true => anyhow!("{cause}"),
                        false => failure(&subject(&messages[at]), true, &cause.to_string()),
                    });
                }
                break;
            }
        };
        if response.status == StatusCode::PAYLOAD_TOO_LARGE {
            return None;
        }
        if !response.status.is_success() {
            let is_unknown = is_outcome_unknown(&response.body);
            for at in pending {
                let subject = subject(&messages[at]);
                let may_be_stored = is_unknown || may_be_stored[at];
                results[at] = Err(failure(&subject, may_be_stored, &response.detail()));
            }
            break;
        }
        let outcomes = response.body.as_array().into_iter().flatten();
        for (at, outcome) in std::mem::take(&mut pending).into_iter().zip(outcomes) {
            // Only a problem has a number as its status.
            let problem = Problem::read(outcome);
            let Some(status) = problem.status else {
                results[at] = Ok(outcome.clone());
                continue;
            };
            may_be_stored[at] |= is_outcome_unknown(outcome);
            let detail = problem.detail.unwrap_or_default();
            results[at] = Err(failure(&subject(&messages[at]), may_be_stored[at], detail));
            if client::is_retryable(status) {
                pending.push(at);
            }
        }
        pending.retain(|at| !is_overtaken(*at, messages, &results));
        if pending.is_empty() {
            break;
        }

        // The first message goes alone, because only the failure of a whole request makes the
        // client honour `Retry-After` and try the other nodes. The rest wait for its result.
        let first = pending.remove(0);
        let subject = subject(&messages[first]);
        let sent = post(client, "/publish", &messages[first], &subject, patience).await;
        let has_given_up = sent.as_ref().ok().is_none_or(NodeResponse::is_retryable);
        results[first] =
            sent.and_then(|response| result_of(response, &subject, may_be_stored[first]));
        if has_given_up {
            break;
        }
    }
    Some(results)
}

/// Whether a later message of the same key is stored. A retry would then break the key's order.
fn is_overtaken(at: usize, messages: &[Value], results: &[anyhow::Result<Value>]) -> bool {
    let key = &messages[at]["key"];
    let mut later = messages.iter().zip(results).skip(at + 1);
    !key.is_null() && later.any(|(message, result)| result.is_ok() && message["key"] == *key)
}

/// Posts a message or an atomic batch, with retries for up to `patience`. Errors name `subject`.
pub(super) async fn send(
    client: &Client,
    path: &str,
    body: &Value,
    subject: &str,
    patience: Duration,
) -> anyhow::Result<Value> {
    result_of(post(client, path, body, subject, patience).await?, subject, false)
}

async fn post(
    client: &Client,
    path: &str,
    body: &Value,
    subject: &str,
    patience: Duration,
) -> anyhow::Result<NodeResponse> {
    match client.request(Method::POST, path, Some(body), Duration::ZERO, patience).await {
        Err(failure) if client.found_no_node() => Err(failure.into()),
        result => result.with_context(|| format!("{subject} may not have been stored")),
    }
}

/// Interprets a response. `may_be_stored` is what earlier attempts have shown.
fn result_of(response: NodeResponse, subject: &str, may_be_stored: bool) -> anyhow::Result<Value> {
    if response.status.is_success() {
        return Ok(response.body);
    }
    let may_be_stored = may_be_stored || is_outcome_unknown(&response.body);
    Err(failure(subject, may_be_stored, &response.detail()))
}

fn subject(message: &Value) -> String {
    format!("message {}", plain(&message["id"]))
}

fn is_outcome_unknown(problem: &Value) -> bool {
    Problem::read(problem).stored != Some("no")
}

fn failure(subject: &str, may_be_stored: bool, detail: &str) -> anyhow::Error {
    let stored = if may_be_stored { "may not have been stored" } else { "was not stored" };
    anyhow!("{subject} {stored}: {detail}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_later_stored_message_of_the_same_key_overtakes() {
        let keys = [Some("a"), Some("b"), Some("b"), None, Some("a"), None];
        let messages = keys.map(|key| json!({"key": key}));
        let results = [false, true, false, false, true, true]
            .map(|is_stored| is_stored.then_some(Value::Null).context("not stored"));
        let overtaken = [0, 2, 3].map(|at| is_overtaken(at, &messages, &results));
        assert_eq!(overtaken, [true, false, false]);
    }

    #[test]
    fn batches_grow_while_they_are_fast_and_shrink_when_they_are_slow() {
        let size = BatchSize::new(6);
        let mut sizes = vec![size.get()];
        for elapsed in [[Duration::ZERO; 3], [SLOW_BATCH; 3]].concat() {
            size.record(size.get(), elapsed);
            sizes.push(size.get());
        }
        assert_eq!(sizes, [1, 2, 4, 6, 3, 1, 1]);
    }
}
