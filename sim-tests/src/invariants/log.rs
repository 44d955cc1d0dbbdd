//! EpochIndexNamesOneEntry, OffsetsDense, NoDuplicateId and NumberStandsOnce, checked against the
//! actual disk writes and never against what a node reports.

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::broker::log::{Message, Record};
use sprawl_core::ids::{EntryIndex, Epoch, Offset, PartitionId};

use super::Violations;
use crate::history::ProducerSequence;

/// The durable messages of a partition.
#[derive(Debug, Default)]
struct DurableMessages {
    ids: BTreeMap<String, Offset>,
    /// The offset of each producer sequence number.
    numbers: BTreeMap<ProducerSequence, Offset>,
    count: u64,
    /// The messages that a fault has destroyed, and that were not repaired.
    destroyed: BTreeSet<Offset>,
}

/// Checks every entry that is written, and every entry that becomes durable.
#[derive(Debug, Default)]
pub(crate) struct LogChecker {
    written: BTreeMap<(PartitionId, Epoch, EntryIndex), u32>,
    durable: BTreeMap<PartitionId, DurableMessages>,
    /// The ids of the destroyed messages that a retry has stored again.
    replaced: BTreeSet<String>,
    /// The sequence numbers of such messages.
    replaced_numbers: BTreeSet<ProducerSequence>,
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

    /// Records that a fault has destroyed the only copy of an entry, and so all of its messages, or
    /// that it was repaired.
    pub(crate) fn set_destroyed(
        &mut self,
        partition: PartitionId,
        record: &Record,
        is_destroyed: bool,
    ) {
        let Some(held) = self.durable.get_mut(&partition) else {
            return;
        };
        let offsets = record.header().offset.0..record.end().0;
        if is_destroyed {
            held.destroyed.extend(offsets.map(Offset));
        } else {
            held.destroyed.retain(|offset| !offsets.contains(&offset.0));
        }
    }

    /// Returns the ids of the messages whose only entry on disk a fault has destroyed.
    pub(crate) fn destroyed_ids(&self) -> Vec<String> {
        let damaged = self.durable.values().filter(|held| !held.destroyed.is_empty());
        let ids = damaged
            .flat_map(|held| held.ids.iter().filter(|(_, offset)| held.destroyed.contains(offset)));
        ids.map(|(id, _)| id.clone()).collect()
    }

    /// Whether a retry has stored a message again after a fault destroyed its only copy.
    pub(crate) fn is_replaced(&self, id: &str) -> bool {
        self.replaced.contains(id)
    }

    /// Like [`Self::is_replaced`], for a retry that has the same sequence number.
    pub(super) fn is_number_replaced(&self, number: &ProducerSequence) -> bool {
        self.replaced_numbers.contains(number)
    }

    /// Checks the published messages of an entry that has become durable.
    pub(crate) fn on_durable(&mut self, partition: PartitionId, entry: &Record) {
        for record in entry.expand(partition).unwrap_or_default() {
            if let Ok(Some(message)) = record.message() {
                self.on_durable_message(partition, record.header().offset, &message);
            }
        }
    }

    fn on_durable_message(&mut self, partition: PartitionId, offset: Offset, message: &Message) {
        let Message { id: Some(id), is_published: true, .. } = message else { return };
        let id = id.to_string();
        let held = self.durable.entry(partition).or_default();
        if held.ids.get(&id).is_some_and(|first| held.destroyed.contains(first)) {
            held.ids.remove(&id);
            self.replaced.insert(id.clone());
        }
        let next = held.count;
        let before = held.ids.get(&id).copied();
        held.ids.entry(id.clone()).or_insert(offset);
        let number = message.sequence.as_ref().and_then(|sequence| {
            let producer = sequence.producer.to_string();
            let number = sequence.number;
            let number = ProducerSequence { producer, number };
            if held.numbers.get(&number).is_some_and(|first| held.destroyed.contains(first)) {
                held.numbers.remove(&number);
                self.replaced_numbers.insert(number.clone());
            }
            let before = *held.numbers.entry(number.clone()).or_insert(offset);
            (before != offset).then_some((number, before))
        });
        held.count += 1;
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
}

#[cfg(test)]
mod tests {
    use sprawl_core::broker::log::Timing;

    use super::*;
    use crate::invariants::fixtures::{P, new_message, pack_of_two, sealed};

    fn record(epoch: u64, index: u64, offset: u64, id: &str) -> Record {
        sealed(epoch, index, offset, new_message(id, None, id))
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
    fn destroyed_pack_takes_all_its_messages_and_no_other() {
        let mut log = LogChecker::default();
        for (offset, id) in (0..).zip(["a", "b", "c"]) {
            log.on_durable(P, &sealed(1, offset + 1, offset, new_message(id, Some(offset), id)));
        }
        log.set_destroyed(P, &pack_of_two(Timing::default()), true);
        assert_eq!(log.destroyed_ids(), ["a", "b"]);
        log.on_durable(P, &sealed(1, 4, 3, new_message("b", Some(1), "b")));
        assert_eq!(violations(&log), [""; 0]);
        log.on_durable(P, &sealed(1, 5, 4, new_message("c", Some(2), "c")));
        assert_eq!(violations(&log), ["NoDuplicateId", "NumberStandsOnce"]);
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
    }

    #[test]
    fn sequence_number_is_stored_once_regardless_of_id() {
        let log = |number| {
            let mut log = LogChecker::default();
            log.on_durable(P, &sealed(1, 1, 0, new_message("a", Some(7), "x")));
            log.on_durable(P, &sealed(1, 2, 1, new_message("b", Some(number), "x")));
            violations(&log)
        };
        assert_eq!(log(8), [""; 0]);
        assert_eq!(log(7), ["NumberStandsOnce"]);
    }
}
