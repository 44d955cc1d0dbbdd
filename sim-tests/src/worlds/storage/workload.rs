//! Generates the batches that shards and the metadata Raft group would write.
//!
//! Each batch follows from the model alone, so the workload continues from whatever a crash leaves.

use std::ops::Range;

use bytes::{Buf as _, Bytes};
use sprawl_core::broker::log::{
    Body, Checkpoint, ControlRecord, Header, Message, Pack, Record, Timing, WriteBatch,
};
use sprawl_core::ids::{Boot, ChangeIndex, DiskId, EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::records::{Compression, Records};
use sprawl_core::time::WallTime;
use sprawl_io::storage::{Batch, MetadataWrite};

use super::model::{CELLS, Model, PARTITIONS, PartitionModel};
use crate::plan::SimRng;

/// The partition that is rarely written and never trimmed, so that its entries pin old files.
const SLOW_PARTITION: PartitionId = PARTITIONS[0];

pub(super) struct Workload {
    rng: SimRng,
    /// Whether some entries exceed an extent, or even the store's write buffer.
    has_large_entries: bool,
    /// Whether the entries are for a format that has no packs.
    is_legacy: bool,
    /// The number of entries so far. It makes each entry unique.
    serial: u64,
}

/// The bounds of a log. They are the content of its checkpoint.
#[derive(Clone, Copy)]
struct LogBounds {
    start: u64,
    /// The first appended entry. The entries from `start` up to this one are backfilled.
    head: u64,
}

impl LogBounds {
    fn of(log: &PartitionModel) -> Self {
        let decode = |mut bytes: Bytes| Self { start: bytes.get_u64(), head: bytes.get_u64() };
        log.checkpoint.clone().map_or(Self { start: 1, head: 1 }, decode)
    }

    /// A write of the checkpoint that also trims the log to these bounds.
    fn write(self, partition: PartitionId) -> WriteBatch {
        let bytes: Bytes = [self.start, self.head].into_iter().flat_map(u64::to_be_bytes).collect();
        let checkpoint = Some(Checkpoint {
            applied: EntryIndex(self.head - 1),
            from: EntryIndex(self.head),
            bytes,
        });
        WriteBatch { checkpoint, cut: Some(EntryIndex(self.start)), ..WriteBatch::of(partition) }
    }
}

impl Workload {
    pub(super) fn new(rng: SimRng, has_large_entries: bool) -> Self {
        Self { rng, has_large_entries, is_legacy: false, serial: 0 }
    }

    /// Returns a batch that is not empty. With `deletes`, it mostly removes or replaces entries.
    pub(super) fn batch(&mut self, model: &Model, deletes: bool) -> Batch {
        let mut batch = Batch::default();
        if self.rng.percent(20) {
            batch.metadata = self.metadata(model);
            if self.rng.percent(50) {
                return batch;
            }
        }
        for _ in 0..self.rng.range(1, 3) {
            let is_slow = self.rng.percent(8);
            let partition = if is_slow { SLOW_PARTITION } else { self.rng.pick(&PARTITIONS[1..]) };
            let mut log = model.partitions.get(&partition).cloned().unwrap_or_default();
            for earlier in batch.stores.iter().filter(|store| store.partition == partition) {
                log.apply(earlier);
            }
            batch.stores.push(self.store(partition, &log, deletes));
        }
        if self.rng.percent(3) {
            batch.erased.push(self.rng.pick(&PARTITIONS[1..]));
        }
        batch
    }

    /// Returns the content of a directory in an earlier format. Its logs have no gaps.
    pub(super) fn legacy_model(&mut self) -> Model {
        self.is_legacy = true;
        let mut batch = Batch { metadata: self.metadata(&Model::default()), ..Batch::default() };
        for partition in PARTITIONS {
            if self.rng.percent(80) {
                let start = self.rng.pick(&[1, 1, 2, 40]);
                let indexes = start..start + self.rng.range(0, 20);
                let records = self.records(partition, Epoch(1), indexes, None);
                let bounds = LogBounds { start, head: start }.write(partition);
                batch.stores.push(WriteBatch { accepted: Some(Epoch(1)), records, ..bounds });
            }
        }
        self.is_legacy = false;
        let mut model = Model::default();
        model.apply(&batch);
        model
    }

    fn store(&mut self, partition: PartitionId, log: &PartitionModel, deletes: bool) -> WriteBatch {
        let LogBounds { start, head } = LogBounds::of(log);
        let end = log.entries.last_key_value().map_or(head, |(last, _)| head.max(last + 1));
        let epoch = log.accepted.unwrap_or(Epoch(1));
        let empty = WriteBatch::of(partition);
        let previous = |index: u64| if index > head { log.entries.get(&(index - 1)) } else { None };
        let missing = (start..head).find(|index| !log.entries.contains_key(index));
        if let Some(first) = missing
            && !deletes
            && self.rng.percent(50)
        {
            let indexes = first..head.min(first + self.rng.range(1, 4));
            let headers = indexes.map(|index| fixed_header(epoch, index));
            let records = headers.map(|header| self.record(partition, header)).collect();
            return WriteBatch { records, ..empty };
        }
        let choice = self.rng.range(0, if deletes { 37 } else { 99 });
        match if partition == SLOW_PARTITION { 99 } else { choice } {
            // A truncation, and the entries of a new leader.
            0..=11 => {
                let from = self.rng.range(head.max(end.saturating_sub(12)), end);
                let indexes = from..from + self.rng.range(0, 3);
                let records = self.records(partition, epoch.next(), indexes, previous(from));
                WriteBatch {
                    accepted: Some(epoch.next()),
                    cut_after: Some(EntryIndex(from - 1)),
                    records,
                    ..empty
                }
            }
            // A trim.
            12..=25 => {
                let start = self.rng.range(start, end);
                LogBounds { start, head: head.max(start) }.write(partition)
            }
            // A snapshot install.
            26..=29 => {
                let start = self.rng.range(start, end + 20);
                let bounds = LogBounds { start, head: start + self.rng.range(0, 12) };
                let accepted = Some(epoch.next());
                let cut_after = Some(EntryIndex(0));
                WriteBatch { accepted, cut_after, ..bounds.write(partition) }
            }
            // A repair, which writes identical entries again.
            30..=37 if !log.entries.is_empty() => {
                let (low, high) = self.rng.pick(&log.ranges());
                let first = self.rng.range(low, high - 1);
                let entries = log.entries.range(first..high.min(first + self.rng.range(1, 4)));
                WriteBatch { records: entries.map(|(_, record)| record.clone()).collect(), ..empty }
            }
            _ => {
                let indexes = end..end + self.rng.log_range(1, 8);
                let records = self.records(partition, epoch, indexes, previous(end));
                WriteBatch { records, ..empty }
            }
        }
    }

    /// Returns consecutive entries that follow `previous`, or that start at the log's head.
    fn records(
        &mut self,
        partition: PartitionId,
        epoch: Epoch,
        indexes: Range<u64>,
        previous: Option<&Record>,
    ) -> Vec<Record> {
        let mut previous = previous.cloned();
        let mut records = Vec::new();
        for index in indexes {
            let mut header = fixed_header(epoch, index);
            if let Some(previous) = &previous {
                header.offset = previous.end();
                header.time = WallTime(previous.header().time.0 + self.rng.range(0, 2));
                header.is_message = self.rng.percent(80);
            }
            let is_pack = header.is_message && previous.is_some() && self.serial.is_multiple_of(7);
            let build = if is_pack && !self.is_legacy { Self::pack } else { Self::record };
            records.push(build(self, partition, header));
            previous = records.last().cloned();
        }
        records
    }

    /// A Kafka batch of a few records without keys or values.
    fn pack(&mut self, partition: PartitionId, header: Header) -> Record {
        self.serial += 1;
        let count = self.rng.range(2, 6) as u8;
        let bytes = (0..count).flat_map(|position| [12, 0, 0, 2 * position, 1, 1, 0]).collect();
        let records =
            Records::open((Compression::None, bytes), count.into(), self.serial as i64, 0);
        let pack = Pack::of_records(&records.expect("the records are valid"), None, None);
        pack.expect("the batch is small").seal(partition, header)
    }

    fn record(&mut self, partition: PartitionId, header: Header) -> Record {
        self.serial += 1;
        if !header.is_message {
            let start = ControlRecord::Start { leader: DiskId(1), boot: Boot(self.serial) };
            return Record::seal(partition, header, &Body::Note(start));
        }
        let is_large = self.has_large_entries && self.rng.percent(2);
        let sizes = if is_large { (66_000, 280_000) } else { (1, 300) };
        let payload = self.value(sizes.0, sizes.1);
        let id = self.serial.to_string().parse().expect("a number is a valid message ID");
        Record::seal(partition, header, &Body::Message(Message::published(id, payload)))
    }

    fn metadata(&mut self, model: &Model) -> Vec<MetadataWrite> {
        let start = model.changes.first_key_value().map_or(1, |(first, _)| *first);
        let end = model.changes.last_key_value().map_or(1, |(last, _)| last + 1);
        let within = ChangeIndex(self.rng.range(start, end));
        let value = self.value(1, 600);
        match self.rng.range(0, 9) {
            0 => vec![MetadataWrite::Truncate(within), MetadataWrite::Entry(within, value)],
            1 => vec![MetadataWrite::Cell(CELLS[3], value), MetadataWrite::Purge(within)],
            2..=4 => vec![MetadataWrite::Cell(self.rng.pick(&CELLS), value)],
            _ => vec![MetadataWrite::Entry(ChangeIndex(end), value)],
        }
    }

    /// Returns random bytes without zeros, so that a hole in a file never equals them.
    fn value(&mut self, bytes_min: u64, bytes_max: u64) -> Bytes {
        let length = self.rng.log_range(bytes_min, bytes_max) as usize;
        self.rng.bytes(length).into_iter().map(|byte| byte | 1).collect()
    }
}

/// The header of a backfilled entry, or of the one at the head. It depends only on the index, so
/// offsets and times are consistent across the gap between them.
fn fixed_header(epoch: Epoch, index: u64) -> Header {
    let offset = Offset(index - index.div_ceil(4));
    let time = WallTime(index / 2);
    let is_message = !index.is_multiple_of(4);
    Header { epoch, index: EntryIndex(index), offset, time, is_message, timing: Timing::default() }
}

/// Returns a write that trims a log to its current start, and so deletes none of its entries.
pub(super) fn trim_to_start(partition: PartitionId, log: &PartitionModel) -> WriteBatch {
    LogBounds::of(log).write(partition)
}

/// Describes a batch in one line, without its values.
pub(super) fn describe(batch: &Batch) -> String {
    let store = |store: &WriteBatch| {
        let indexes: Vec<u64> =
            store.records.iter().map(|record| record.header().index.0).collect();
        let mut text = format!("partition {}:", store.partition);
        text.extend(store.cut_after.map(|last| format!(" truncate after {last},")));
        text.extend(store.cut.map(|below| format!(" trim below {below},")));
        format!("{text} entries {indexes:?}")
    };
    let mut parts: Vec<String> = batch.stores.iter().map(store).collect();
    parts.extend(batch.erased.iter().map(|partition| format!("erase {partition}")));
    parts.push(format!("{} metadata writes", batch.metadata.len()));
    parts.join("; ")
}
