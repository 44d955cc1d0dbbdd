//! Publishers of the keyed topic. They retry each message under its id until it is acknowledged,
//! and send some again much later, when their keys may have moved.

use sprawl_core::broker::log::{Draft, Envelope, PublishOptions, PublishRequest};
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

/// Builds a publish without options.
pub(crate) fn publish_request(source: u64, topic: &str, draft: Draft) -> PublishRequest {
    let options = PublishOptions::default();
    PublishRequest { source: Source(source), topic: name(topic), draft, options }
}

/// Builds a message whose payload is its id.
pub(crate) fn draft(id: String, key: Option<String>) -> Draft {
    let envelope = Envelope {
        id: id.parse().expect("the message id is valid"),
        key,
        sequence: None,
        content_type: None,
        headers: Vec::new(),
    };
    Draft { envelope, payload: id.into_bytes().into() }
}

impl Client {
    /// Publishes in rounds. With `is_numbered`, each key has a producer and sequence numbers.
    pub(super) async fn publish(mut self, is_numbered: bool) {
        let mut sent: Vec<Draft> = Vec::new();
        while self.pause(self.shared.plan.pause_ms).await {
            if self.shared.partitions(KEYED_TOPIC).is_empty() {
                continue;
            }
            let count = if is_numbered { 1 } else { self.rng.range(1, BATCH_MAX) };
            let numbers = sent.len() as u64..sent.len() as u64 + count;
            let round: Vec<_> = numbers.map(|number| self.sample(number, is_numbered)).collect();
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
                    again.envelope.id = format!("r{}-{last}", self.number).parse().expect("valid");
                }
                self.attempt(vec![again]).await;
            }
        }
    }

    fn sample(&mut self, number: u64, is_numbered: bool) -> Draft {
        let key = format!("k{}-{}", self.number, self.rng.range(1, KEYS));
        let producer = key.parse().expect("the producer name is valid");
        let key = (is_numbered || self.rng.percent(90)).then_some(key);
        let mut message = draft(format!("m{}-{number}", self.number), key);
        message.envelope.sequence = is_numbered.then_some(Sequence { producer, number });
        message
    }

    /// Sends messages once, checks the acknowledged ones, and returns the others.
    async fn attempt(&mut self, drafts: Vec<Draft>) -> Vec<Draft> {
        let item = |draft: &Draft| publish_request(self.number, KEYED_TOPIC, draft.clone());
        let request = match &drafts[..] {
            [only] => Request::Publish(item(only)),
            _ => Request::PublishBatch(drafts.iter().map(item).collect(), Routed::default()),
        };
        let (response, exchange) = self.request(request).await;
        let outcomes = if let Response::Batch(outcomes) = response {
            outcomes
        } else {
            vec![response; drafts.len()]
        };
        let mut pending = Vec::new();
        let mut stored = Vec::<Draft>::new();
        for (draft, outcome) in drafts.into_iter().zip(outcomes) {
            self.log(&format!("{} sent at {:?}: {outcome:?}", draft.envelope.id, exchange.sent));
            let Response::Published { partition, offset, duplicate } = outcome else {
                pending.push(draft);
                continue;
            };
            self.shared.count(if duplicate { "duplicates" } else { "keyed messages" }, 1);
            let history = self.shared.checks.lock();
            let findings = &self.shared.findings;
            history.keyed.on_published(&draft.payload, (partition, offset), findings);
            // A duplicate may have been stored by an attempt in which an earlier message failed.
            if !duplicate && draft.envelope.key.is_some() {
                for earlier in stored.iter().filter(|one| one.envelope.key == draft.envelope.key) {
                    history.keyed.check_order(&earlier.payload, &draft.payload, findings);
                }
                stored.push(draft);
            }
        }
        pending
    }
}
