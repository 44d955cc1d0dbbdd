//! Sequence numbers that overtake each other between entry shards (rule V4).
//!
//! A publish enters a node at the shard of its *origin*, the partition that had its key when the
//! topic was created (rule V6). After a merge or growth, one partition has keys of several origins,
//! and a producer's numbers are in order only within each. So the leader compares them by origin.

use std::collections::BTreeMap;

use crate::broker::log::{Message, PRODUCERS_MAX};
use crate::cluster::metadata::View;
use crate::ids::{ProducerId, Sequence, TopicName};

/// The maximum number of pairs of producer and origin per partition. Beyond it, or beyond
/// [`PRODUCERS_MAX`] producers, tracking starts again, as under a new leader.
const TRACKED_MAX: usize = 100_000;

/// The sequence numbers that this leader has appended, by producer and origin.
#[derive(Debug, Default)]
pub(super) struct OriginSequences {
    producers: BTreeMap<ProducerId, TrackedProducer>,
    /// The number of pairs of producer and origin.
    len: usize,
}

#[derive(Debug)]
struct TrackedProducer {
    /// The latest number before tracking began. Any number up to it may be stored.
    floor: Option<u64>,
    /// The highest number since then, by the origin's partition number.
    latest: BTreeMap<u32, u64>,
}

/// Returns the origin of a message that has a sequence number.
pub(super) fn origin_of(view: &View, topic: &TopicName, message: &Message) -> Option<u32> {
    message.sequence.as_ref()?;
    let key = message.key.as_deref();
    Some(view.partitions.get(&view.origin_partition(topic, key, || message.slot())?)?.number)
}

impl OriginSequences {
    /// Whether the number is above every one that this partition may have stored from the origin.
    pub(super) fn is_new(&self, sequence: &Sequence, origin: u32) -> bool {
        self.producers.get(&sequence.producer).is_some_and(|tracked| {
            tracked.floor.max(tracked.latest.get(&origin).copied()) < Some(sequence.number)
        })
    }

    /// Records a message that is about to be appended. `floor` is its producer's latest number.
    pub(super) fn record(&mut self, sequence: &Sequence, origin: u32, floor: Option<u64>) {
        let new = || TrackedProducer { floor, latest: BTreeMap::new() };
        let tracked = self.producers.entry(sequence.producer.clone()).or_insert_with(new);
        self.len += usize::from(!tracked.latest.contains_key(&origin));
        let latest = tracked.latest.entry(origin).or_default();
        *latest = sequence.number.max(*latest);
        if self.len > TRACKED_MAX || self.producers.len() > PRODUCERS_MAX {
            *self = Self::default();
        }
    }
}
