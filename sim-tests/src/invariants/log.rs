//! EpochIndexNamesOneEntry, OffsetsDense, NoDuplicateId, NumberStandsOnce and AckMeansDurable,
//! checked against the actual disk writes and never against what a node reports.

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::broker::log::{Body, Draft, Record};
use sprawl_core::ids::{EntryIndex, Epoch, Offset, PartitionId};

use super::Violations;
use crate::history::ProducerSequence;

/// The durable messages of a partition.
#[derive(Debug, Default)]
struct DurableMessages {
    ids: BTreeMap<String, Offset>,
    /// The offset of each producer sequence number.
    numbers: BTreeMap<ProducerSequence, Offset>,
    messages: Vec<Draft>,
    /// The messages that a fault has destroyed, and that were not repaired, with their entries.
    destroyed: BTreeMap<Offset, EntryIndex>,
    /// The entries below this one were deleted from the disk.
    deleted_below: EntryIndex,
}

/// Checks every entry that is written, and every entry that becomes durable.
#[derive(Debug, Default)]
pub(crate) struct LogChecker {
    written: BTreeMap<(PartitionId, Epoch, EntryIndex), u32>,
    durable: BTreeMap<PartitionId, DurableMessages>,
    /// The ids of the destroyed messages that a retry has stored again.
    replaced: BTreeSet<String>,
    /// The partitions whose ids a restore has taken over, each with the last epoch of the backup.
    taken_over: BTreeMap<PartitionId, Epoch>,
    violations: Violations,
}

impl LogChecker {
    pub(super) fn new(violations: Violations) -> Self {
        Self { violations, ..Self::default() }
    }

    fn violated(&self, invariant: &'static str, detail: String) {
        self.violations.record(invariant, detail);
    }

    /// Notes that a backup's partition has replaced one with the same id. Up to `epoch`, their
    /// entries cannot be told apart.
    pub(crate) fn on_taken_over(&mut self, partition: PartitionId, epoch: Epoch) {
        self.taken_over.insert(partition, epoch);
    }

    /// Checks an entry that was written to the disk, synced or not.
    pub(crate) fn on_write(&mut self, partition: PartitionId, record: &Record) {
        let header = record.header();
        if self.taken_over.get(&partition).is_some_and(|last| header.epoch <= *last) {
            return;
        }
        let position = (partition, header.epoch, header.index);
        let before = self.written.insert(position, record.checksum());
        if before.is_some_and(|before| before != record.checksum()) {
            let epoch = header.epoch;
            let index = header.index;
            let detail = format!(
                "partition {partition}: two different entries at epoch {epoch}, index {index}"
            );
            self.violated("EpochIndexNamesOneEntry", detail);
        }
    }

    /// Records that a fault has destroyed the only copy of an entry, or that it was repaired.
    pub(crate) fn set_destroyed(
        &mut self,
        partition: PartitionId,
        record: &Record,
        is_destroyed: bool,
    ) {
        let header = record.header();
        if !header.is_message {
            return;
        }
        let Some(held) = self.durable.get_mut(&partition) else {
            return;
        };
        if is_destroyed {
            held.destroyed.insert(header.offset, header.index);
        } else {
            held.destroyed.remove(&header.offset);
        }
    }

    /// Records that a partition's entries below `below` were deleted from the disk.
    pub(crate) fn on_deleted(&mut self, partition: PartitionId, below: EntryIndex) {
        if let Some(held) = self.durable.get_mut(&partition) {
            held.deleted_below = held.deleted_below.max(below);
        }
    }

    /// Whether a fault has destroyed a message's entry, and the node has since deleted that entry.
    pub(crate) fn is_destroyed_and_deleted(&self, id: &str) -> bool {
        self.durable.values().any(|held| {
            let entry = held.ids.get(id).and_then(|offset| held.destroyed.get(offset));
            entry.is_some_and(|entry| *entry < held.deleted_below)
        })
    }

    /// Whether a retry has stored a message again after a fault destroyed its only copy.
    pub(crate) fn is_replaced(&self, id: &str) -> bool {
        self.replaced.contains(id)
    }

    /// Checks an entry that has become durable.
    pub(crate) fn on_durable(&mut self, partition: PartitionId, record: &Record) {
        let Ok(Body::Message(draft)) = record.body() else {
            return;
        };
        let id = draft.envelope.id.to_string();
        let offset = record.header().offset;
        let held = self.durable.entry(partition).or_default();
        if held.ids.get(&id).is_some_and(|first| held.destroyed.contains_key(first)) {
            held.ids.remove(&id);
            self.replaced.insert(id.clone());
        }
        let next = held.messages.len() as u64;
        let before = held.ids.get(&id).copied();
        held.ids.entry(id.clone()).or_insert(offset);
        let number = draft.envelope.sequence.as_ref().and_then(|sequence| {
            let producer = sequence.producer.to_string();
            let number = sequence.number;
            let number = ProducerSequence { producer, number };
            let before = *held.numbers.entry(number.clone()).or_insert(offset);
            (before != offset).then_some((number, before))
        });
        held.messages.push(draft);
        if offset.0 != next {
            let detail = format!("partition {partition}: offset {offset} after {next} messages");
            self.violated("OffsetsDense", detail);
        }
        if let Some(before) = before {
            let detail =
                format!("partition {partition}: {id} is stored at both {before} and {offset}");
            self.violated("NoDuplicateId", detail);
        }
        if let Some((number, before)) = number {
            let detail = format!(
                "partition {partition}: sequence number {} of producer {} is stored at both \
                 offsets {before} and {offset}",
                number.number, number.producer
            );
            self.violated("NumberStandsOnce", detail);
        }
    }

