//! The history of client operations in a single-node run. The message invariants are checked
//! against it alone.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use sprawl_core::ids::Offset;

use crate::plan::{Filter, Keeping};

/// Kinds of client activity that are counted. A set of seeds in which a kind never occurs has not
/// tested it.
pub(crate) const CONFLICTS: &str = "publish conflicts";
pub(crate) const DELAYED: &str = "delayed";
pub(crate) const EXPIRED: &str = "expired";
pub(crate) const FILTERED: &str = "filtered";
pub(crate) const REDELIVERED: &str = "redelivered";
pub(crate) const GIVEN_BACK: &str = "nacked";
pub(crate) const REJECTED: &str = "rejected";
pub(crate) const EXTENDED: &str = "extended";
pub(crate) const BURIED: &str = "dead-lettered";
pub(crate) const REDRIVEN: &str = "redriven";
pub(crate) const PURGED: &str = "purged";
pub(crate) const RETIRED: &str = "removed by retention";
pub(crate) const FOUND_BY_TIME: &str = "found by time";
pub(crate) const FOUND_BY_ID: &str = "found by id";
pub(crate) const DELETED: &str = "topics deleted";
pub(crate) const SHED: &str = "shed under load";
pub(crate) const REPEATED: &str = "duplicate sequence numbers";
pub(crate) const KINDS: [&str; 17] = [
    CONFLICTS,
    DELAYED,
    EXPIRED,
    FILTERED,
    REDELIVERED,
    GIVEN_BACK,
    REJECTED,
    EXTENDED,
    BURIED,
    REDRIVEN,
    PURGED,
    RETIRED,
    FOUND_BY_TIME,
    FOUND_BY_ID,
    DELETED,
    SHED,
    REPEATED,
];

/// The outcome of one publish attempt.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Try {
    /// The message is stored at this position.
    Acknowledged { partition: u32, offset: Offset, duplicate: bool },
    /// The message's sequence number is stored at this position, possibly under another id.
    Repeats { partition: u32, offset: Offset },
    /// This attempt did not store the message, and never will.
    Refused,
    /// There was no response, or the response says that the outcome is unknown.
    Unknown,
}

/// A producer's name and a message's sequence number.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Number {
    pub(crate) producer: String,
    pub(crate) number: u64,
}

/// The attributes of a message other than its id and payload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Terms {
    pub(crate) key: Option<String>,
    /// The value of the header that filters match on.
    pub(crate) kind: Option<String>,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) delay_ms: u64,
    pub(crate) priority: Option<u64>,
    /// Whether subscribers always fail to process the message.
    pub(crate) poison: bool,
    /// The expected offset: the message may be stored only there.
    pub(crate) expected: Option<u64>,
    /// The producer and sequence number. Messages with other ids may share them.
    pub(crate) number: Option<Number>,
}

/// A message that a client tried to publish.
#[derive(Clone, Debug, Default)]
pub(crate) struct Published {
    pub(crate) topic: u32,
    pub(crate) payload: Vec<u8>,
    pub(crate) terms: Terms,
    /// Time of the first attempt, in simulated milliseconds.
    pub(crate) sent_ms: u64,
    pub(crate) tries: Vec<Try>,
    /// Number of attempts in flight.
    pub(crate) open: u32,
    /// Time at which a client first knew that the message is stored. It was stored between
    /// `sent_ms` and this time.
    pub(crate) known_ms: Option<u64>,
}

impl Published {
    /// Returns the acknowledged partition and offset.
    pub(crate) fn place(&self) -> Option<(u32, Offset)> {
        self.tries.iter().find_map(|one| match one {
            Try::Acknowledged { partition, offset, .. } => Some((*partition, *offset)),
            Try::Repeats { .. } | Try::Refused | Try::Unknown => None,
        })
    }

    /// Returns the positions reported for the message's sequence number, if it has one.
    pub(crate) fn number_places(&self) -> impl Iterator<Item = (u32, Offset)> {
        let numbered = self.terms.number.is_some();
        self.tries.iter().filter(move |_| numbered).filter_map(|one| match one {
            Try::Acknowledged { partition, offset, .. } | Try::Repeats { partition, offset } => {
                Some((*partition, *offset))
            }
            Try::Refused | Try::Unknown => None,
        })
    }

    /// Records that a client read the message or received an acknowledgement for it.
    pub(crate) fn known(&mut self, now_ms: u64) {
        self.known_ms = Some(self.known_ms.map_or(now_ms, |before| before.min(now_ms)));
    }

    /// Returns the earliest time at which the message may expire, if it has a TTL.
    pub(crate) fn expires_from(&self) -> Option<u64> {
        self.terms.ttl_ms.map(|ttl| self.sent_ms + ttl)
    }

    /// Returns the latest time at which the message expires, if it has a TTL and is known to be
    /// stored.
    pub(crate) fn expires_by(&self) -> Option<u64> {
        Some(self.known_ms? + self.terms.ttl_ms?)
    }

    /// Whether every attempt was rejected, so that the message must not be stored.
    pub(crate) fn is_refused(&self) -> bool {
        self.open == 0 && self.tries.iter().all(|one| *one == Try::Refused)
    }
}

