//! ProducedOnceInOrder, ReadsOnlyCommitted, TransactionIsAtomic, NoSkip, CompactionKeepsCommitted,
//! TombstoneIsRetained and StableOffsetIsCurrent: compares the writes of producers with the reads
//! of committed readers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use super::Reader;
use crate::invariants::{Findings, wording};

/// The topic of the idempotent producer. Groups commit their offsets for it.
pub(crate) const EVENTS: &str = "kafka.events";
/// The plain topic of the transactional producers.
pub(crate) const OUTPUTS: &str = "kafka.outputs";
/// The compacted topic of the transactional producers.
pub(crate) const TABLE: &str = "kafka.table";
/// With shared topics, the transactional topic that retention and purges trim.
pub(crate) const RECENT: &str = "kafka.recent";
/// With shared topics, the transactional topic that is resized, and that other protocols read.
pub(crate) const SPLIT: &str = "kafka.split";

/// A topic and a partition number.
pub(crate) type TopicPartition = (&'static str, i32);

/// The position of a transaction among all those of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TransactionIndex(usize);

impl TransactionIndex {
    /// Returns the consumer offset that the transaction commits, which identifies it.
    pub(crate) fn offset(self) -> i64 {
        self.0 as i64 + 1
    }
}

/// A record in a fetch response. Its value is its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FetchedRecord {
    pub(crate) id: u64,
    pub(crate) offset: i64,
}

#[derive(Debug)]
struct ProducedRecord {
    partition: TopicPartition,
    key: u64,
    transaction: Option<TransactionIndex>,
    /// The offset in the first acknowledgement or read.
    offset: Option<i64>,
    is_tombstone: bool,
    /// Whether a fetch passed the offset without returning the record.
    is_skipped: bool,
}

#[derive(Debug, Default)]
struct Transaction {
    /// The number of the transactional id. Each has its own consumer group.
    producer: u64,
    is_commit_sent: bool,
    /// Whether the commit was acknowledged, or a client has seen a part of the transaction.
    is_committed: bool,
    /// The time at which the group acknowledged the transaction's offset.
    offset_added: Option<Duration>,
    /// Whether a later stable offset fetch returned an earlier offset.
    is_overlooked: bool,
}

/// The records and transactions of a run.
#[derive(Debug, Default)]
pub(crate) struct RecordHistory {
    /// The records, by id.
    records: Vec<ProducedRecord>,
    transactions: Vec<Transaction>,
    /// The highest start of the trimmed topic that a fetch has reported.
    trimmed_below: i64,
    /// Whether the run lasts longer than tombstones must stay.
    pub(crate) may_drop_tombstones: bool,
}

impl RecordHistory {
    /// Registers a record before it is sent, and returns its id.
    pub(crate) fn add_record(
        &mut self,
        partition: TopicPartition,
        key: u64,
        transaction: Option<TransactionIndex>,
    ) -> u64 {
        let record = ProducedRecord {
            partition,
            key,
            transaction,
            offset: None,
            is_tombstone: false,
            is_skipped: false,
        };
        self.records.push(record);
        self.next_id() - 1
    }

    pub(crate) fn next_id(&self) -> u64 {
        self.records.len() as u64
    }

    pub(crate) fn mark_tombstone(&mut self, id: u64) {
        self.records[id as usize].is_tombstone = true;
    }

    pub(crate) fn add_transaction(&mut self, producer: u64) -> TransactionIndex {
        self.transactions.push(Transaction { producer, ..Transaction::default() });
        TransactionIndex(self.transactions.len() - 1)
    }

    /// Checks the offset at which a record was acknowledged or read.
    pub(crate) fn on_stored(&mut self, id: u64, offset: i64, findings: &Findings) {
        let record = &mut self.records[id as usize];
        let first = *record.offset.get_or_insert(offset);
        if first != offset {
            let detail = format!(
                "record {id} is at both offsets {first} and {offset} of {}",
                wording::topic_partition(record.partition)
            );
            findings.violated("ProducedOnceInOrder", detail);
        }
    }

    pub(crate) fn on_offset_added(&mut self, transaction: TransactionIndex, now: Duration) {
        self.transactions[transaction.0].offset_added = Some(now);
    }

