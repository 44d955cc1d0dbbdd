//! The history of client operations in a single-node run. It is the only input of the message
//! invariant checks.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use sprawl_core::ids::Offset;

use crate::plan::{Filter, TopicPlan};

/// Names of the client activity counters. A sweep in which a counter stays at zero has not tested
/// that activity.
pub(crate) const CONFLICTS: &str = "publish conflicts";
pub(crate) const DELAYED: &str = "delayed";
pub(crate) const EXPIRED: &str = "expired";
pub(crate) const FILTERED: &str = "filtered";
pub(crate) const REDELIVERED: &str = "redelivered";
pub(crate) const NACKED: &str = "nacked";
pub(crate) const REJECTED: &str = "rejected";
pub(crate) const EXTENDED: &str = "extended";
pub(crate) const DEAD_LETTERED: &str = "dead-lettered";
pub(crate) const REDRIVEN: &str = "redriven";
pub(crate) const PURGED: &str = "purged";
pub(crate) const REMOVED_BY_RETENTION: &str = "removed by retention";
pub(crate) const FOUND_BY_TIME: &str = "found by time";
pub(crate) const FOUND_BY_ID: &str = "found by id";
pub(crate) const DELETED: &str = "topics deleted";
pub(crate) const SHED: &str = "shed under load";
pub(crate) const DUPLICATE_SEQUENCES: &str = "duplicate sequence numbers";
pub(crate) const KINDS: [&str; 17] = [
    CONFLICTS,
    DELAYED,
    EXPIRED,
    FILTERED,
    REDELIVERED,
    NACKED,
    REJECTED,
    EXTENDED,
    DEAD_LETTERED,
    REDRIVEN,
    PURGED,
    REMOVED_BY_RETENTION,
    FOUND_BY_TIME,
    FOUND_BY_ID,
    DELETED,
    SHED,
    DUPLICATE_SEQUENCES,
];

/// The outcome of one publish attempt.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum AttemptOutcome {
    /// The message is stored at this position.
    Acknowledged { partition: u32, offset: Offset, duplicate: bool },
    /// A message with the same sequence number is stored at this position, possibly under another
    /// id.
    DuplicateSequence { partition: u32, offset: Offset },
    /// This attempt did not store the message, and never will.
    Rejected,
    /// There was no response, or the response says that the outcome is unknown.
    Unknown,
}

/// A producer's name and a message's sequence number.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProducerSequence {
    pub(crate) producer: String,
    pub(crate) number: u64,
}

/// The attributes of a message other than its id and payload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MessageAttributes {
    pub(crate) key: Option<String>,
    /// The value of the header that filters match on.
    pub(crate) kind: Option<String>,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) delay_ms: u64,
    pub(crate) priority: Option<u64>,
    /// Whether subscribers always fail to process the message.
    pub(crate) poison: bool,
    /// The expected offset of a conditional publish. The message must not be stored at any other
    /// offset.
    pub(crate) expected: Option<u64>,
    /// The producer and sequence number. Messages with other ids may share them.
    pub(crate) sequence: Option<ProducerSequence>,
}

/// A message that a client tried to publish.
#[derive(Clone, Debug, Default)]
pub(crate) struct PublishedMessage {
    pub(crate) topic: u32,
    pub(crate) payload: Vec<u8>,
    pub(crate) attributes: MessageAttributes,
    /// Time of the first attempt, in simulated milliseconds.
    pub(crate) sent_ms: u64,
    pub(crate) attempts: Vec<AttemptOutcome>,
    /// Number of attempts in flight.
    pub(crate) in_flight: u32,
    /// Time at which a client first knew that the message is stored. It was stored between
    /// `sent_ms` and this time.
    pub(crate) known_ms: Option<u64>,
    /// Time at which the message's lane began a later batch, which ends the life of its id.
    pub(crate) finished_ms: Option<u64>,
}

impl PublishedMessage {
    /// Returns the acknowledged partition and offset.
    pub(crate) fn position(&self) -> Option<(u32, Offset)> {
        self.attempts.iter().find_map(|one| match one {
            AttemptOutcome::Acknowledged { partition, offset, .. } => Some((*partition, *offset)),
            AttemptOutcome::DuplicateSequence { .. }
            | AttemptOutcome::Rejected
            | AttemptOutcome::Unknown => None,
        })
    }

    /// Returns the positions reported for the message's sequence number, if it has one.
    pub(crate) fn sequence_positions(&self) -> impl Iterator<Item = (u32, Offset)> {
        let numbered = self.attributes.sequence.is_some();
        self.attempts.iter().filter(move |_| numbered).filter_map(|one| match one {
            AttemptOutcome::Acknowledged { partition, offset, .. }
            | AttemptOutcome::DuplicateSequence { partition, offset } => {
                Some((*partition, *offset))
            }
            AttemptOutcome::Rejected | AttemptOutcome::Unknown => None,
        })
    }

    /// Records that a client read the message or received an acknowledgement for it.
    pub(crate) fn mark_known(&mut self, now_ms: u64) {
        self.known_ms = Some(self.known_ms.map_or(now_ms, |before| before.min(now_ms)));
    }

