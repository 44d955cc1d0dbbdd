//! The consumer side of `bench --subscribe`: receives every message and records the latency of its
//! first delivery.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::{Value, json};
use sprawl_core::cluster::subscription::EXPIRES_TEMPORARY;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::messages::{MessageSet, Messages};
use super::schedule::Schedule;
use super::stats::Latencies;
use crate::client::RetryingClient;
use crate::models;

/// The most subscriptions that the topics are divided among.
const SUBSCRIPTIONS_MAX: usize = 8;
/// The most messages in one pull.
const PULL_MESSAGES_MAX: usize = 1_000;
/// The long-poll wait of one pull.
const WAIT: Duration = Duration::from_secs(5);

/// The subscriptions of a run.
#[derive(Debug)]
pub(super) struct Delivery {
    node: RetryingClient,
    messages: Arc<Messages>,
    received: Mutex<Received>,
    progress: watch::Sender<()>,
}

/// Statistics of the received messages.
#[derive(Debug)]
pub(super) struct Received {
    /// Time from a message's scheduled send time to its first delivery.
    pub(super) latencies: Latencies,
    /// The schedule numbers of the messages received so far.
    pub(super) numbers: MessageSet,
    /// The number of redeliveries.
    pub(super) repeated: u64,
}

impl Delivery {
    /// Subscribes to all topics of the run, from the earliest offset.
    pub(super) async fn subscribe(
        node: RetryingClient,
        messages: Arc<Messages>,
    ) -> anyhow::Result<Self> {
        let received = Mutex::new(Received {
            latencies: Latencies::new(),
            numbers: MessageSet::below(0),
            repeated: 0,
        });
        let progress = watch::Sender::new(());
        let delivery = Self { node, messages, received, progress };
        for (part, topics) in delivery.topic_groups() {
            let id = delivery.messages.subscription(part);
            // A run that is killed leaves its subscriptions behind.
            let expires = EXPIRES_TEMPORARY.as_secs();
            let body =
                json!({ "id": id, "topics": topics, "from": "earliest", "expires": expires });
            delivery.node.request(Method::POST, "/subscribe", Some(&body), Duration::ZERO).await?;
        }
        Ok(delivery)
    }

    /// Divides the topics among the subscriptions.
    fn topic_groups(&self) -> impl Iterator<Item = (usize, &[String])> {
        let topics = &self.messages.topics;
        topics.chunks(topics.len().div_ceil(SUBSCRIPTIONS_MAX)).enumerate()
    }

    /// The names of the subscriptions.
    pub(super) fn ids(&self) -> Vec<String> {
        self.topic_groups().map(|(part, _)| self.messages.subscription(part)).collect()
    }

    /// Spawns one task per subscription. Each receives and acknowledges messages until the returned
    /// task set is dropped.
    pub(super) fn spawn_consumers(
        self: &Arc<Self>,
        schedule: Schedule,
    ) -> JoinSet<anyhow::Result<()>> {
        self.with_received(|received| received.numbers = MessageSet::below(schedule.messages));
        let mut tasks = JoinSet::new();
        for id in self.ids() {
            tasks.spawn(self.clone().pull(id, schedule));
        }
        tasks
    }

    async fn pull(self: Arc<Self>, id: String, schedule: Schedule) -> anyhow::Result<()> {
        let path = format!(
            "/subscriptions/{id}/messages?max={PULL_MESSAGES_MAX}&wait={}s",
            WAIT.as_secs()
        );
        let ack = format!("/subscriptions/{id}/ack");
        let mut tokens: Vec<Value> = Vec::new();
        loop {
            let ack_body = json!({ "tokens": tokens });
            let acknowledge = async {
                match tokens.is_empty() {
                    true => Ok(Value::Null),
                    false => {
                        self.node.request(Method::POST, &ack, Some(&ack_body), Duration::ZERO).await
                    }
                }
            };
            // Pull the next messages while the previous ones are being acknowledged.
            let pull = self.node.request(Method::GET, &path, None, WAIT);
            let (pulled, acknowledged) = tokio::join!(pull, acknowledge);
            acknowledged?;
            let mut pulled = pulled?;
            let now = Instant::now();
            let mut messages = models::take_messages(&mut pulled)?;
            self.with_received(|received| {
                received.record(&self.messages, &messages, &schedule, now)
            });
            self.progress.send_replace(());
            tokens = messages.iter_mut().map(models::take_ack_token).collect();
        }
    }

    /// Waits until every message in `stored` has arrived, or the retry timeout expires.
    pub(super) async fn wait_for_all(&self, stored: &MessageSet) {
        let mut progress = self.progress.subscribe();
        let all = progress.wait_for(|()| self.missing(stored) == 0);
        // The report lists any messages that are still missing after the timeout.
        let _ = tokio::time::timeout(self.node.retry_timeout, all).await;
    }

    /// Counts the messages in `stored` that have not arrived.
    pub(super) fn missing(&self, stored: &MessageSet) -> u64 {
        self.with_received(|received| stored.count_missing_from(&received.numbers))
    }

    /// Calls `access` with the statistics locked.
    pub(super) fn with_received<T>(&self, access: impl FnOnce(&mut Received) -> T) -> T {
        access(&mut self.received.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Received {
    fn record(&mut self, run: &Messages, messages: &[Value], schedule: &Schedule, now: Instant) {
        for message in messages {
            let number = models::MessageId::read(message).id.and_then(|id| run.number(id));
            let Some(number) = number.filter(|number| *number < schedule.messages) else {
                continue;
            };
            if self.numbers.insert(number) {
                let due = schedule.due_of(number);
                self.latencies.add(now.saturating_duration_since(due), 1);
            } else {
                self.repeated += 1;
            }
        }
    }
}
