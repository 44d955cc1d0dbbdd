//! Starts an operation on a backup, and follows it with a progress bar.

use std::time::Duration;

use anyhow::Context as _;
use reqwest::Method;
use serde_json::Value;

use super::{REQUEST_TIMEOUT, get};
use crate::client::{RequestError, RetryingClient};
use crate::output::{self, Format, plain};
use crate::progress;

const OPERATIONS: &str = "/backup-operations";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits for its turn, sends the request, and returns the operation once it has ended.
pub(super) async fn perform(
    client: &RetryingClient,
    method: Method,
    path: &str,
    body: Option<&Value>,
) -> anyhow::Result<Value> {
    loop {
        while let Some(other) = find(client, |it| it["status"] == "running").await? {
            let kind = plain(&other["kind"]);
            let name = plain(&other["backup"]);
            output::warn(&format!("waiting for the running {kind} of {name}"));
            follow(client, other).await?;
        }
        match client.request(method.clone(), path, body, REQUEST_TIMEOUT).await {
            // A schedule or another client has taken the turn meanwhile.
            Err(RequestError::Rejected(reason)) if reason.contains("one runs at a time") => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            started => return follow(client, started?).await,
        }
    }
}

/// Prints the outcome of an operation. Returns whether it did all of its work.
pub(super) fn report(ended: &Value, success: &str, format: Format) -> anyhow::Result<bool> {
    if format == Format::Json || ended["status"] == "complete" {
        output::result(ended, success, format)?;
    }
    Ok(warn_of_failures(ended))
}

/// Prints the error and the problems of an operation. Returns whether it has none.
pub(super) fn warn_of_failures(ended: &Value) -> bool {
    let listed: Vec<_> = ended["problems"].as_array().into_iter().flatten().map(plain).collect();
    listed.iter().for_each(|problem| output::warn(problem));
    let unlisted = ended["problem_count"].as_u64().unwrap_or(0).saturating_sub(listed.len() as u64);
    if unlisted > 0 {
        output::warn(&format!("and {unlisted} more problems"));
    }
    ended["error"].as_str().into_iter().for_each(output::warn);
    ended["status"] == "complete"
}

async fn follow(client: &RetryingClient, mut operation: Value) -> anyhow::Result<Value> {
    let bar = progress::byte_bar();
    let number = operation["number"].clone();
    while operation["status"] == "running" {
        bar.set_message(plain(&operation["phase"]));
        bar.set_length(operation["total_bytes"].as_u64().unwrap_or(0));
        bar.set_position(operation["done_bytes"].as_u64().unwrap_or(0));
        tokio::time::sleep(POLL_INTERVAL).await;
        let found = find(client, |it| it["number"] == number).await.with_context(|| {
            format!("operation {number} may still be running; see `sprawlctl backup operations`")
        })?;
        operation = found.with_context(|| format!("the record of operation {number} is gone"))?;
    }
    bar.finish_and_clear();
    Ok(operation)
}

async fn find(
    client: &RetryingClient,
    is_wanted: impl Fn(&Value) -> bool,
) -> anyhow::Result<Option<Value>> {
    let all = get(client, OPERATIONS).await?;
    Ok(all["operations"].as_array().into_iter().flatten().find(|it| is_wanted(it)).cloned())
}