    /// Returns the earliest time at which the message may expire, if it has a TTL.
    pub(crate) fn expires_from(&self) -> Option<u64> {
        self.attributes.ttl_ms.map(|ttl| self.sent_ms + ttl)
    }

    /// Returns the latest time at which the message expires, if it has a TTL and is known to be
    /// stored.
    pub(crate) fn expires_by(&self) -> Option<u64> {
        Some(self.known_ms? + self.attributes.ttl_ms?)
    }

    /// Whether every attempt was rejected, so that the message must not be stored.
    pub(crate) fn is_rejected(&self) -> bool {
        self.in_flight == 0 && self.attempts.iter().all(|one| *one == AttemptOutcome::Rejected)
    }
}

/// A message as a reader or subscriber saw it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ObservedMessage {
    pub(crate) id: String,
    pub(crate) topic: u32,
    pub(crate) partition: u32,
    pub(crate) offset: Offset,
    pub(crate) payload: Vec<u8>,
    /// The delivery attempt as reported by the node, or 0 for a read without a subscription.
    pub(crate) attempt: u64,
}

/// The interval between a request and its response, within which the node served it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RequestWindow {
    /// Time at which the request was sent.
    pub(crate) from_ms: u64,
    /// Time at which the response arrived.
    pub(crate) to_ms: u64,
    /// Number of node starts before the request was sent.
    pub(crate) starts: u64,
    /// Number of node starts before the response arrived.
    pub(crate) starts_after: u64,
    /// Whether the node served another pull of the same subscription concurrently.
    pub(crate) overlapped: bool,
}

/// The deliveries of one message to one subscriber.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeliveryRecord {
    pub(crate) count: u64,
    /// Number of node starts before the first delivery.
    pub(crate) starts: u64,
    /// Whether an acknowledgement was accepted, or may have been.
    pub(crate) acknowledged: bool,
}

/// A subscription's settings and deliveries.
#[derive(Clone, Debug, Default)]
pub(crate) struct SubscriptionRecord {
    pub(crate) topics: Vec<u32>,
    pub(crate) latest: bool,
    pub(crate) filter: Option<Filter>,
    pub(crate) max_deliver: u64,
    /// Time at which the subscribe request first succeeded, in simulated milliseconds.
    pub(crate) subscribed_ms: Option<u64>,
    /// Delivered messages, by topic and id.
    pub(crate) received: BTreeMap<(u32, String), DeliveryRecord>,
    /// Per topic, partition and key: the offset of the latest first-attempt delivery, and the node
    /// boot that delivered it.
    pub(crate) newest: BTreeMap<(u32, u32, String), (Offset, u64)>,
}

impl SubscriptionRecord {
    /// Whether a message matches the subscription's filter.
    pub(crate) fn matches_filter(&self, attributes: &MessageAttributes) -> bool {
        match &self.filter {
            None => true,
            Some(Filter::Kinds(kinds)) => {
                attributes.kind.as_ref().is_some_and(|k| kinds.contains(k))
            }
            Some(Filter::NoKind) => attributes.kind.is_none(),
            Some(Filter::KeyPrefix(prefix)) => {
                attributes.key.as_ref().is_some_and(|key| key.starts_with(prefix))
            }
            Some(Filter::Keys(keys)) => {
                attributes.key.as_ref().is_some_and(|key| keys.contains(key))
            }
        }
    }
}

/// An advance of a topic's start offset, as observed by a reader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Removal {
    pub(crate) topic: u32,
    /// The new start offset.
    pub(crate) start: Offset,
    /// Time of the observation.
    pub(crate) at_ms: u64,
}

/// A lookup of the first message stored at or after a given time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeLookup {
    pub(crate) topic: u32,
    /// The requested time, in simulated milliseconds.
    pub(crate) time_ms: u64,
    /// The topic's start offset.
    pub(crate) start: Offset,
    /// The first offset returned, or the next offset if no message was returned.
    pub(crate) found: Offset,
    /// Time at which the response arrived.
    pub(crate) at_ms: u64,
}

/// Everything that the clients of a run did and observed.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) published: BTreeMap<String, PublishedMessage>,
    pub(crate) subscribed: BTreeMap<String, SubscriptionRecord>,
    /// Allowed error when comparing an observed time with an expected one, in milliseconds.
    pub(crate) tolerance_ms: u64,
    /// The highest acknowledged offset of each topic.
    pub(crate) ends: BTreeMap<u32, Offset>,
    /// Retention settings, by topic number.
    pub(crate) topic_plans: Vec<TopicPlan>,
    /// The highest offset below which a purge was requested, by topic.
    pub(crate) purged: BTreeMap<u32, Offset>,
    /// Removals in the order in which they were observed. Start offsets increase within a topic.
    pub(crate) removals: Vec<Removal>,
    /// For each topic and start offset, the time at which the last fetch that reported it was sent.
    pub(crate) starts_reported_ms: BTreeMap<(u32, Offset), u64>,
    /// Offsets that a read skipped without returning a message, with the time of the first skip.
    pub(crate) skipped: BTreeMap<(u32, Offset), u64>,
    /// Results of lookups by time.
    pub(crate) time_lookups: Vec<TimeLookup>,
    /// Lookups by id that did not find a message known to be stored, with their times.
    pub(crate) failed_id_lookups: Vec<(String, u64)>,
    /// Dead letters that were read.
    pub(crate) dead_letters: DeadLetterIndex,
    /// Number of messages returned to readers and subscribers.
    pub(crate) seen: u64,
    /// Number of accepted subscriber acknowledgements.
    pub(crate) acknowledged: u64,
    /// Counts of other activity, by the names in `KINDS`.
    pub(crate) activity: BTreeMap<&'static str, u64>,
}

