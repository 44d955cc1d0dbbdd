//! The record by which a sink inserts each message once (rule F7d).
//!
//! The destination stores the record in the transaction of the rows. A sink repeats only the latest
//! batch of a partition, and never shortens it, so one record per partition is enough. The batches
//! of delayed messages (rule F7f) count as another partition.
//!
//! # F7d. Inserts commit together with their record
//!
//! The PostgreSQL sink records which messages it has inserted in the same transaction. Each attempt
//! reads that record first, under a lock that excludes its predecessor.
//!
//! *Without it:* the node fails between PostgreSQL's commit and its own, and the rows are added
//! twice.

use std::collections::BTreeSet;

use crate::ids::IdHash;
use crate::zoo::is_planted;

/// The translation between the offsets of one batch and its stored record.
#[derive(Debug)]
#[non_exhaustive]
pub struct InsertRecord {
    /// The key under which the destination stores the record.
    pub key: i64,
    /// The offset and the fingerprint of each message.
    messages: Vec<(u64, i64)>,
}

impl InsertRecord {
    /// Takes the offset and the time of each message. The time is part of a fingerprint, because a
    /// restored topic uses offsets again.
    #[must_use]
    pub fn new(connector: u64, partition: u32, messages: impl Iterator<Item = (u64, i64)>) -> Self {
        let messages = messages.map(|(offset, time)| {
            (offset, IdHash::of(format!("{partition} {offset} {time}").as_bytes()).0 as i64)
        });
        // The low bits tell the generations of a connector apart.
        let key = (connector ^ (u64::from(partition) << 32)).cast_signed();
        Self { key, messages: messages.collect() }
    }

    /// Returns the offsets of the batch that earlier attempts have inserted.
    #[must_use]
    pub fn inserted(&self, stored: &[i64]) -> BTreeSet<u64> {
        if is_planted("sink-repeats-inserts") {
            return BTreeSet::new();
        }
        let stored: BTreeSet<i64> = stored.iter().copied().collect();
        let found = self.messages.iter().filter(|(_, fingerprint)| stored.contains(fingerprint));
        found.map(|(offset, _)| *offset).collect()
    }

    /// Returns the record of the offsets that this attempt and the earlier ones have inserted.
    #[must_use]
    pub fn to_stored(&self, inserted: &BTreeSet<u64>) -> Vec<i64> {
        let found = self.messages.iter().filter(|(offset, _)| inserted.contains(offset));
        found.map(|(_, fingerprint)| *fingerprint).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_applies_to_a_longer_batch_but_not_to_reused_offsets() {
        let batch = |end: u64, time: i64| InsertRecord::new(7, 0, (0..end).map(|at| (at, time)));
        let inserted = BTreeSet::from([0, 2]);
        let stored = batch(3, 100).to_stored(&inserted);
        assert_eq!(batch(5, 100).inserted(&stored), inserted);
        assert!(batch(3, 101).inserted(&stored).is_empty());
    }
}