    /// Records that a commit is about to be requested. All writes must be acknowledged.
    pub(crate) fn on_commit_sent(&mut self, transaction: TransactionIndex) {
        self.transactions[transaction.0].is_commit_sent = true;
    }

    pub(crate) fn on_committed(&mut self, transaction: TransactionIndex) {
        self.transactions[transaction.0].is_committed = true;
    }

    /// Checks the records that a committed reader got.
    pub(crate) fn on_read(
        &mut self,
        partition: TopicPartition,
        records: &[FetchedRecord],
        findings: &Findings,
    ) {
        for &FetchedRecord { id, offset } in records {
            let known = self.records.get(id as usize).filter(|one| one.partition == partition);
            let Some(transaction) = known.map(|one| one.transaction) else {
                let detail = format!(
                    "record {id} was read from {}, but never sent there",
                    wording::topic_partition(partition)
                );
                return findings.violated("NoPhantom", detail);
            };
            self.on_stored(id, offset, findings);
            if let Some(transaction) = transaction {
                let part = format!(
                    "record {id} at offset {offset} of partition {} of '{}'",
                    partition.1, partition.0
                );
                self.on_visible(transaction.0, &part, findings);
            }
        }
    }

    /// Records the offsets that a fetch has passed, and the start of the log that it reported.
    pub(crate) fn on_page(
        &mut self,
        partition: TopicPartition,
        start: i64,
        passed: Range<i64>,
        page: &[FetchedRecord],
    ) {
        if partition.0 == RECENT {
            self.trimmed_below = self.trimmed_below.max(start);
        }
        if partition.0 == TABLE || passed.end - passed.start == page.len() as i64 {
            return;
        }
        for record in self.records.iter_mut().filter(|one| one.partition == partition) {
            let Some(offset) = record.offset.filter(|at| passed.contains(at)) else { continue };
            record.is_skipped |= page.binary_search_by_key(&offset, |one| one.offset).is_err();
        }
    }

    /// Checks a record that a reader of another protocol got.
    pub(crate) fn on_received(&mut self, reader: Reader, id: u64, findings: &Findings) {
        match self.records.get(id as usize).and_then(|record| record.transaction) {
            Some(of) => self.on_visible(of.0, &format!("for {reader}, record {id}"), findings),
            None => findings.violated("NoPhantom", format!("{reader} got the unknown record {id}")),
        }
    }

    /// Returns the ids of the records that were acknowledged with one of these offsets.
    pub(crate) fn stored_at(&self, offsets: &BTreeSet<(TopicPartition, i64)>) -> BTreeSet<u64> {
        let is_there = |one: &ProducedRecord| {
            one.offset.is_some_and(|offset| offsets.contains(&(one.partition, offset)))
        };
        (0..).zip(&self.records).filter(|(_, one)| is_there(one)).map(|(id, _)| id).collect()
    }

    /// Returns the ids of the records of a partition that are known to be committed.
    pub(crate) fn committed(&self, partition: TopicPartition) -> impl Iterator<Item = u64> {
        let is_wanted = move |one: &ProducedRecord| one.partition == partition && self.is_due(one);
        (0..).zip(&self.records).filter(move |(_, one)| is_wanted(one)).map(|(id, _)| id)
    }

    /// Returns the offsets of the records of a partition that are known to be committed.
    pub(crate) fn committed_offsets(&self, partition: TopicPartition) -> impl Iterator<Item = i64> {
        self.committed(partition).filter_map(move |id| self.records[id as usize].offset)
    }

    /// Returns the offset of a record in a compacted log that has a later one with the same key.
    pub(crate) fn first_superseded(&self, log: &[FetchedRecord]) -> Option<i64> {
        let mut offsets = BTreeMap::new();
        log.iter()
            .find_map(|one| offsets.insert(self.records.get(one.id as usize)?.key, one.offset))
    }

    /// Whether a committed reader must get a record, unless it is trimmed or compacted.
    fn is_due(&self, record: &ProducedRecord) -> bool {
        record.offset.is_some()
            && record.transaction.is_none_or(|of| self.transactions[of.0].is_committed)
    }

