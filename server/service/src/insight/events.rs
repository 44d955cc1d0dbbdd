//! Publishes advice and anomalies to the topic `_events`, and advice to the webhook.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use sprawl_core::broker::log::{Message, PublishOptions, PublishRequest};
use sprawl_core::broker::request::Request;
use sprawl_core::ids::{Source, TopicName};
use sprawl_core::insight::advice::AdviceChange;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::time::Instant;

use super::report::{AnomalyReport, Recommendation};
use super::state::{Counters, Insight};
use crate::{Service, response};

const TOPIC: &str = "_events";
const EVENT_TTL: Duration = Duration::from_secs(7 * 24 * 3600);
/// The maximum number of events that wait for the topic, and for the webhook.
const QUEUE_MAX: usize = 256;
/// The maximum number of attempts to publish an event.
const ATTEMPTS_MAX: usize = 3;
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// The maximum number of anomalies that are published within [`ANOMALY_WINDOW`].
const ANOMALY_EVENTS_MAX: u32 = 30;
const ANOMALY_WINDOW: Duration = Duration::from_secs(60);

#[derive(Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
enum Event<'a> {
    Advice {
        state: &'static str,
        recommended_nodes: u32,
        #[serde(flatten)]
        advice: &'a Recommendation,
    },
    Anomaly(&'a AnomalyReport),
}

/// The queues of outgoing events. Dropping it ends the tasks that send them.
pub(super) struct Announcer {
    topic: Sender<Bytes>,
    webhook: Option<Sender<Bytes>>,
    counters: Arc<Counters>,
    /// The start of the current window, and the anomalies published in it.
    window: (Instant, u32),
}

impl Announcer {
    pub(super) fn start(service: &Service, insight: &Insight) -> Self {
        let counters = insight.counters.clone();
        let (topic, queue) = mpsc::channel(QUEUE_MAX);
        tokio::spawn(publish_all(service.clone(), queue, counters.clone()));
        #[cfg(not(madsim))]
        let webhook = insight.settings.webhook.clone().map(|url| {
            let (sender, queue) = mpsc::channel(QUEUE_MAX);
            tokio::spawn(super::webhook::deliver(url, queue, counters.clone()));
            sender
        });
        #[cfg(madsim)]
        let webhook = None;
        Self { topic, webhook, counters, window: (Instant::now(), 0) }
    }

    /// Sends a change to the webhook and, if `publishes`, to the topic, which that may create.
    pub(super) fn advice(&self, change: &AdviceChange, recommended_nodes: u32, publishes: bool) {
        let (state, advice) = match change {
            AdviceChange::Raised(advice) => {
                self.counters.advice_raised.fetch_add(1, Ordering::Relaxed);
                ("raised", advice)
            }
            AdviceChange::Cleared(advice) => ("cleared", advice),
        };
        tracing::info!(state, summary = advice.summary, reason = advice.reason, "advice changed");
        let event = Event::Advice { state, recommended_nodes, advice: &advice.into() };
        for queue in self.webhook.iter().chain(publishes.then_some(&self.topic)) {
            self.enqueue(queue, &event);
        }
    }

    /// Counts an anomaly, and publishes it if the cluster carries traffic. The host of an idle
    /// cluster is busy for other reasons.
    pub(super) fn anomaly(&mut self, anomaly: &AnomalyReport, is_active: bool) {
        self.counters.anomalies.fetch_add(1, Ordering::Relaxed);
        if !is_active {
            return;
        }
        if self.window.0.elapsed() >= ANOMALY_WINDOW {
            self.window = (Instant::now(), 0);
        }
        self.window.1 += 1;
        if self.window.1 <= ANOMALY_EVENTS_MAX {
            self.enqueue(&self.topic, &Event::Anomaly(anomaly));
        } else {
            self.counters.events_dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn enqueue(&self, queue: &Sender<Bytes>, event: &Event<'_>) {
        let body = serde_json::to_vec(event).expect("an event has only string keys");
        if queue.try_send(body.into()).is_err() {
            self.counters.events_dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

pub(super) fn topic_name() -> TopicName {
    TOPIC.parse().expect("the events topic has a valid name")
}

async fn publish_all(service: Service, mut queue: Receiver<Bytes>, counters: Arc<Counters>) {
    while let Some(payload) = queue.recv().await {
        if !publish(&service, payload).await {
            counters.events_dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Returns whether the event was stored. All attempts use one id, so it is stored once.
async fn publish(service: &Service, payload: Bytes) -> bool {
    let id = service.generate_id().parse().expect("a generated id is valid");
    let content_type = Some("application/json".to_owned());
    let message = Message { content_type, ..Message::published(id, payload) };
    for _ in 0..ATTEMPTS_MAX {
        let request = Request::Publish(PublishRequest {
            source: Source::NODE,
            topic: topic_name(),
            message: message.clone(),
            options: PublishOptions { ttl: Some(EVENT_TTL), ..PublishOptions::default() },
        });
        if response::published(service.request(request, Duration::ZERO).await).is_ok() {
            return true;
        }
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
    false
}

#[cfg(test)]
mod tests {
    use sprawl_core::insight::advice::{Action, Advice};
    use sprawl_core::time::WallTime;

    use super::*;

    #[test]
    fn advice_that_is_not_published_still_reaches_the_webhook() {
        let (topic, mut published) = mpsc::channel(QUEUE_MAX);
        let (webhook, mut posted) = mpsc::channel(QUEUE_MAX);
        let window = (Instant::now(), 0);
        let announcer =
            Announcer { topic, webhook: Some(webhook), counters: Arc::default(), window };
        let change = AdviceChange::Raised(Advice {
            action: Action::ScaleDown,
            summary: String::new(),
            reason: String::new(),
            confidence: 1.0,
            nodes: Some(3),
            monthly_cost_change: None,
            since: WallTime(0),
        });
        for publishes in [false, true] {
            announcer.advice(&change, 3, publishes);
            assert!(posted.try_recv().is_ok());
            assert_eq!(published.try_recv().is_ok(), publishes);
        }
    }
}
