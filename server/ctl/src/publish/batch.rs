//! Sends messages to a node, alone or in batches, and retries those that it could not store yet.

use std::time::Duration;

use anyhow::{Context as _, anyhow};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use tokio::time::Instant;

use crate::client::{self, Client};
use crate::models::Problem;
use crate::output::plain;

/// The pause before the failed messages of a batch are sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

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
    let deadline = Instant::now() + patience;
    let mut results: Vec<anyhow::Result<Value>> =
        messages.iter().map(|_| Err(anyhow!("the node's response has no result"))).collect();
    let mut pending: Vec<usize> = (0..messages.len()).collect();
    // Once an attempt may have stored a message, a later rejection does not disprove that.
    let mut may_be_stored = vec![false; messages.len()];
    while !pending.is_empty() {
        let body: Value = pending.iter().map(|at| messages[*at].clone()).collect();
        let rest = deadline.saturating_duration_since(Instant::now());
        let sent =
            client.request(Method::POST, "/publish/batch", Some(&body), Duration::ZERO, rest);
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
            if client::is_retryable(status) && Instant::now() + RETRY_PAUSE < deadline {
                pending.push(at);
            }
        }
        if !pending.is_empty() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
    Some(results)
}

/// Posts a message or an atomic batch, with retries for up to `patience`. Errors name `subject`.
pub(super) async fn send(
    client: &Client,
    path: &str,
    body: &Value,
    subject: &str,
    patience: Duration,
) -> anyhow::Result<Value> {
    let result = client.request(Method::POST, path, Some(body), Duration::ZERO, patience);
    let response = match result.await {
        Err(failure) if client.found_no_node() => return Err(failure.into()),
        result => result.with_context(|| format!("{subject} may not have been stored"))?,
    };
    if response.status.is_success() {
        return Ok(response.body);
    }
    Err(failure(subject, is_outcome_unknown(&response.body), &response.detail()))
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
