//! The publisher side of `bench`: one worker per connection sends batches as they become due,
//! retries them, and records the outcomes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use indicatif::ProgressBar;
use reqwest::StatusCode;
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout_at};

use super::messages::Messages;
use super::schedule::Schedule;
use super::tally::Tally;
use crate::client::{Answer, Client, Failure};

/// Minimum backoff before a retry. A longer `Retry-After` takes precedence.
const PAUSE: Duration = Duration::from_millis(100);
/// Failure kind of messages that were not sent before the deadline.
const UNSENT: &str = "not sent before the end";
/// Failure kind of messages that got no response before the deadline.
const UNANSWERED: &str = "no answer before the end";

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
    tally: Mutex<Tally>,
    bar: ProgressBar,
}

/// The outcome of one publish attempt for one message.
#[derive(Debug, PartialEq, Eq)]
enum Fate {
    Stored { duplicate: bool },
    Again { kind: String, after: Option<Duration> },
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
        let (due, next) = (schedule.pace(), AtomicU64::new(0));
        let tally = Mutex::new(Tally::new(schedule.messages));
        Self { client, schedule, messages, by_batch, due, next, deadline, tally, bar }
    }

    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes the schedule until it is complete or the deadline passes, and returns the
    /// statistics.
    ///
    /// # Errors
    ///
    /// Fails if a node lacks the batch endpoint. Messages published until then stay stored.
    pub(super) async fn run(self: &Arc<Self>, connections: usize) -> anyhow::Result<Tally> {
        let mut workers = JoinSet::new();
        for connection in 0..connections {
            workers.spawn(self.clone().work(connection));
        }
        while let Some(ended) = workers.join_next().await {
            ended.context("a publisher task failed")??;
        }
        for turn in self.next.load(Ordering::Relaxed)..self.schedule.turns() {
            let unsent = self.schedule.of_turn(turn);
            let due = self.schedule.due(turn);
            self.tally().unsent(self.deadline.saturating_duration_since(due));
            self.fail(turn, UNSENT, unsent.end - unsent.start);
        }
        Ok(std::mem::replace(&mut *self.tally(), Tally::new(0)))
    }

    async fn work(self: Arc<Self>, connection: usize) -> anyhow::Result<()> {
        loop {
            match timeout_at(self.deadline.into(), self.due.acquire()).await {
                Ok(Ok(permit)) => permit.forget(),
                // The last batch has been taken, or the deadline has passed.
                Ok(Err(_)) | Err(_) => return Ok(()),
            }
            if Instant::now() >= self.deadline {
                return Ok(());
            }
            let turn = self.next.fetch_add(1, Ordering::Relaxed);
            if turn + 1 == self.schedule.turns() {
                self.due.close();
            }
            self.publish(turn, connection).await?;
        }
    }

    /// Publishes one batch, and retries the messages that fail with a retryable error.
    async fn publish(&self, turn: u64, connection: usize) -> anyhow::Result<()> {
        self.tally().sent(self.schedule.due(turn).elapsed());
        let mut left: Vec<u64> = self.schedule.of_turn(turn).collect();
        let nodes = self.client.nodes();
        for attempt in 0_usize.. {
            let node = &nodes[connection.wrapping_add(attempt) % nodes.len()];
            let asked = timeout_at(self.deadline.into(), self.send(node, &left)).await;
            let Ok(fates) = asked else {
                self.fail(turn, UNANSWERED, left.len() as u64);
                return Ok(());
            };
            let (mut again, mut rest) = (Vec::new(), PAUSE);
            for (number, fate) in left.iter().zip(fates?) {
                if let Fate::Again { after, .. } = &fate {
                    again.push(*number);
                    rest = rest.max(after.unwrap_or_default());
                }
                self.settle(turn, *number, fate);
            }
            left = again;
            if left.is_empty() {
                return Ok(());
            }
            if Instant::now() + rest > self.deadline {
                self.fail(turn, "refused until the end", left.len() as u64);
                return Ok(());
            }
            sleep(rest).await;
        }
        Ok(())
    }

    fn settle(&self, turn: u64, number: u64, fate: Fate) {
        let mut tally = self.tally();
        match fate {
            Fate::Stored { duplicate } => {
                tally.stored(number, self.schedule.due(turn), duplicate);
                self.bar.inc(1);
            }
            Fate::Again { kind, .. } => tally.retried(kind),
            Fate::Failed { kind } => {
                drop(tally);
                self.fail(turn, &kind, 1);
            }
        }
    }

    /// Records failed messages with a latency that lasts until the deadline. Otherwise a node would
    /// look faster the more it rejects.
    fn fail(&self, turn: u64, kind: &str, messages: u64) {
        let waited = self.deadline.saturating_duration_since(self.schedule.due(turn));
        self.tally().failed(kind, waited, messages);
        self.bar.inc(messages);
    }

    /// Makes one attempt, and returns the outcome of each message.
    async fn send(&self, node: &str, numbers: &[u64]) -> anyhow::Result<Vec<Fate>> {
        let (path, media_type, body) = match numbers {
            [number] if !self.by_batch => {
                ("/publish", "application/json", self.messages.body(*number))
            }
            numbers => ("/publish/batch", "application/x-ndjson", self.messages.lines(numbers)),
        };
        let asked = self.client.post_at(node, path, media_type, body.into_bytes()).await;
        let absent = [StatusCode::NOT_FOUND, StatusCode::METHOD_NOT_ALLOWED];
        if let Ok(answer) = &asked
            && self.by_batch
            && absent.contains(&answer.status)
        {
            bail!("{node} does not have POST {path}; omit --batch or upgrade the node");
        }
        Ok(if self.by_batch { of_batch(&asked, numbers.len()) } else { vec![of_one(&asked)] })
    }
}

