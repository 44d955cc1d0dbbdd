//! Starts an operation on a backup, and follows it with a progress bar.

use std::time::Duration;

use anyhow::Context as _;
use reqwest::Method;
use serde_json::{Value, json};

use super::{REQUEST_TIMEOUT, get};
use crate::client::{RequestError, RetryingClient};
use crate::output::{self, Format, plain};
use crate::{models, progress};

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
        let newest = newest_number(client).await?;
        while let Some(other) = find(client, models::Operation::is_running).await? {
            let running = models::Operation::read(&other);
            let kind = plain(&running.kind);
            let name = plain(&running.backup);
            output::warn(&format!("waiting for the running {kind} of {name}"));
            follow(client, other).await?;
        }
        match client.request(method.clone(), path, body, REQUEST_TIMEOUT).await {
            Err(conflict @ RequestError::Conflict(_)) => {
                // Try again only if a schedule or another client has taken the turn meanwhile.
                tokio::time::sleep(POLL_INTERVAL).await;
                if newest_number(client).await? == newest {
                    return Err(conflict.into());
                }
            }
            started => return follow(client, started?).await,
        }
    }
}

/// Prints the outcome of an operation. Returns whether it did all of its work.
pub(super) fn report(ended: &Value, success: &str, format: Format) -> anyhow::Result<bool> {
    let operation = models::Operation::read(ended);
    if format == Format::Json || operation.is_complete() {
        output::result(ended, success, format)?;
    }
    Ok(warn_of_failures(&operation))
}

/// Prints the error and the problems of an operation. Returns whether it has none.
pub(super) fn warn_of_failures(ended: &models::Operation) -> bool {
    for problem in &ended.problems {
        output::warn(problem);
    }
    let unlisted = ended.problem_count.unwrap_or(0).saturating_sub(ended.problems.len() as u64);
    if unlisted > 0 {
        output::warn(&format!("and {unlisted} more problems"));
    }
    if let Some(error) = &ended.error {
        output::warn(error);
    }
    ended.is_complete()
}

async fn follow(client: &RetryingClient, mut record: Value) -> anyhow::Result<Value> {
    let bar = progress::byte_bar();
    let mut operation = models::Operation::read(&record);
    let number = json!(operation.number);
    while operation.is_running() {
        bar.set_message(plain(&operation.phase));
        bar.set_length(operation.total_bytes);
        bar.set_position(operation.done_bytes);
        tokio::time::sleep(POLL_INTERVAL).await;
        let found = find(client, |it| it.number == operation.number).await.with_context(|| {
            format!("operation {number} may still be running; see `sprawlctl backup operations`")
        })?;
        record = found.with_context(|| format!("the record of operation {number} is gone"))?;
        operation = models::Operation::read(&record);
    }
    bar.finish_and_clear();
    Ok(record)
}

/// Returns the number of the operation that began last, if there is one.
async fn newest_number(client: &RetryingClient) -> anyhow::Result<Option<u64>> {
    let list = models::OperationList::read(&get(client, OPERATIONS).await?);
    Ok(list.operations.iter().filter_map(|record| models::Operation::read(record).number).max())
}

async fn find(
    client: &RetryingClient,
    is_wanted: impl Fn(&models::Operation) -> bool,
) -> anyhow::Result<Option<Value>> {
    let list = models::OperationList::read(&get(client, OPERATIONS).await?);
    Ok(list.operations.into_iter().find(|record| is_wanted(&models::Operation::read(record))))
}
