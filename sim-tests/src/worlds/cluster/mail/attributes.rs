//! Message attributes in a cluster: publishers sample them, and everything that is read goes
//! through the checkers of the single-node world.

use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::log;
use sprawl_core::broker::log::{Body, Draft, Envelope, Record, Submission};
use sprawl_core::ids::{Priority, Source, TopicName};

use super::Mail;
use crate::history::{Asked, History, Published, Seen, Terms};
use crate::invariants::{Found, check_alive, check_attributes, note_record};
use crate::plan::Draw;
use crate::time::elapsed;
use crate::worlds::cluster::plan::ClusterPlan;
use crate::worlds::cluster::workload::KEYS;

/// Longest delay, and longest time by which a short TTL exceeds the delay.
const SHORT_MS_MAX: u64 = 5_000;
/// A TTL that outlasts every run and every clock jump.
const LONG_TTL_MS: u64 = 3 * 24 * 3_600_000;
/// The header that filters test.
pub(super) const KIND_HEADER: &str = "kind";

impl Mail {
    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Samples the attributes of a new message.
    pub(super) fn sample_terms(&self, plan: &ClusterPlan, to: &TopicName, rng: &mut Draw) -> Terms {
        let mix = &plan.workload;
        let may_compact = plan.bucket.is_some() && topic_number(to).is_multiple_of(2);
        // A delayed message would suspend the retention that these topics are there to exercise.
        let is_delayed = rng.share(mix.delays) && !self.may_remove(to);
        let delay_ms = if is_delayed { rng.log_range(50, SHORT_MS_MAX) } else { 0 };
        let ttl_ms = rng.share(mix.ttls).then(|| match rng.percent(25) {
            true => LONG_TTL_MS,
            false => delay_ms + rng.log_range(20, SHORT_MS_MAX),
        });
        let has_key = rng.share(mix.keys) && !may_compact;
        Terms {
            key: has_key.then(|| format!("k{}", rng.range(0, KEYS - 1))),
            kind: rng.share(mix.headers).then(|| rng.pick(&["a", "b", "c"]).to_owned()),
            ttl_ms,
            delay_ms,
            priority: rng.share(mix.priorities).then(|| rng.range(0, 9)),
            poison: rng.share(mix.poison),
            ..Terms::default()
        }
    }

    /// Records a message's attributes before its first attempt.
    pub(super) fn register(&self, id: &str, topic: &TopicName, terms: Terms) {
        if terms.ttl_ms.is_some_and(|ttl_ms| ttl_ms < LONG_TTL_MS) {
            self.lock().expiring.insert(id.to_owned(), topic.clone());
        }
        let (topic, payload, sent_ms) = (topic_number(topic), id.into(), now_ms());
        let message = Published { topic, payload, terms, sent_ms, ..Published::default() };
        self.history().published.insert(id.to_owned(), message);
    }

    /// Builds the publish request of a message. An unregistered one gets no attributes.
    pub(super) fn submission(&self, client: u64, id: &str, topic: &TopicName) -> Submission {
        if !self.history().published.contains_key(id) {
            self.register(id, topic, Terms::default());
        }
        submission(Source(client), id, topic, &self.history().published[id].terms)
    }

    /// Records that a message is stored by now, which bounds its expiry.
    pub(super) fn mark_stored(&self, id: &str) {
        if let Some(message) = self.history().published.get_mut(id) {
            message.known(now_ms());
        }
    }

    /// Checks a record that a request sent at `asked_ms` returned, and adds it to `found`.
    pub(super) fn check_record(
        &self,
        (topic, partition): (&TopicName, u32),
        record: &Record,
        asked_ms: u64,
        found: &mut Found,
    ) -> Option<Seen> {
        note_record(record, found, &self.findings);
        let Ok(Body::Message(Draft { envelope, .. })) = record.body() else { return None };
        let (id, offset) = (envelope.id.to_string(), record.header().offset);
        let seen = Seen { id, topic: topic_number(topic), partition, offset, ..Seen::default() };
        let tolerance_ms = self.findings.lock().skew.tolerance_ms();
        let mut history = self.history();
        history.tolerance_ms = tolerance_ms;
        let asked = Asked { from_ms: asked_ms, ..Asked::default() };
        check_alive(&history, &seen, asked, &self.findings);
        if let Some(message) = history.published.get_mut(&seen.id) {
            message.known(now_ms());
            let published = submission(Source::NODE, &seen.id, topic, &message.terms);
            check_attributes(
                &published,
                (record.header(), &envelope),
                tolerance_ms,
                &self.findings,
            );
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
pub(super) fn submission(source: Source, id: &str, topic: &TopicName, terms: &Terms) -> Submission {
    let kind = terms.kind.clone().map(|kind| (KIND_HEADER.to_owned(), kind));
    let poison = terms.poison.then(|| ("poison".to_owned(), "yes".to_owned()));
    let envelope = Envelope {
        id: id.parse().expect("the message id is valid"),
        key: terms.key.clone(),
        sequence: None,
        content_type: kind.is_some().then(|| "text/plain".to_owned()),
        headers: kind.into_iter().chain(poison).collect(),
    };
    let terms = log::Terms {
        ttl: terms.ttl_ms.map(Duration::from_millis),
        delay: Duration::from_millis(terms.delay_ms),
        priority: terms.priority.and_then(|number| Priority::new(number as u8)).unwrap_or_default(),
        expected: None,
    };
    let payload = Bytes::copy_from_slice(id.as_bytes());
    Submission { source, topic: topic.clone(), draft: Draft { envelope, payload }, terms }
}
