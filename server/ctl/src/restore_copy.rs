//! The last step of `sprawlctl restore`: waits until the restored topics have copied the objects of
//! their source.

use std::time::Duration;

use indicatif::{HumanBytes, ProgressBar};
use reqwest::Method;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::client::{RequestError, RetryingClient};
use crate::{models, output};

/// The first pause between two rounds of requests. It doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The time that a node may take to look at all partitions of a topic.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// The longest wait without progress.
const STALL_MAX: Duration = Duration::from_secs(600);
/// The same, if every remaining topic reports a failure.
const FAILURE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Waits until no topic needs the archive of its source. Returns `false`, after a warning for each
/// remaining topic, if the copying makes no progress.
pub(crate) async fn await_copies(
    client: &RetryingClient,
    mut topics: Vec<String>,
) -> anyhow::Result<bool> {
    let spinner = ProgressBar::new_spinner();
    let mut pause = PAUSE_MIN;
    let mut latest = None;
    let mut changed = Instant::now();
    loop {
        let remaining = remaining(client, topics).await?;
        let bytes: u64 = remaining.iter().filter_map(|(_, left)| left.bytes_left).sum();
        let partitions: u64 = remaining.iter().filter_map(|(_, left)| left.partitions_left).sum();
        if latest.replace((bytes, partitions)) != Some((bytes, partitions)) {
            changed = Instant::now();
        }
        let is_failing = remaining.iter().all(|(_, left)| left.problem.is_some());
        let wait_max = if is_failing { FAILURE_WAIT_MAX } else { STALL_MAX };
        if remaining.is_empty() || changed.elapsed() >= wait_max {
            spinner.finish_and_clear();
            for (topic, left) in &remaining {
                let reason = left.problem.as_deref().unwrap_or("the copying makes no progress");
                output::warn(&format!(
                    "topic '{topic}' is restored, but still needs the old cluster's objects; keep \
                     them while the cluster tries to copy them: {reason}"
                ));
            }
            return Ok(remaining.is_empty());
        }
        spinner.set_message(format!("the topics are usable; {} left to copy", HumanBytes(bytes)));
        spinner.tick();
        topics = remaining.into_iter().map(|(topic, _)| topic).collect();
        sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
}

/// Returns the topics whose copy is not complete.
async fn remaining(
    client: &RetryingClient,
    topics: Vec<String>,
) -> anyhow::Result<Vec<(String, models::CopyProgress)>> {
    let path = "/store/archives/copy-status";
    let mut remaining = Vec::new();
    for topic in topics {
        let body = json!({"topic": topic});
        let left = match client.request(Method::POST, path, Some(&body), REQUEST_TIMEOUT).await {
            // The topic was deleted meanwhile.
            Err(RequestError::NotFound(_)) => continue,
            other => models::CopyProgress::read(&other?),
        };
        if left.partitions_left != Some(0) {
            remaining.push((topic, left));
        }
    }
    Ok(remaining)
}
