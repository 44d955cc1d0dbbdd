//! Publishers of the keyed topic. They retry each message under its id until it is acknowledged,
//! and send some again much later, when their keys may have moved.
//!
//! With lanes (rule D9), each round is a batch of the next lane. A message that is sent again names
//! its old batch, as a delayed attempt does, and so is either a duplicate or refused.

use bytes::Bytes;
use sprawl_core::broker::log::{LaneBatch, LaneId, Message, PublishOptions, PublishRequest};
use sprawl_core::broker::request::{Request, Response, Routed};
use sprawl_core::ids::{Sequence, Source};

use super::client::{BACKOFF_MS, Client};
use super::name;
use crate::invariants::groups::KEYED_TOPIC;

/// Number of keys per publisher.
const KEYS: u64 = 5;
/// Most messages per request.
const BATCH_MAX: u64 = 5;
/// Number of recent messages from which one is sent again, and the percentage of rounds that do so.
const REPEATED_WINDOW: u64 = 12;
const REPEATED_PERCENT: u64 = 30;
/// Number of lanes per publisher. Most repeated messages are then in their lane's newest batch.
const LANES: u64 = 3;

/// Builds a publish without options.
pub(crate) fn publish_request(source: u64, topic: &str, message: Message) -> PublishRequest {
    let options = PublishOptions::default();
    PublishRequest { source: Source(source), topic: name(topic), message, options }
}

/// Builds a published message whose payload is its id.
pub(crate) fn new_message(id: String, key: Option<String>) -> Message {
    let parsed = id.parse().expect("the message id is valid");
    Message { key: key.map(Bytes::from), ..Message::published(parsed, id) }
}

impl Client {
    /// Publishes in rounds. With `is_numbered`, each key has a producer and sequence numbers.
    pub(super) async fn publish(mut self, is_numbered: bool) {
        let has_lanes = self.shared.plan.has_lanes && !is_numbered;
        let mut sent: Vec<PublishRequest> = Vec::new();
        let mut rounds = 0;
        while self.pause(self.shared.plan.pause_ms).await {
            if self.shared.partitions(KEYED_TOPIC).is_empty() {
                continue;
            }
            let count = if is_numbered { 1 } else { self.rng.range(1, BATCH_MAX) };
            let numbers = sent.len() as u64..sent.len() as u64 + count;
            let mut round = Vec::from_iter(numbers.map(|number| self.sample(number, is_numbered)));
            if has_lanes {
                let lane = LaneId::new(&self.writer_name(), rounds % LANES);
                let batch = LaneBatch { lane, number: rounds / LANES + 1 };
                round.iter_mut().for_each(|publish| publish.options.lane = Some(batch));
            }
            rounds += 1;
            let mut pending = self.attempt(round.clone()).await;
            while !pending.is_empty() && !self.is_finished() {
                self.pause(BACKOFF_MS).await;
                pending = self.attempt(pending).await;
            }
            sent.extend(round);
            if self.rng.percent(REPEATED_PERCENT) {
                let last = sent.len() as u64 - 1;
                let at = self.rng.range(last.saturating_sub(REPEATED_WINDOW), last);
                let mut again = sent[at as usize].clone();
                if is_numbered {
                    // Only the sequence number then identifies the message.
                    let id = format!("r{}-{last}", self.number).parse().expect("the id is valid");
                    again.message.id = Some(id);
                }
                self.attempt(vec![again]).await;
            }
        }
    }

    /// The start of the ids of this client's messages.
    fn writer_name(&self) -> String {
        format!("m{}", self.number)
    }

    fn sample(&mut self, number: u64, is_numbered: bool) -> PublishRequest {
        let key = format!("k{}-{}", self.number, self.rng.range(1, KEYS));
        let producer = key.parse().expect("the producer name is valid");
        let key = (is_numbered || self.rng.percent(90)).then_some(key);
        let mut message = new_message(format!("{}-{number}", self.writer_name()), key);
        message.sequence = is_numbered.then_some(Sequence { producer, number });
        publish_request(self.number, KEYED_TOPIC, message)
    }

    /// Sends messages once, checks the acknowledged ones, and returns the others.
    async fn attempt(&mut self, publishes: Vec<PublishRequest>) -> Vec<PublishRequest> {
        let request = match &publishes[..] {
            [only] => Request::Publish(only.clone()),
            _ => Request::PublishBatch(publishes.clone(), Routed::default()),
        };
        let (response, exchange) = self.request(request).await;
        let outcomes = if let Response::Batch(outcomes) = response {
            outcomes
        } else {
            vec![response; publishes.len()]
        };
        let mut pending = Vec::new();
        // The keys and payloads of the messages that this attempt has stored.
        let mut stored = Vec::<(Bytes, Bytes)>::new();
        for (publish, outcome) in publishes.into_iter().zip(outcomes) {
            self.log(&format!("{} sent at {:?}: {outcome:?}", publish.id(), exchange.sent));
            let Response::Published { partition, offset, duplicate } = outcome else {
                pending.push(publish);
                continue;
            };
            self.shared.count(if duplicate { "duplicates" } else { "keyed messages" }, 1);
            let Message { key, payload, .. } = publish.message;
            let payload = payload.unwrap_or_default();
            let history = self.shared.checks.lock();
            let findings = &self.shared.findings;
            history.keyed.on_published(&payload, (partition, offset), findings);
            // A duplicate may have been stored by an attempt in which an earlier message failed.
            if !duplicate && let Some(key) = key {
                for (_, earlier) in stored.iter().filter(|(other, _)| *other == key) {
                    history.keyed.check_order(earlier, &payload, findings);
                }
                stored.push((key, payload));
            }
        }
        pending
    }
}
