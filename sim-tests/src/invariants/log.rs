//! EpochIndexNamesOneEntry, OffsetsDense, NoDuplicateId and NumberStandsOnce, checked against the
//! actual disk writes and never against what a node reports.

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::broker::log::{Body, Record};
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
            held.destroyed.insert(header.offset);
        } else {
            held.destroyed.remove(&header.offset);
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

    /// Checks an entry that has become durable.
    pub(crate) fn on_durable(&mut self, partition: PartitionId, record: &Record) {
        let Ok(Body::Message(draft)) = record.body() else {
            return;
        };
        let id = draft.envelope.id.to_string();
        let offset = record.header().offset;
        let held = self.durable.entry(partition).or_default();
        if held.ids.get(&id).is_some_and(|first| held.destroyed.contains(first)) {
            held.ids.remove(&id);
            self.replaced.insert(id.clone());
        }
        let next = held.count;
        let before = held.ids.get(&id).copied();
        held.ids.entry(id.clone()).or_insert(offset);
        let number = draft.envelope.sequence.as_ref().and_then(|sequence| {
            let producer = sequence.producer.to_string();
            let number = sequence.number;
            let number = ProducerSequence { producer, number };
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
            log.on_durable(P, &sealed(1, 1, 0, draft("a", Some(7), "x")));
            log.on_durable(P, &sealed(1, 2, 1, draft("b", Some(number), "x")));
            violations(&log)
        };
        assert_eq!(log(8), [""; 0]);
        assert_eq!(log(7), ["NumberStandsOnce"]);
    }
}