impl History {
    /// Returns the number of messages acknowledged to publishers.
    pub(crate) fn stored(&self) -> usize {
        self.published.values().filter(|message| message.position().is_some()).count()
    }

    /// Returns the total number of client operations.
    pub(crate) fn operations(&self) -> u64 {
        self.stored() as u64 + self.seen + self.acknowledged + self.activity.values().sum::<u64>()
    }

    /// Whether compaction may have removed a message by `at_ms`: its topic is compacted, and a
    /// newer message with the same key was sent, and may have been due (rule K3).
    pub(crate) fn may_be_compacted(
        &self,
        message: &PublishedMessage,
        offset: Offset,
        at_ms: u64,
    ) -> bool {
        let topic_plan = self.topic_plans.get(message.topic as usize);
        let is_newer = |other: &PublishedMessage| {
            other.topic == message.topic
                && other.attributes.key == message.attributes.key
                && other.sent_ms + other.attributes.delay_ms <= at_ms + self.tolerance_ms
                && !other.is_rejected()
                && other.position().is_none_or(|(_, at)| at > offset)
        };
        topic_plan.is_some_and(|topic_plan| topic_plan.compacts)
            && message.attributes.key.is_some()
            && self.published.values().any(is_newer)
    }

    /// Adds `times` to the count of a kind of activity.
    pub(crate) fn count(&mut self, kind: &'static str, times: u64) {
        *self.activity.entry(kind).or_insert(0) += times;
    }

    /// Records a topic's start offset as reported to a reader.
    pub(crate) fn observe_start(&mut self, topic: u32, start: Offset, at_ms: u64) {
        let before = self.removals.iter().filter(|removal| removal.topic == topic);
        let before = before.map(|removal| removal.start).max().unwrap_or_default();
        if start > before {
            self.removals.push(Removal { topic, start, at_ms });
        }
    }

    /// Whether a fetch that was sent after `at_ms` reported that an offset was still retained.
    pub(crate) fn was_retained_after(&self, topic: u32, offset: Offset, at_ms: u64) -> bool {
        let mut starts = self.starts_reported_ms.range((topic, Offset(0))..=(topic, offset));
        starts.any(|(_, &sent_ms)| sent_ms > at_ms)
    }

    /// Returns the highest start offset reported for a topic.
    pub(crate) fn start_of(&self, topic: u32) -> Offset {
        let of = self.removals.iter().filter(|removal| removal.topic == topic);
        of.map(|removal| removal.start).max().unwrap_or_default()
    }
}

/// A dead letter as it was read back.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeadLetter {
    /// The dead letter's offset in the dead-letter topic.
    pub(crate) letter_offset: u64,
    /// The topic and offset of the original message.
    pub(crate) topic: u32,
    pub(crate) offset: u64,
    pub(crate) id: String,
    pub(crate) subscription: String,
    pub(crate) payload: Vec<u8>,
}

/// The dead letters of all topics.
#[derive(Debug, Default)]
pub(crate) struct DeadLetterIndex {
    /// The offset of each dead letter, by subscription, topic and id.
    letters: BTreeMap<(String, u32, String), u64>,
    /// Topics whose dead letters were corrupted by a fault.
    damaged: BTreeSet<u32>,
}

impl DeadLetterIndex {
    /// Records a dead letter. Returns the offset of another dead letter for the same message and
    /// subscription, if there is one.
    pub(crate) fn record(&mut self, letter: DeadLetter) -> Option<u64> {
        let DeadLetter { letter_offset: place, topic, id, subscription, .. } = letter;
        let before = self.letters.insert((subscription, topic, id), place);
        before.filter(|before| *before != place)
    }

    /// Records that a fault corrupted a topic's dead letters, so that their contents are unknown.
    pub(crate) fn mark_corrupt(&mut self, topic: u32) {
        self.damaged.insert(topic);
    }

    /// Whether a message was, or may have been, dead-lettered for a subscription.
    pub(crate) fn has(&self, subscription: &str, topic: u32, id: &str) -> bool {
        let place = (subscription.to_owned(), topic, id.to_owned());
        self.damaged.contains(&topic) || self.letters.contains_key(&place)
    }

    pub(crate) fn len(&self) -> usize {
        self.letters.len()
    }

    #[cfg(test)]
    pub(crate) fn of(subscription: &str, topic: u32, id: &str) -> Self {
        let place = (subscription.to_owned(), topic, id.to_owned());
        Self { letters: BTreeMap::from([(place, 0)]), ..Self::default() }
    }
}