    /// Checks the response to a stable offset fetch for a producer's group, sent at `sent`.
    pub(crate) fn on_stable_offset(
        &mut self,
        producer: u64,
        offset: i64,
        sent: Duration,
        findings: &Findings,
    ) {
        let next = usize::try_from(offset).unwrap_or(0);
        if let Some(index) = next.checked_sub(1) {
            if self.transactions.get(index).is_none_or(|one| one.producer != producer) {
                let detail = format!("producer {producer} never sent the offset {offset}");
                return findings.violated("StableOffsetIsCurrent", detail);
            }
            self.on_visible(index, "the offset", findings);
        }
        for later in self.transactions[next..].iter_mut().filter(|one| one.producer == producer) {
            later.is_overlooked |= later.offset_added.is_some_and(|added| added <= sent);
        }
    }

    fn on_visible(&mut self, index: usize, part: &str, findings: &Findings) {
        let transaction = &mut self.transactions[index];
        if transaction.is_commit_sent {
            transaction.is_committed = true;
        } else {
            let detail = format!("{part} is visible, but transaction {index} is open or aborted");
            findings.violated("ReadsOnlyCommitted", detail);
        }
    }

    /// Checks the complete logs, read after all transactions have ended and passed to `on_read`.
    pub(crate) fn check_logs(
        &self,
        logs: &BTreeMap<TopicPartition, Vec<FetchedRecord>>,
        findings: &Findings,
    ) {
        for (partition, log) in logs.iter().filter(|(partition, _)| partition.0 == EVENTS) {
            if let Some(pair) = log.windows(2).find(|pair| pair[0].id >= pair[1].id) {
                let detail = format!(
                    "{} is out of order: record {} at offset {} precedes record {} at offset {}",
                    wording::topic_partition(*partition),
                    pair[0].id,
                    pair[0].offset,
                    pair[1].id,
                    pair[1].offset
                );
                findings.violated("ProducedOnceInOrder", detail);
            }
        }
        let present: BTreeSet<u64> = logs.values().flatten().map(|one| one.id).collect();
        for (id, record) in (0_u64..).zip(&self.records).filter(|(_, one)| self.is_due(one)) {
            let Some(offset) = record.offset else { continue };
            let name = || {
                format!("record {id} at {}", wording::topic_position((record.partition, offset)))
            };
            if !present.contains(&id) {
                let log = logs.get(&record.partition).map(Vec::as_slice).unwrap_or_default();
                self.check_missing(&name(), offset, record, log, findings);
            }
            if record.is_skipped {
                findings.violated("NoSkip", format!("a fetch skipped the committed {}", name()));
            }
        }
        let is_wrong = |one: &Transaction| one.is_committed && one.is_overlooked;
        if let Some(index) = self.transactions.iter().position(is_wrong) {
            let detail = format!("transaction {index} committed, but a fetch ignored its offset");
            findings.violated("StableOffsetIsCurrent", detail);
        }
    }

    /// Checks that a restored backup has each transaction as a whole or not at all. `present` has
    /// the records of `partitions`, and `offsets` the stable offset of each producer's group.
    pub(crate) fn check_restored(
        &self,
        partitions: &[TopicPartition],
        present: &BTreeSet<u64>,
        offsets: &BTreeMap<u64, i64>,
        findings: &Findings,
    ) {
        let of_transactions = (0_u64..).zip(&self.records).filter_map(|(id, record)| {
            let is_read = record.offset.is_some() && partitions.contains(&record.partition);
            if !is_read {
                return None;
            }
            Some((id, record.transaction?))
        });
        let (kept, lost): (Vec<_>, Vec<_>) =
            of_transactions.partition(|it| present.contains(&it.0));
        let offset_of = |of: TransactionIndex| offsets.get(&self.transactions[of.0].producer);
        for (id, of) in &lost {
            if kept.iter().any(|(_, other)| other == of) || offset_of(*of) == Some(&of.offset()) {
                let detail = format!("a restore has transaction {} without its record {id}", of.0);
                findings.violated("TransactionIsAtomic", detail);
            }
        }
        for (_, of) in kept.iter().filter(|it| self.transactions[it.1.0].offset_added.is_some()) {
            if offset_of(*of).is_some_and(|offset| *offset < of.offset()) {
                let detail = format!("a backup has transaction {} without its offset", of.0);
                findings.violated("TransactionIsAtomic", detail);
            }
        }
    }