/// A message as a reader or subscriber saw it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Seen {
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
pub(crate) struct Asked {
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
pub(crate) struct Received {
    pub(crate) count: u64,
    /// Number of node starts before the first delivery.
    pub(crate) starts: u64,
    /// Whether an acknowledgement was accepted, or may have been.
    pub(crate) acknowledged: bool,
}

/// A subscription's settings and deliveries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subscribed {
    pub(crate) topics: Vec<u32>,
    pub(crate) latest: bool,
    pub(crate) filter: Option<Filter>,
    pub(crate) max_deliver: u64,
    /// Time at which the subscribe request first succeeded, in simulated milliseconds.
    pub(crate) answered_ms: Option<u64>,
    /// Delivered messages, by topic and id.
    pub(crate) received: BTreeMap<(u32, String), Received>,
    /// The offset of the newest first delivery, and the boot that made it, by topic, partition and
    /// key.
    pub(crate) newest: BTreeMap<(u32, u32, String), (Offset, u64)>,
}

impl Subscribed {
    /// Whether a message matches the subscription's filter.
    pub(crate) fn wants(&self, terms: &Terms) -> bool {
        match &self.filter {
            None => true,
            Some(Filter::Kinds(kinds)) => terms.kind.as_ref().is_some_and(|k| kinds.contains(k)),
            Some(Filter::NoKind) => terms.kind.is_none(),
            Some(Filter::KeyPrefix(prefix)) => {
                terms.key.as_ref().is_some_and(|key| key.starts_with(prefix))
            }
            Some(Filter::Keys(keys)) => terms.key.as_ref().is_some_and(|key| keys.contains(key)),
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
pub(crate) struct Sought {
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
    pub(crate) published: BTreeMap<String, Published>,
    pub(crate) subscribed: BTreeMap<String, Subscribed>,
    /// Tolerance for comparing times.
    pub(crate) tolerance_ms: u64,
    /// The highest acknowledged offset of each topic.
    pub(crate) ends: BTreeMap<u32, Offset>,
    /// Retention settings, by topic number.
    pub(crate) keeping: Vec<Keeping>,
    /// The highest offset below which a purge was requested, by topic.
    pub(crate) purged: BTreeMap<u32, Offset>,
    /// Removals in the order in which they were observed. Start offsets increase within a topic.
    pub(crate) removals: Vec<Removal>,
    /// Offsets that a read skipped without returning a message, with the time of the first skip.
    pub(crate) skipped: BTreeMap<(u32, Offset), u64>,
    /// Results of lookups by time.
    pub(crate) sought: Vec<Sought>,
    /// Lookups by id that did not find a message known to be stored, with their times.
    pub(crate) unfound: Vec<(String, u64)>,
    /// Dead letters that were read.
    pub(crate) buried: Buried,
    /// Number of messages returned to readers and subscribers.
    pub(crate) seen: u64,
    /// Number of accepted subscriber acknowledgements.
    pub(crate) acknowledged: u64,
    /// Counts of other activity, by the names in `KINDS`.
    pub(crate) work: BTreeMap<&'static str, u64>,
}

impl History {
    /// Returns the number of messages acknowledged to publishers.
    pub(crate) fn stored(&self) -> usize {
        self.published.values().filter(|message| message.place().is_some()).count()
    }

    /// Returns the total number of client operations.
    pub(crate) fn operations(&self) -> u64 {
        self.stored() as u64 + self.seen + self.acknowledged + self.work.values().sum::<u64>()
    }

    /// Whether compaction may have removed a message by `at_ms`: its topic is compacted, and a
    /// newer message with the same key was sent.
    pub(crate) fn gave_way(&self, message: &Published, offset: Offset, at_ms: u64) -> bool {
        let keeping = self.keeping.get(message.topic as usize);
        let is_newer = |other: &Published| {
            other.topic == message.topic
                && other.terms.key == message.terms.key
                && other.sent_ms <= at_ms + self.tolerance_ms
                && !other.is_refused()
                && other.place().is_none_or(|(_, at)| at > offset)
        };
        keeping.is_some_and(|keeping| keeping.compacts)
            && message.terms.key.is_some()
            && self.published.values().any(is_newer)
    }

    /// Adds `times` to the count of a kind of activity.
    pub(crate) fn count(&mut self, what: &'static str, times: u64) {
        *self.work.entry(what).or_insert(0) += times;
    }

    /// Records a topic's start offset as reported to a reader.
    pub(crate) fn begins(&mut self, topic: u32, start: Offset, at_ms: u64) {
        let before = self.removals.iter().filter(|removal| removal.topic == topic);
        let before = before.map(|removal| removal.start).max().unwrap_or_default();
        if start > before {
            self.removals.push(Removal { topic, start, at_ms });
        }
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
    /// Its offset in the dead-letter topic.
    pub(crate) place: u64,
    /// The topic and offset of the original message.
    pub(crate) topic: u32,
    pub(crate) offset: u64,
    pub(crate) id: String,
    pub(crate) subscription: String,
    pub(crate) payload: Vec<u8>,
}

/// The dead letters of all topics.
#[derive(Debug, Default)]
pub(crate) struct Buried {
    /// The offset of each dead letter, by subscription, topic and id.
    letters: BTreeMap<(String, u32, String), u64>,
    /// Topics whose dead letters were corrupted by a fault.
    damaged: BTreeSet<u32>,
}

impl Buried {
    /// Records a dead letter, and returns the offset of another copy, if there is one.
    pub(crate) fn note(&mut self, letter: DeadLetter) -> Option<u64> {
        let DeadLetter { place, topic, id, subscription, .. } = letter;
        let before = self.letters.insert((subscription, topic, id), place);
        before.filter(|before| *before != place)
    }

    /// Records that a fault corrupted a topic's dead letters, so that their contents are unknown.
    pub(crate) fn damage(&mut self, topic: u32) {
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
