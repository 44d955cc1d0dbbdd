//! A model of a partition's log, which generates test entries and the expected results of reads.

use bytes::Bytes;
use sprawl_core::broker::log::{Body, ControlRecord, Header, Message, Record, Timing, WriteBatch};
use sprawl_core::ids::{Boot, DiskId, EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::time::WallTime;

use crate::storage::{Batch, ReadRange};

/// The entries of one partition, in order.
pub(super) struct ModelLog {
    pub(super) partition: PartitionId,
    pub(super) records: Vec<Record>,
    index: EntryIndex,
    offset: Offset,
}

impl ModelLog {
    pub(super) fn new(partition: u64) -> Self {
        Self::starting(partition, EntryIndex(1), Offset(0))
    }

    /// An empty log that starts at `index` and `offset`, as after a trim.
    pub(super) fn starting(partition: u64, index: EntryIndex, offset: Offset) -> Self {
        Self { partition: PartitionId(partition), records: Vec::new(), index, offset }
    }

    /// A log of small messages, with a control record at every multiple of `control_every`.
    pub(super) fn mixed(partition: u64, entries: u64, control_every: u64) -> Self {
        let mut log = Self::new(partition);
        for entry in 1..=entries {
            if entry % control_every == 0 {
                log.control_record();
            } else {
                log.message(format!("payload {entry} of {partition}").into_bytes());
            }
        }
        log
    }

    pub(super) fn message(&mut self, payload: impl Into<Bytes>) {
        let id = format!("{}-{}", self.partition, self.offset);
        let id = id.parse().expect("valid message ID");
        self.push(&Body::Message(Message::published(id, payload)));
        self.offset = self.offset.next();
    }

    pub(super) fn control_record(&mut self) {
        self.push(&Body::Note(ControlRecord::Start { leader: DiskId(1), boot: Boot(1) }));
    }

    fn push(&mut self, body: &Body) {
        let index = self.index;
        let offset = self.offset;
        // Each timestamp is shared by two entries.
        let time = WallTime(index.0 / 2);
        let is_message = matches!(body, Body::Message(_));
        let timing = Timing::default();
        let header = Header { epoch: Epoch(1), index, offset, time, is_message, timing };
        self.records.push(Record::seal(self.partition, header, body));
        self.index = index.next();
    }

    /// Drops the entries after `last`.
    pub(super) fn truncate_after(&mut self, last: EntryIndex) {
        self.records.retain(|record| record.header().index <= last);
        let next = self.records.last().map(|record| record.header()).expect("the log is not empty");
        self.offset = Offset(next.offset.0 + u64::from(next.is_message));
        self.index = last.next();
    }

    /// The index after the last entry.
    pub(super) fn end(&self) -> EntryIndex {
        self.index
    }

    /// A write of all entries, without a checkpoint.
    pub(super) fn store(&self) -> WriteBatch {
        self.part(0, self.records.len())
    }

    /// A write of `records[from..to]`.
    pub(super) fn part(&self, from: usize, to: usize) -> WriteBatch {
        let records = self.records[from..to].to_vec();
        WriteBatch { records, ..WriteBatch::of(self.partition) }
    }

    /// A batch with all entries.
    pub(super) fn batch(&self) -> Batch {
        Batch { stores: vec![self.store()], ..Batch::default() }
    }

    /// An unlimited read from offset `from` to the end of the log.
    pub(super) fn from(&self, from: u64) -> ReadRange {
        let partition = self.partition;
        let below = self.end();
        let count_max = usize::MAX;
        let bytes_max = usize::MAX;
        let first = EntryIndex(1);
        ReadRange { partition, from: Offset(from), first, below, count_max, bytes_max }
    }

    /// The expected result of a read, computed naively.
    pub(super) fn expected(&self, range: &ReadRange) -> Vec<Record> {
        let mut bytes = 0;
        let matching = self.records.iter().filter(|record| {
            let header = record.header();
            header.is_message && header.offset >= range.from && header.index < range.below
        });
        let within = matching.take(range.count_max).enumerate().take_while(|(position, record)| {
            bytes += record.len();
            *position == 0 || bytes <= range.bytes_max
        });
        within.map(|(_, record)| record.clone()).collect()
    }

    /// The expected result of a scan from `from` on.
    pub(super) fn raw(&self, from: EntryIndex) -> Vec<(EntryIndex, Bytes)> {
        let entries = self.records.iter().map(|record| (record.header().index, record.bytes()));
        let from_on = entries.filter(|(index, _)| *index >= from);
        from_on.map(|(index, bytes)| (index, bytes.clone())).collect()
    }
}
