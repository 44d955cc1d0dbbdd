//! Message attributes in a cluster: publishers sample them, and everything that is read goes
//! through the checkers of the single-node world.

use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::log;
use sprawl_core::broker::log::{Message, PublishRequest, Record};
use sprawl_core::ids::{Priority, Source, TopicName};

use super::MessageHistory;
use crate::history::{
    History, MessageAttributes, ObservedMessage, PublishedMessage, RequestWindow,
};
use crate::invariants::{OffsetsById, add_record, check_attributes, check_not_expired};
use crate::plan::SimRng;
use crate::time::elapsed;
use crate::worlds::cluster::plan::ClusterPlan;
use crate::worlds::cluster::workload::KEYS;

/// Maximum delivery delay of a message, and the maximum by which a short TTL exceeds that delay.
const SHORT_MS_MAX: u64 = 5_000;
/// A TTL that outlasts every run and every clock jump.
const LONG_TTL_MS: u64 = 3 * 24 * 3_600_000;
/// The header that filters test.
pub(super) const KIND_HEADER: &str = "kind";

impl MessageHistory {
    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Samples the attributes of a new message.
    pub(super) fn sample_attributes(
        &self,
        plan: &ClusterPlan,
        to: &TopicName,
        rng: &mut SimRng,
    ) -> MessageAttributes {
        let mix = &plan.workload;
        let may_compact = plan.bucket.is_some() && topic_number(to).is_multiple_of(2);
        // A delayed message would suspend the retention that these topics are there to exercise.
        let is_delayed = rng.chance(mix.delays) && !self.may_remove(to);
        let delay_ms = if is_delayed { rng.log_range(50, SHORT_MS_MAX) } else { 0 };
        let ttl_ms = rng.chance(mix.ttls).then(|| match rng.percent(25) {
            true => LONG_TTL_MS,
            false => delay_ms + rng.log_range(20, SHORT_MS_MAX),
        });
        let has_key = rng.chance(mix.keys) && !may_compact;
        MessageAttributes {
            key: has_key.then(|| format!("k{}", rng.range(0, KEYS - 1))),
            kind: rng.chance(mix.headers).then(|| rng.pick(&["a", "b", "c"]).to_owned()),
            ttl_ms,
            delay_ms,
            priority: rng.chance(mix.priorities).then(|| rng.range(0, 9)),
            poison: rng.chance(mix.poison),
            ..MessageAttributes::default()
        }
    }

    /// Records a message's attributes before its first attempt.
    pub(super) fn register(&self, id: &str, topic: &TopicName, attributes: MessageAttributes) {
        if attributes.ttl_ms.is_some_and(|ttl_ms| ttl_ms < LONG_TTL_MS) {
            self.lock().expiring.insert(id.to_owned());
        }
        let topic = topic_number(topic);
        let payload = id.into();
        let sent_ms = now_ms();
        let message =
            PublishedMessage { topic, payload, attributes, sent_ms, ..PublishedMessage::default() };
        self.history().published.insert(id.to_owned(), message);
    }

    /// Builds the publish request of a message. An unregistered one gets no attributes.
    pub(super) fn publish_request(
        &self,
        client: u64,
        id: &str,
        topic: &TopicName,
    ) -> PublishRequest {
        if !self.history().published.contains_key(id) {
            self.register(id, topic, MessageAttributes::default());
        }
        build_request(Source(client), id, topic, &self.history().published[id].attributes)
    }

    /// Records that a message is now known to be stored, which gives an upper bound on its expiry
    /// time.
    pub(super) fn mark_stored(&self, id: &str) {
        if let Some(message) = self.history().published.get_mut(id) {
            message.mark_known(now_ms());
        }
    }

    /// Checks a record that a request sent at `asked_ms` returned, and adds it to `found`.
    pub(super) fn check_record(
        &self,
        topic: &TopicName,
        partition: u32,
        record: &Record,
        asked_ms: u64,
        found: &mut OffsetsById,
    ) -> Option<ObservedMessage> {
        add_record(record, found, &self.findings);
        let stored = record.message().ok().flatten()?;
        let id = stored.id.as_ref()?.to_string();
        let offset = record.header().offset;
        let seen = ObservedMessage {
            id,
            topic: topic_number(topic),
            partition,
            offset,
            ..ObservedMessage::default()
        };
        let tolerance_ms = self.findings.lock().skew.tolerance_ms();
        let mut history = self.history();
        history.tolerance_ms = tolerance_ms;
        let asked = RequestWindow { from_ms: asked_ms, ..RequestWindow::default() };
        check_not_expired(&history, &seen, asked, &self.findings);
        if let Some(message) = history.published.get_mut(&seen.id) {
            message.mark_known(now_ms());
            let published = build_request(Source::NODE, &seen.id, topic, &message.attributes);
            check_attributes(&published, record.header(), &stored, tolerance_ms, &self.findings);
        }
        Some(seen)
    }
}

/// Simulated milliseconds since the run began.
pub(super) fn now_ms() -> u64 {
    elapsed().as_millis() as u64
}

/// Returns the number of a workload topic.
pub(super) fn topic_number(topic: &TopicName) -> u32 {
    let number = topic.as_str().strip_prefix("mail.").and_then(|number| number.parse().ok());
    number.expect("clients use only the topics mail.N")
}

/// Builds a publish request. The payload is the id.
pub(crate) fn build_request(
    source: Source,
    id: &str,
    topic: &TopicName,
    attributes: &MessageAttributes,
) -> PublishRequest {
    let kind = attributes.kind.clone().map(|kind| (KIND_HEADER.to_owned(), kind));
    let poison = attributes.poison.then(|| ("poison".to_owned(), "yes".to_owned()));
    let message = Message {
        key: attributes.key.clone().map(Bytes::from),
        content_type: kind.is_some().then(|| "text/plain".to_owned()),
        headers: Message::text_headers(kind.into_iter().chain(poison)),
        ..Message::published(id.parse().expect("the message id is valid"), id.to_owned())
    };
    let options = log::PublishOptions {
        ttl: attributes.ttl_ms.map(Duration::from_millis),
        delay: Duration::from_millis(attributes.delay_ms),
        priority: attributes
            .priority
            .and_then(|number| Priority::new(number as u8))
            .unwrap_or_default(),
        ..Default::default()
    };
    PublishRequest { source, topic: topic.clone(), message, options }
}