    /// Whether a restored backup may lack a record. `present` has the backup's records, and
    /// `recent_start` is the first offset of its trimmed topic.
    pub(crate) fn is_cleaned_up(
        &self,
        id: u64,
        present: &BTreeSet<u64>,
        recent_start: i64,
    ) -> bool {
        let record = &self.records[id as usize];
        if record.partition.0 == RECENT {
            return record.offset.is_some_and(|offset| offset < recent_start);
        }
        if record.partition.0 != TABLE {
            return false;
        }
        let has_key =
            |one: &&ProducedRecord| one.partition == record.partition && one.key == record.key;
        let kept = present.iter().filter_map(|id| self.records.get(*id as usize));
        if let Some(newest) = kept.filter(has_key).map(|one| one.offset).max() {
            return newest > record.offset;
        }
        // Only a tombstone that has outlived its retention leaves a key without any record.
        let deletes = |one: &ProducedRecord| {
            one.is_tombstone && self.is_due(one) && one.offset >= record.offset
        };
        self.may_drop_tombstones && self.records.iter().filter(has_key).any(deletes)
    }

    /// Checks that the absence of a committed record from the final log has a reason.
    fn check_missing(
        &self,
        name: &str,
        offset: i64,
        record: &ProducedRecord,
        log: &[FetchedRecord],
        findings: &Findings,
    ) {
        let Some(TransactionIndex(index)) = record.transaction else {
            return findings.violated("NothingAckedIsLost", format!("{name} is missing"));
        };
        let detail = format!("{name} is missing, but transaction {index} committed");
        if record.partition.0 != TABLE {
            if record.partition.0 != RECENT || offset >= self.trimmed_below {
                findings.violated("TransactionIsAtomic", detail);
            }
            return;
        }
        let has_key =
            |one: &ProducedRecord| one.partition == record.partition && one.key == record.key;
        let is_later = |one: &ProducedRecord| self.is_due(one) && one.offset > record.offset;
        if self.records.iter().any(|one| has_key(one) && is_later(one)) {
            return;
        }
        let has_value =
            log.iter().any(|one| self.records.get(one.id as usize).is_some_and(has_key));
        if !record.is_tombstone || has_value {
            findings.violated("CompactionKeepsCommitted", detail);
        } else if !self.may_drop_tombstones {
            findings.violated("TombstoneIsRetained", format!("the tombstone in {detail}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    /// Returns a history with one acknowledged record of the same key per partition, and the
    /// records' open transaction.
    fn written(partitions: &[TopicPartition]) -> (RecordHistory, TransactionIndex) {
        let mut history = RecordHistory::default();
        let transaction = history.add_transaction(0);
        for partition in partitions {
            let id = history.add_record(*partition, 0, Some(transaction));
            history.on_stored(id, id as i64, &Findings::default());
        }
        (history, transaction)
    }

    fn read_back(
        history: &mut RecordHistory,
        of: TopicPartition,
        ids: &[u64],
    ) -> Vec<&'static str> {
        let log: Vec<_> = ids.iter().map(|&id| FetchedRecord { id, offset: id as i64 }).collect();
        violations_of(|findings| {
            history.on_read(of, &log, findings);
            history.check_logs(&BTreeMap::from([(of, log.clone())]), findings);
        })
    }

    #[test]
    fn transaction_is_visible_only_after_its_commit_and_as_a_whole() {
        let partition = (OUTPUTS, 0);
        let (mut history, transaction) = written(&[partition; 2]);
        assert_eq!(read_back(&mut history, partition, &[0, 1]), ["ReadsOnlyCommitted"]);
        history.on_commit_sent(transaction);
        assert_eq!(read_back(&mut history, partition, &[]), HOLDS);
        assert_eq!(read_back(&mut history, partition, &[0]), ["TransactionIsAtomic"]);
        assert_eq!(read_back(&mut history, partition, &[0, 1]), HOLDS);
    }

    #[test]
    fn backup_has_a_transaction_with_all_its_records_and_its_offset() {
        let partition = (OUTPUTS, 0);
        let (mut history, transaction) = written(&[partition; 2]);
        history.on_offset_added(transaction, Duration::ZERO);
        let check = |ids: &[u64], offset| {
            let present = ids.iter().copied().collect();
            let offsets = BTreeMap::from([(0, offset)]);
            violations_of(|it| history.check_restored(&[partition], &present, &offsets, it))
        };
        assert_eq!(check(&[], -1), HOLDS);
        assert_eq!(check(&[0, 1], 1), HOLDS);
        for (ids, offset) in [(&[0][..], 1), (&[0, 1], -1), (&[], 1)] {
            assert_eq!(check(ids, offset), ["TransactionIsAtomic"]);
        }
    }

    #[test]
    fn backup_may_lack_only_superseded_and_trimmed_records() {
        let (mut history, transaction) = written(&[(TABLE, 0), (TABLE, 0), (RECENT, 0)]);
        history.on_committed(transaction);
        assert!(history.is_cleaned_up(0, &BTreeSet::from([1]), 0));
        assert!(!history.is_cleaned_up(1, &BTreeSet::from([0]), 0));
        assert!(!history.is_cleaned_up(2, &BTreeSet::new(), 2));
        assert!(history.is_cleaned_up(2, &BTreeSet::new(), 3));
        history.mark_tombstone(1);
        assert!(!history.is_cleaned_up(0, &BTreeSet::new(), 0));
        history.may_drop_tombstones = true;
        assert!(history.is_cleaned_up(0, &BTreeSet::new(), 0));
        assert!(!history.is_cleaned_up(1, &BTreeSet::from([0]), 0));
    }

    #[test]
    fn compaction_removes_only_superseded_records() {
        let partition = (TABLE, 0);
        let (mut history, transaction) = written(&[partition; 2]);
        history.on_commit_sent(transaction);
        assert_eq!(read_back(&mut history, partition, &[1]), HOLDS);
        assert_eq!(read_back(&mut history, partition, &[0]), ["CompactionKeepsCommitted"]);
    }

    #[test]
    fn tombstone_stays_for_its_retention_and_outlasts_its_value() {
        let partition = (TABLE, 0);
        let (mut history, transaction) = written(&[partition; 2]);
        history.mark_tombstone(1);
        history.on_commit_sent(transaction);
        assert_eq!(read_back(&mut history, partition, &[1]), HOLDS);
        assert_eq!(read_back(&mut history, partition, &[]), ["TombstoneIsRetained"]);
        history.may_drop_tombstones = true;
        assert_eq!(read_back(&mut history, partition, &[]), HOLDS);
        assert_eq!(read_back(&mut history, partition, &[0]), ["CompactionKeepsCommitted"]);
        let log = [0, 1].map(|id| FetchedRecord { id, offset: id as i64 });
        assert_eq!(history.first_superseded(&log), Some(0));
        assert_eq!(history.first_superseded(&log[1..]), None);
    }

    #[test]
    fn only_trimmed_records_may_be_missing_and_none_may_be_skipped() {
        let partition = (RECENT, 0);
        let (mut history, transaction) = written(&[partition; 2]);
        history.on_commit_sent(transaction);
        assert_eq!(read_back(&mut history, partition, &[1]), ["TransactionIsAtomic"]);
        history.on_page(partition, 1, 1..1, &[]);
        assert_eq!(read_back(&mut history, partition, &[1]), HOLDS);
        history.on_page(partition, 1, 1..2, &[]);
        assert_eq!(read_back(&mut history, partition, &[1]), ["NoSkip"]);
    }

    #[test]
    fn stable_fetch_may_ignore_only_offsets_that_do_not_commit() {
        let (mut history, transaction) = written(&[]);
        history.on_offset_added(transaction, Duration::ZERO);
        history.on_stable_offset(0, -1, Duration::from_secs(1), &Findings::default());
        assert_eq!(read_back(&mut history, (OUTPUTS, 0), &[]), HOLDS);
        history.on_committed(transaction);
        assert_eq!(read_back(&mut history, (OUTPUTS, 0), &[]), ["StableOffsetIsCurrent"]);
    }
}
