//! The order in which a connection merges the partitions of a backlog (rule V10).
//!
//! The time of storing alone would reorder a key that has moved: the receiver's clock may be behind
//! the donor's, or show the same millisecond.

use std::collections::BTreeMap;

use crate::ids::{Offset, TopicName};
use crate::key_order::KeyOrder;
use crate::time::WallTime;

/// The barriers of the topics in a backlog.
#[derive(Debug, Default)]
pub struct MergeOrder {
    topics: BTreeMap<TopicName, KeyOrder>,
}

/// The next message of one lane of a backlog.
pub(super) struct Head<'a> {
    pub(super) lane: usize,
    /// `None` for a delayed message, which has no place in the order of its key.
    pub(super) topic: Option<&'a TopicName>,
    pub(super) partition: u32,
    pub(super) offset: Offset,
    pub(super) time: WallTime,
}

impl MergeOrder {
    /// Adds the barriers of a topic. They must cover the whole backlog.
    pub fn insert(&mut self, topic: TopicName, order: KeyOrder) {
        self.topics.insert(topic, order);
    }

    /// Returns the lane of the oldest message that no barrier holds back. A partition without a
    /// head must have no more messages in the backlog.
    pub(super) fn next_lane<'a>(&self, heads: impl Iterator<Item = Head<'a>>) -> Option<usize> {
        if self.topics.is_empty() {
            return heads.min_by_key(|head| head.time).map(|head| head.lane);
        }
        let mut heads: Vec<_> = heads.collect();
        heads.sort_by_key(|head| head.time);
        let free = heads.iter().find(|head| self.is_free(head, &heads));
        // Barriers form no cycle (rule V8). Even if they did, no message may be left out.
        free.or(heads.first()).map(|head| head.lane)
    }

    fn is_free(&self, head: &Head<'_>, heads: &[Head<'_>]) -> bool {
        let Some(order) = head.topic.and_then(|topic| self.topics.get(topic)) else { return true };
        let done_below = |donor: u32| {
            let next = heads.iter().find(|it| it.partition == donor && it.topic == head.topic);
            next.map_or(KeyOrder::UNLIMITED, |next| next.offset)
        };
        head.offset < order.limit(head.partition, done_below)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_order::tests::order_of;

    #[test]
    fn receiver_with_a_slow_clock_waits_for_the_donor() {
        let topic: TopicName = "mqtt".parse().expect("valid name");
        let mut order = MergeOrder::default();
        // Partition 0 was split at offset 10.
        order.insert(topic.clone(), order_of(&[(30, &[]), (5, &[(0, 0, 10, 1)])], 1));
        let head = |partition: u32, offset: u64, time: u64| Head {
            lane: partition as usize,
            topic: Some(&topic),
            partition,
            offset: Offset(offset),
            time: WallTime(time),
        };
        assert_eq!(order.next_lane([head(0, 9, 200), head(1, 0, 100)].into_iter()), Some(0));
        assert_eq!(order.next_lane([head(0, 10, 200), head(1, 0, 100)].into_iter()), Some(1));
        assert_eq!(order.next_lane([head(2, 0, 200), head(1, 0, 100)].into_iter()), Some(1));
    }
}
