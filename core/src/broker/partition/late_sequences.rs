//! Sequence numbers that arrive late because their key range was moving (rule V4).
//!
//! A producer may use keys of both the donor and the receiver. While the donor's range is ceded,
//! the receiver accepts the producer's higher numbers for its own keys. The lower numbers for the
//! moved keys arrive afterwards, and must not be rejected as passed. So for a while the leader
//! tracks the producers of each acquired range separately. A new leader does not, and rejects them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::broker::log::{Message, PRODUCERS_MAX};
use crate::cluster::layout::{MovedKeys, PendingMove};
use crate::ids::ProducerId;
use crate::time::Time;

/// The time for which an acquired range is tracked. It exceeds the time for which the entry shard
/// retries a publish.
const TRACKED_DURATION: Duration = Duration::from_secs(30);
/// The maximum number of tracked ranges per partition; the newest are kept.
const TRACKED_MAX: usize = 8;

/// The ranges that this leader has acquired recently. They do not overlap.
#[derive(Debug, Default)]
pub(super) struct LateSequences(Vec<TrackedRange>);

#[derive(Debug)]
struct TrackedRange {
    pending: PendingMove,
    keys: MovedKeys,
    until: Time,
    /// The highest number of each producer that this leader has appended in the range.
    latest: BTreeMap<ProducerId, u64>,
}

impl LateSequences {
    /// Starts tracking the range of a move whose route has not switched yet.
    pub(super) fn track(&mut self, pending: PendingMove, keys: MovedKeys, now: Time) {
        if self.0.iter().any(|one| one.pending == pending) {
            return;
        }
        self.0.retain(|one| !one.keys.may_overlap(&keys));
        if self.0.len() >= TRACKED_MAX {
            self.0.remove(0);
        }
        let until = now + TRACKED_DURATION;
        self.0.push(TrackedRange { pending, keys, until, latest: BTreeMap::new() });
    }

    /// Whether the message is in a tracked range, and above its producer's latest in that range.
    pub(super) fn is_new(&self, message: &Message) -> bool {
        let Some(sequence) = &message.sequence else { return false };
        let is_above = |latest: &u64| sequence.number > *latest;
        let tracked = self.position(message).map(|at| &self.0[at]);
        tracked.is_some_and(|one| one.latest.get(&sequence.producer).is_none_or(is_above))
    }

    /// Records a message that is being appended.
    pub(super) fn record(&mut self, message: &Message, now: Time) {
        let Some(sequence) = &message.sequence else { return };
        if let Some(at) = self.position(message) {
            self.0[at].latest.insert(sequence.producer.clone(), sequence.number);
        }
        self.0.retain(|one| now < one.until && one.latest.len() <= PRODUCERS_MAX);
    }

    fn position(&self, message: &Message) -> Option<usize> {
        if self.0.is_empty() {
            return None;
        }
        let slot = message.slot();
        let key = message.key.as_deref();
        self.0.iter().position(|one| one.keys.contains(key, slot))
    }
}
