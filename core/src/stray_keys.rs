//! The keys of a compacted topic that have a value outside their own partition (rule V13).
//!
//! Each partition is compacted on its own, so a tombstone removes only the values in its partition.
//! But a key *strays* into another one when a Kafka producer chooses the partition, or when the
//! topic grows and leaves the old value behind.
//!
//! # V13. A published tombstone reaches every partition that has its key
//!
//! After the tombstone is stored, the node that took the publish appends a copy to each such
//! partition, and responds only then. A crash leaves the outcome unknown, and the client's retry
//! stores the missing copies. No other partition gets one, because a reader could take it for the
//! deletion of the key's next value.
//!
//! The node finds the keys by reading each partition once, and then its new messages before each
//! deletion. It skips a partition without Kafka records, unless the topic has grown. A partition
//! that an open transaction keeps it from reading to the end gets a redundant copy in any case.
//!
//! No barrier puts a copy before the key's next value, so readers skip it where they can. Jobs and
//! queries always do (rule F4c). Subscriptions and sinks skip a *redundant* copy: one whose stray
//! value a barrier puts before the tombstone, or whose key has been written again already. Each
//! copy has the time of its original, by which a client can tell that it is outdated.
//!
//! *Without it:* a deleted key keeps its value for ever, and a reader that starts from the
//! beginning gets it back.

use std::collections::BTreeMap;

use crate::broker::command::{PartitionContents, RangeCommand};
use crate::broker::log::{BadEntry, Message, PublishRequest, Record};
use crate::broker::request::Request;
use crate::cluster::layout::KeyOwners;
use crate::cluster::metadata::View;
use crate::cluster::topic::Routing;
use crate::ids::{IdHash, Offset, TopicName};
use crate::key_order::{KeyOrder, range_request};
use crate::time::WallTime;

/// The stray keys of one partition, as far as it has been read.
#[derive(Debug, Default)]
pub struct StrayKeys {
    /// The owners by which the keys were judged.
    owners: Option<KeyOwners>,
    /// The first offset that has not been read.
    next: Offset,
    /// The offset of each stray key's value, by the key's slot.
    values: BTreeMap<u64, Offset>,
    /// Whether there were too many keys, so that any key may have a value here.
    has_overflowed: bool,
}

/// Returns the copy of a publish that deletes its key at once, or `None` for any other publish.
#[must_use]
pub fn tombstone_copy(publish: &PublishRequest, now: WallTime) -> Option<Message> {
    if !publish.message.is_tombstone() || !publish.options.delay.is_zero() {
        return None;
    }
    let Message { key, headers, .. } = publish.message.clone();
    Some(Message { key, headers, created: Some(now), ..Message::default() })
}

/// Whether the barriers put a stray value before a tombstone, so that its copy is *redundant*. Both
/// are given by partition and offset.
#[must_use]
pub fn is_ordered(value: (u32, Offset), tombstone: (u32, Offset), order: &KeyOrder) -> bool {
    order.after(value.0, value.1).get(&tombstone.0).is_some_and(|from| *from <= tombstone.1)
}

/// Returns the request for a partition's [`PartitionContents`].
#[must_use]
pub fn contents_request(topic: &TopicName, partition: u32) -> Request {
    range_request(topic, partition, RangeCommand::ReadContents)
}

/// Whether a partition with these contents may hold a key that belongs to another one.
#[must_use]
pub fn may_have_strays(view: &View, topic: &TopicName, contents: &PartitionContents) -> bool {
    contents.has_kafka_records
        || view.settings.has_moved_ranges(topic)
        || view.has_added_partitions(topic)
}

impl StrayKeys {
    /// Starts again if the keys have other owners now, or the log has become shorter.
    pub fn prepare(&mut self, view: &View, topic: &TopicName, contents: &PartitionContents) {
        // A key whose move is unfinished strays already, so the end of a growth changes nothing.
        let owners = match view.settings.routing(topic) {
            Routing::Range => view.key_owners(topic),
            Routing::Modulo => {
                view.topics.get(topic).map(|found| KeyOwners::Modulo(found.partitions.len() as u32))
            }
        };
        if owners != self.owners || self.has_read_beyond(contents.end) {
            *self = Self { owners, ..Self::default() };
        }
    }

    /// Whether the partition has been read further than `end`.
    #[must_use]
    pub fn has_read_beyond(&self, end: Offset) -> bool {
        end < self.next
    }

    /// Returns the offset from which the partition must be read to know its keys below `end`.
    #[must_use]
    pub fn unread(&self, end: Offset) -> Option<Offset> {
        (self.next < end && !self.has_overflowed).then_some(self.next)
    }

    /// Takes a page of partition `number` that ends before `next`.
    ///
    /// # Errors
    ///
    /// Fails if a record is corrupt. The page then counts as unread.
    pub fn on_page(
        &mut self,
        number: u32,
        records: &[Record],
        next: Offset,
    ) -> Result<(), BadEntry> {
        let Some(owners) = &self.owners else { return Ok(()) };
        for record in records {
            let Some(found) = record.key()? else { continue };
            if owners.owner(&found.key) == Some(number) {
                continue;
            }
            let slot = IdHash::of(&found.key).slot();
            if found.is_tombstone {
                self.values.remove(&slot);
            } else {
                self.values.insert(slot, record.header().offset);
            }
        }
        self.next = self.next.max(next);
        Ok(())
    }

    /// Returns the number of keys in memory.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.values.len()
    }

    /// Frees the keys. From now on, the partition gets a copy of every tombstone.
    pub fn overflow(&mut self) {
        self.values.clear();
        self.has_overflowed = true;
    }

    /// Returns the offset of a stray key's value, if the partition may still have one.
    #[must_use]
    pub fn find(&self, key: &[u8], contents: &PartitionContents) -> Option<Offset> {
        if self.has_overflowed {
            // A published value precedes its key's move. A Kafka record may lie anywhere.
            return Some(if contents.has_kafka_records { contents.end } else { contents.start });
        }
        let offset = *self.values.get(&IdHash::of(key).slot())?;
        (offset >= contents.start).then_some(offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_order::tests::order_of;

    #[test]
    fn copy_is_redundant_only_if_a_barrier_lies_between_value_and_tombstone() {
        // Partition 1 has a barrier at offset 2, behind the first ten messages of partition 0.
        let order = order_of(&[(20, &[]), (5, &[(2, 0, 10, 1)])], 1);
        let is_redundant =
            |value, tombstone| is_ordered((0, Offset(value)), (1, Offset(tombstone)), &order);
        assert!(is_redundant(9, 2));
        assert!(!is_redundant(10, 2), "the value was written after the move");
        assert!(!is_redundant(9, 1), "the tombstone precedes the barrier");
    }

    #[test]
    fn overflowed_partition_may_have_any_key_and_is_not_read_further() {
        let contents =
            PartitionContents { start: Offset(3), end: Offset(9), has_kafka_records: true };
        let mut keys = StrayKeys::default();
        assert_eq!(keys.unread(contents.end), Some(Offset(0)));
        assert_eq!(keys.find(b"key", &contents), None);
        keys.overflow();
        assert_eq!(keys.unread(contents.end), None);
        assert_eq!(keys.find(b"key", &contents), Some(Offset(9)));
    }
}
