//! The publisher side of `bench`: one worker per connection sends batches as they become due,
//! retries them, and records the outcomes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use indicatif::ProgressBar;
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout_at};

use super::messages::Messages;
use super::schedule::Schedule;
use super::stats::PublishStats;
use crate::client::{Client, NodeResponse, RequestError};
use crate::models;

/// Minimum backoff before a retry. A longer `Retry-After` takes precedence.
const BACKOFF: Duration = Duration::from_millis(100);
/// Failure kind of messages that were not sent before the deadline.
const UNSENT: &str = "not sent before the end";
/// Failure kind of messages that got no response before the deadline.
const UNANSWERED: &str = "no response before the end";

/// State shared by all workers.
#[derive(Debug)]
pub(super) struct Load {
    client: Client,
    schedule: Schedule,
    messages: Arc<Messages>,
    by_batch: bool,
    /// Holds one permit for each batch that is due and not yet taken by a worker.
    due: Arc<Semaphore>,
    next: AtomicU64,
    /// The time at which messages that are not yet stored count as failed.
    deadline: Instant,
    stats: Mutex<PublishStats>,
    bar: ProgressBar,
}

/// The outcome of one publish attempt for one message.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Stored { duplicate: bool },
    Retry { kind: String, after: Option<Duration> },
    Failed { kind: String },
}

impl Load {
    pub(super) fn new(
        client: Client,
        schedule: Schedule,
        messages: Arc<Messages>,
        by_batch: bool,
        deadline: Instant,
        bar: ProgressBar,
    ) -> Self {
        let due = schedule.pace();
        let stats = Mutex::new(PublishStats::new(schedule.messages));
        Self {
            client,
            schedule,
            messages,
            by_batch,
            due,
            next: AtomicU64::new(0),
            deadline,
            stats,
            bar,
        }
    }

    fn stats(&self) -> MutexGuard<'_, PublishStats> {
        self.stats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes the schedule until it is complete or the deadline passes, and returns the
    /// statistics.
    ///
    /// # Errors
    ///
    /// Fails if a publisher task panics.
    pub(super) async fn run(self: &Arc<Self>, connections: usize) -> anyhow::Result<PublishStats> {
        let mut workers = JoinSet::new();
        for connection in 0..connections {
            workers.spawn(self.clone().work(connection));
        }
        while let Some(ended) = workers.join_next().await {
            ended.context("a publisher task failed")?;
        }
        for batch in self.next.load(Ordering::Relaxed)..self.schedule.batches() {
            let unsent = self.schedule.batch_messages(batch);
            let due = self.schedule.due(batch);
            self.stats().record_unsent(self.deadline.saturating_duration_since(due));
            self.fail(batch, UNSENT, unsent.end - unsent.start);
        }
        Ok(std::mem::replace(&mut *self.stats(), PublishStats::new(0)))
    }

    async fn work(self: Arc<Self>, connection: usize) {
        loop {
            match timeout_at(self.deadline.into(), self.due.acquire()).await {
                Ok(Ok(permit)) => permit.forget(),
                // The last batch has been taken, or the deadline has passed.
                Ok(Err(_)) | Err(_) => return,
            }
            if Instant::now() >= self.deadline {
                return;
            }
            let batch = self.next.fetch_add(1, Ordering::Relaxed);
            if batch + 1 == self.schedule.batches() {
                self.due.close();
            }
            self.publish(batch, connection).await;
        }
    }

    /// Publishes one batch, and retries the messages that fail with a retryable error.
    async fn publish(&self, batch: u64, connection: usize) {
        self.stats().record_sent(self.schedule.due(batch).elapsed());
        let mut left: Vec<u64> = self.schedule.batch_messages(batch).collect();
        let nodes = self.client.nodes();
        for attempt in 0_usize.. {
            let node = &nodes[connection.wrapping_add(attempt) % nodes.len()];
            let result = timeout_at(self.deadline.into(), self.send(node, &left)).await;
            let Ok(outcomes) = result else {
                self.fail(batch, UNANSWERED, left.len() as u64);
                return;
            };
            let mut again = Vec::new();
            let mut backoff = BACKOFF;
            for (number, outcome) in left.iter().zip(outcomes) {
                if let Outcome::Retry { after, .. } = &outcome {
                    again.push(*number);
                    backoff = backoff.max(after.unwrap_or_default());
                }
                self.record(batch, *number, outcome);
            }
            left = again;
            if left.is_empty() {
                return;
            }
            if Instant::now() + backoff > self.deadline {
                self.fail(batch, "rejected until the end", left.len() as u64);
                return;
            }
            sleep(backoff).await;
        }
    }