/// Classifies the response to a single publish, or an error that applies to a whole batch.
fn of_one(asked: &Result<Answer, Failure>) -> Fate {
    match asked {
        Ok(answer) if answer.status.is_success() => of_item(&answer.body),
        Ok(answer) if answer.may_pass() => Fate::Again {
            kind: kind(answer.status.as_u16(), &answer.body),
            after: answer.retry_after(),
        },
        Ok(answer) => Fate::Failed { kind: kind(answer.status.as_u16(), &answer.body) },
        Err(Failure::Unreachable { why, .. }) => Fate::Again { kind: why.clone(), after: None },
        Err(Failure::Refused(why)) => Fate::Failed { kind: why.clone() },
    }
}

fn of_batch(asked: &Result<Answer, Failure>, messages: usize) -> Vec<Fate> {
    let items = match asked {
        Ok(answer) if answer.status.is_success() => answer.body.as_array(),
        Ok(_) | Err(_) => return (0..messages).map(|_| of_one(asked)).collect(),
    };
    match items {
        Some(items) if items.len() == messages => items.iter().map(of_item).collect(),
        Some(_) | None => (0..messages).map(|_| of_item(&Value::Null)).collect(),
    }
}

/// Classifies the result for one message: a whole response body, or one item of a batch response.
fn of_item(item: &Value) -> Fate {
    match (&item["status"], item["status"].as_u64()) {
        (Value::String(word), _) if word == "published" => {
            Fate::Stored { duplicate: item["duplicate"] == true }
        }
        (_, Some(status)) => {
            let status = u16::try_from(status).unwrap_or_default();
            match status {
                429 | 503 | 504 => Fate::Again { kind: kind(status, item), after: None },
                _ => Fate::Failed { kind: kind(status, item) },
            }
        }
        _ => Fate::Failed { kind: "an answer that is no node's".to_owned() },
    }
}

/// Names a rejection by its status and the last segment of its problem type.
fn kind(status: u16, problem: &Value) -> String {
    let word = problem["type"].as_str().and_then(|name| name.rsplit(':').next());
    word.map_or_else(|| status.to_string(), |word| format!("{status} {word}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_items_of_a_batch_have_fates_of_their_own() {
        let stored = |duplicate| Fate::Stored { duplicate };
        let failed = |kind: &str| Fate::Failed { kind: kind.to_owned() };
        let full = json!({ "type": "urn:sprawl:problem:disk-full", "status": 503 });
        let again = Fate::Again { kind: "503 disk-full".to_owned(), after: None };
        for (item, fate) in [
            (json!({ "status": "published", "offset": 1 }), stored(false)),
            (json!({ "status": "published", "duplicate": true }), stored(true)),
            (full, again),
            (json!({ "type": "urn:sprawl:problem:malformed", "status": 400 }), {
                failed("400 malformed")
            }),
            (json!({ "status": "ok" }), failed("an answer that is no node's")),
            (Value::Null, failed("an answer that is no node's")),
        ] {
            assert_eq!(of_item(&item), fate, "{item}");
        }
    }
}
