//! AckMeansDurable and ReplyFollowsCommit, for what the front ends tell their clients.
//!
//! A client calls these checks when a response arrives. They find a front end that does not wait
//! for the shard or the task, that asks for less than its client did, or that reports a failure as
//! a success.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::cluster::topic::Durability;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::tasks::mqtt::SESSIONS_TOPIC;
use sprawl_core::wire;

use super::Claims;
use super::log::{Content, Entry};
use super::responses::{Acknowledgement, Sender};
use crate::time::elapsed;

/// A change that a task or a partition has confirmed after its commit.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Confirmation {
    /// A Kafka group's offset.
    OffsetCommitted(Offset),
    /// The outcome of a transaction of this Kafka producer id.
    TransactionEnded(u64),
    /// A share group's acceptance of a record.
    Accepted(Offset),
    /// A subscription of a persistent MQTT session.
    Subscribed { client: String, filter: String },
}

/// The time at which each change was last confirmed.
#[derive(Debug, Default)]
pub(super) struct Confirmations(BTreeMap<Confirmation, Duration>);

impl Confirmations {
    pub(super) fn add(&mut self, confirmation: Confirmation) {
        self.0.insert(confirmation, elapsed());
    }

    fn has(&self, confirmation: &Confirmation, since: Duration) -> bool {
        self.0.get(confirmation).is_some_and(|at| *at >= since)
    }
}

impl Claims {
    /// Checks a response that gives a message's position. The message needs its topic's durability
    /// level, and at least `durability`.
    pub(crate) fn check_position(
        &mut self,
        topic: &str,
        number: u32,
        offset: Offset,
        durability: Durability,
    ) {
        let topic: TopicName = topic.parse().expect("a node has accepted the topic's name");
        let acknowledgement = Acknowledgement {
            topic: &topic,
            number,
            offset,
            content: None,
            is_duplicate: false,
            durability,
        };
        let view = self.view.clone();
        self.check_acknowledgement(Sender { machine: None, view: &view }, &acknowledgement);
    }

    /// Checks the successful response to a request that was sent at `sent`.
    pub(crate) fn check_confirmed(&self, confirmation: &Confirmation, sent: Duration) {
        if !self.confirmations.has(confirmation, sent) {
            let detail = format!("a front end confirms {confirmation:?}, which is not committed");
            self.violated("ReplyFollowsCommit", detail);
        }
    }

    /// Checks the PUBACK or PUBREC of a message that was first sent at `sent`. It must be in a
    /// topic at that topic's durability level, or in the committed outbox of its session.
    pub(crate) fn check_mqtt_message(&self, topic: &str, payload: &Bytes, sent: Duration) {
        let is_same =
            |it: &Content| it.key.as_deref() == Some(topic.as_bytes()) && it.payload == payload;
        // A row of the outbox is the encoded message. After a failover, a node confirms a resent
        // message by its stored packet id, so no reply of the task need have named it.
        let is_queued = |row: &Content| {
            wire::decode(&row.payload).is_ok_and(|it| is_same(&Content::of_message(&it)))
        };
        let is_stored = self.logs.by_id.iter().any(|(partition, log)| {
            let known = self.view.partitions.get(partition);
            let has_sessions = known.is_some_and(|it| it.topic.as_str() == SESSIONS_TOPIC);
            let has_message = |entry: &Entry| {
                let mut messages = entry.messages(*partition).iter();
                if has_sessions {
                    return entry.is_committed && messages.any(is_queued);
                }
                messages.any(is_same)
                    && self.lack_of(*partition, entry, Durability::Leader, &self.view).is_none()
            };
            let mut recent = log.entries.values().filter(|entry| entry.appended_at >= sent);
            log.forgotten_until >= Some(sent) || recent.any(has_message)
        });
        if !is_stored {
            let payload = String::from_utf8_lossy(payload);
            let detail = format!(
                "a front end acknowledges the MQTT message '{payload}' of {topic}, but no topic \
                 or session has stored it"
            );
            self.violated("AckMeansDurable", detail);
        }
    }
}