    fn record(&self, batch: u64, number: u64, outcome: Outcome) {
        let mut stats = self.stats();
        match outcome {
            Outcome::Stored { duplicate } => {
                stats.record_stored(number, self.schedule.due(batch), duplicate);
                self.bar.inc(1);
            }
            Outcome::Retry { kind, .. } => stats.record_retry(kind),
            Outcome::Failed { kind } => {
                drop(stats);
                self.fail(batch, &kind, 1);
            }
        }
    }

    /// Records failed messages with a latency that lasts until the deadline. Otherwise a node would
    /// look faster the more it rejects.
    fn fail(&self, batch: u64, kind: &str, messages: u64) {
        let waited = self.deadline.saturating_duration_since(self.schedule.due(batch));
        self.stats().record_failed(kind, waited, messages);
        self.bar.inc(messages);
    }

    /// Makes one attempt, and returns the outcome of each message.
    async fn send(&self, node: &str, numbers: &[u64]) -> Vec<Outcome> {
        let (path, media_type, body) = match numbers {
            [number] if !self.by_batch => {
                ("/publish", "application/json", self.messages.body(*number))
            }
            numbers => ("/publish/batch", "application/x-ndjson", self.messages.lines(numbers)),
        };
        let result = self.client.post_once(node, path, media_type, body.into_bytes()).await;
        if self.by_batch {
            batch_outcomes(&result, numbers.len())
        } else {
            vec![response_outcome(&result)]
        }
    }
}

/// Classifies the response to a single publish, or an error that applies to a whole batch.
fn response_outcome(result: &Result<NodeResponse, RequestError>) -> Outcome {
    match result {
        Ok(response) if response.status.is_success() => item_outcome(&response.body),
        Ok(response) if response.is_retryable() => Outcome::Retry {
            kind: rejection_kind(response.status.as_u16(), &response.body),
            after: response.retry_after(),
        },
        Ok(response) => {
            Outcome::Failed { kind: rejection_kind(response.status.as_u16(), &response.body) }
        }
        Err(RequestError::Unreachable { why, .. }) => {
            Outcome::Retry { kind: why.clone(), after: None }
        }
        Err(
            RequestError::Rejected(why) | RequestError::NotFound(why) | RequestError::Conflict(why),
        ) => Outcome::Failed { kind: why.clone() },
    }
}

fn batch_outcomes(result: &Result<NodeResponse, RequestError>, messages: usize) -> Vec<Outcome> {
    let items = match result {
        Ok(response) if response.status.is_success() => response.body.as_array(),
        Ok(_) | Err(_) => return (0..messages).map(|_| response_outcome(result)).collect(),
    };
    match items {
        Some(items) if items.len() == messages => items.iter().map(item_outcome).collect(),
        Some(_) | None => (0..messages).map(|_| item_outcome(&Value::Null)).collect(),
    }
}

/// Classifies the result for one message: a whole response body, or one item of a batch response.
fn item_outcome(item: &Value) -> Outcome {
    // The status is a word for a stored message, and an HTTP status code for a rejected one.
    let published = models::Published::read(item);
    if published.status == Some("published") {
        return Outcome::Stored { duplicate: published.duplicate };
    }
    let Some(status) = models::Problem::read(item).status else {
        return Outcome::Failed { kind: "unrecognized response".to_owned() };
    };
    let status = u16::try_from(status).unwrap_or_default();
    match status {
        429 | 503 | 504 => Outcome::Retry { kind: rejection_kind(status, item), after: None },
        _ => Outcome::Failed { kind: rejection_kind(status, item) },
    }
}

/// Names a rejection by its status and the last segment of its problem type.
fn rejection_kind(status: u16, problem: &Value) -> String {
    let word = models::Problem::read(problem).kind.and_then(|name| name.rsplit(':').next());
    word.map_or_else(|| status.to_string(), |word| format!("{status} {word}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn batch_items_are_classified_individually() {
        let stored = |duplicate| Outcome::Stored { duplicate };
        let failed = |kind: &str| Outcome::Failed { kind: kind.to_owned() };
        let full = json!({ "type": "urn:sprawl:problem:disk-full", "status": 503 });
        let again = Outcome::Retry { kind: "503 disk-full".to_owned(), after: None };
        for (item, outcome) in [
            (json!({ "status": "published", "offset": 1 }), stored(false)),
            (json!({ "status": "published", "duplicate": true }), stored(true)),
            (full, again),
            (json!({ "type": "urn:sprawl:problem:malformed", "status": 400 }), {
                failed("400 malformed")
            }),
            (json!({ "status": "ok" }), failed("unrecognized response")),
            (Value::Null, failed("unrecognized response")),
        ] {
            assert_eq!(item_outcome(&item), outcome, "{item}");
        }
    }
}