    /// Checks an acknowledgement that the node is about to send. The disk must hold the message, or
    /// one with the same sequence number.
    pub(crate) fn on_acknowledged(
        &mut self,
        partition: PartitionId,
        offset: Offset,
        message: &Draft,
    ) {
        let held = self.durable.get(&partition);
        let id = &message.envelope.id;
        match held.and_then(|held| held.messages.get(offset.0 as usize)) {
            None => {
                let detail = format!(
                    "partition {partition}: {id} was acknowledged at {offset}, but is not durable"
                );
                self.violated("AckMeansDurable", detail);
            }
            Some(stored) if !is_same(stored, message) => {
                let stored = &stored.envelope.id;
                let detail = format!(
                    "partition {partition}: offset {offset} holds {stored}, not the acknowledged \
                     {id}"
                );
                self.violated("AckBindsContent", detail);
            }
            Some(_) => {}
        }
    }
}

/// Whether two attempts carry the same message: the same payload, and the same id or sequence
/// number.
fn is_same(one: &Draft, other: &Draft) -> bool {
    let numbered = one.envelope.sequence.is_some();
    let same_number = numbered && one.envelope.sequence == other.envelope.sequence;
    one.payload == other.payload && (one.envelope.id == other.envelope.id || same_number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{P, draft, sealed};

    fn record(epoch: u64, index: u64, offset: u64, id: &str) -> Record {
        sealed(epoch, index, offset, draft(id, None, id))
    }

    fn violations(log: &LogChecker) -> Vec<&'static str> {
        log.violations.lock().keys().copied().collect()
    }

    #[test]
    fn valid_log_has_no_violations() {
        let mut log = LogChecker::default();
        for (index, id) in (0..).zip(["a", "b", "c"]) {
            log.on_write(P, &record(1, index + 1, index, id));
            log.on_durable(P, &record(1, index + 1, index, id));
        }
        log.on_write(P, &record(2, 3, 2, "d"));
        log.on_acknowledged(P, Offset(1), &draft("b", None, "b"));
        assert_eq!(violations(&log), [""; 0]);
    }

    #[test]
    fn id_may_be_stored_again_only_while_its_copy_is_destroyed() {
        let mut log = LogChecker::default();
        let first = record(1, 1, 0, "a");
        let second = record(1, 2, 1, "a");
        log.on_durable(P, &first);
        log.set_destroyed(P, &first, true);
        log.on_durable(P, &second);
        assert_eq!((violations(&log).len(), log.is_replaced("a")), (0, true));
        log.set_destroyed(P, &second, true);
        log.set_destroyed(P, &second, false);
        log.on_durable(P, &record(1, 3, 2, "a"));
        assert_eq!(violations(&log), ["NoDuplicateId"]);
    }

    #[test]
    fn id_may_be_unknown_only_after_its_destroyed_entry_is_deleted() {
        let mut log = LogChecker::default();
        let destroyed = record(1, 2, 1, "b");
        log.on_durable(P, &record(1, 1, 0, "a"));
        log.on_durable(P, &destroyed);
        log.set_destroyed(P, &destroyed, true);
        log.on_deleted(P, EntryIndex(2));
        assert!(!log.is_destroyed_and_deleted("a"));
        assert!(!log.is_destroyed_and_deleted("b"));
        log.on_deleted(P, EntryIndex(3));
        assert!(log.is_destroyed_and_deleted("b"));
    }

    #[test]
    fn each_invalid_log_violates_its_invariant() {
        let mut log = LogChecker::default();
        log.on_write(P, &record(1, 1, 0, "a"));
        log.on_write(P, &record(1, 1, 0, "b"));
        assert_eq!(violations(&log), ["EpochIndexNamesOneEntry"]);

        let mut log = LogChecker::default();
        log.on_durable(P, &record(1, 1, 0, "a"));
        log.on_durable(P, &record(1, 2, 2, "b"));
        assert_eq!(violations(&log), ["OffsetsDense"]);

        let mut log = LogChecker::default();
        log.on_durable(P, &record(1, 1, 0, "a"));
        log.on_durable(P, &record(1, 2, 1, "a"));
        assert_eq!(violations(&log), ["NoDuplicateId"]);

        let mut log = LogChecker::default();
        log.on_durable(P, &record(1, 1, 0, "a"));
        log.on_acknowledged(P, Offset(1), &draft("b", None, "b"));
        assert_eq!(violations(&log), ["AckMeansDurable"]);
        log.on_acknowledged(P, Offset(0), &draft("b", None, "b"));
        assert_eq!(violations(&log), ["AckBindsContent", "AckMeansDurable"]);
    }

    #[test]
    fn sequence_number_is_stored_once_regardless_of_id() {
        let log = |second: Draft, answered: Draft| {
            let mut log = LogChecker::default();
            log.on_durable(P, &sealed(1, 1, 0, draft("a", Some(7), "x")));
            log.on_durable(P, &sealed(1, 2, 1, second));
            log.on_acknowledged(P, Offset(0), &answered);
            violations(&log)
        };
        let next = || draft("b", Some(8), "y");
        assert_eq!(log(next(), draft("c", Some(7), "x")), [""; 0]);
        assert_eq!(log(draft("b", Some(7), "x"), next()), ["AckBindsContent", "NumberStandsOnce"]);
        assert_eq!(log(next(), draft("c", Some(7), "z")), ["AckBindsContent"]);
        assert_eq!(log(next(), draft("c", Some(8), "x")), ["AckBindsContent"]);
    }
}
