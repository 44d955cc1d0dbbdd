//! Packs: entries that hold a whole batch, with one index and an offset per message (rule A8).
//!
//! The frame has all that the state needs, including the writer and the hashes of the ids, so
//! followers and recovery never decompress a pack. Kafka consumers and mirrors can get the payload
//! as it is. Other readers get slices of it from [`Record::expand`]. The shard calls that and not
//! the driver, because every cache hit would otherwise be asynchronous.
//!
//! # Stored form
//!
//! The frame of a pack holds its encoding, its compression type, the size after decompression (at
//! most 16 MiB if it is compressed), the writer's batch, the highest create time, and whether a
//! message has none. For each message with an id, it adds the position, the id's hash, 16 bits of
//! the slot, and the sequence number.
//!
//! The payload after decompression depends on the encoding:
//!
//! - Kafka, with the base timestamp and the timestamp type: the records of a batch of message
//!   format 2
//! - Native: for each message its kind (1 or 3), and its frame and payload, each after a varint
//!   length
//! - Lost: none; the messages are substitutes (P8c)
//! - Annotated, with the lanes of generated ids and the messages' timings: as for native. It needs
//!   feature level 11, and has its own kind of entry. So does a native pack with a priority, with
//!   the copy of a tombstone, or above 16 MiB

mod append;
mod build;
mod expand;

pub(crate) use append::{Packing, Run};
pub(crate) use build::Staged;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::entry::{
    BadEntry, EntryWriter, HEADER_BYTES, Header, KIND_PACK, KIND_PACK_11, Record, Timing,
};
use super::lanes::LaneBatch;
use super::message::WriterBatch;
use crate::ids::{IdHash, NUMBER_MAX, PartitionId, Priority, Sequence};
use crate::records::{Compression, Records, compress};
use crate::time::WallTime;
use crate::wire;

/// The maximum number of messages in a pack.
pub const PACK_MESSAGES_MAX: u64 = 100_000;
/// The maximum size of the messages of a pack, with payloads, keys and headers.
pub(crate) const PACK_MESSAGE_BYTES_MAX: usize = 8 << 20;
/// The maximum size of a pack's payload: a full batch, and its framing. Only an uncompressed pack
/// of feature level 11 may be larger.
const PACK_BYTES_MAX: usize = 2 * PACK_MESSAGE_BYTES_MAX;

/// A batch that is ready to be stored as one entry.
#[derive(Clone, Debug, Hash)]
pub struct Pack {
    frame: PackFrame,
    payload: Bytes,
    count: u32,
    /// The size of the messages' payloads.
    payload_bytes: usize,
}

/// The stored description of a pack.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(super) struct PackFrame {
    encoding: Encoding,
    compression: Compression,
    /// The size of the payload after decompression.
    plain_bytes: u32,
    pub(super) writer: Option<Box<WriterBatch>>,
    /// The highest create time, and whether a message has none.
    created_max: WallTime,
    lacks_time: bool,
    /// The messages that have an id, in order.
    pub(super) members: Vec<Member>,
}

/// The order of the variants is the format.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
enum Encoding {
    /// Kafka records. With `is_append_time`, `created_max` replaces their timestamps.
    Kafka { base_timestamp: i64, is_append_time: bool },
    /// For each message: its entry kind, and its frame and its payload, each after its length.
    Native,
    /// No payload: the messages are empty substitutes for lost ones (rule P8c).
    Lost,
    /// As `Native`. Without `timings`, every message has the timing in the entry's header.
    Annotated { lanes: Vec<LaneRun>, timings: Vec<TimingRun> },
}

/// Adjacent members whose ids belong to one batch of a lane.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(super) struct LaneRun {
    /// The range of the members, by their positions in the frame's list.
    pub(super) first: u32,
    pub(super) end: u32,
    pub(super) batch: LaneBatch,
}

/// Adjacent messages with the same timing.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(super) struct TimingRun {
    pub(super) count: u32,
    due: WallTime,
    expires: Option<WallTime>,
    priority: Priority,
}

/// The deduplication fields of a message in a pack.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(super) position: u32,
    pub(super) id: IdHash,
    pub(super) slot_prefix: u16,
    pub(super) sequence: Option<Sequence>,
}

/// The records of a Kafka batch in the form in which they are stored.
#[derive(Clone, Debug)]
pub struct KafkaBatch {
    /// The encoded records.
    pub records: Bytes,
    /// Their compression type.
    pub compression: Compression,
    /// Their timestamps.
    pub times: KafkaTimes,
}

/// The timestamps in the header of a Kafka batch.
#[derive(Clone, Copy, Debug)]
pub struct KafkaTimes {
    /// The timestamp to which those of the records are relative.
    pub base: i64,
    /// The highest timestamp.
    pub max: WallTime,
    /// Whether `max` is the time of the append, which replaces the records' timestamps.
    pub is_append_time: bool,
}

impl Pack {
    /// Packs a producer's records, and recompresses them only if `compression` names another type.
    /// Returns `None` for a batch that must be stored, or refused, record by record.
    #[must_use]
    pub fn of_records(
        records: &Records,
        compression: Option<Compression>,
        append_time: Option<WallTime>,
    ) -> Option<Self> {
        let summary = records.summary();
        let created_max = append_time.unwrap_or(summary.created_max);
        let fits = (1..=PACK_MESSAGES_MAX).contains(&(summary.count as u64))
            && summary.message_bytes <= PACK_MESSAGE_BYTES_MAX
            && records.plain.len().max(records.sent.1.len()) <= PACK_BYTES_MAX
            && created_max.0 <= NUMBER_MAX;
        // Consumers see the append time of a record without a timestamp, which needs recoding.
        if !fits || summary.lacks_time && append_time.is_none() {
            return None;
        }
        let (compression, payload) = match compression.filter(|it| *it != records.sent.0) {
            Some(other) => compressed(other, records.plain.clone()),
            None => records.sent.clone(),
        };
        let base_timestamp = records.base_timestamp;
        let is_append_time = append_time.is_some();
        let frame = PackFrame {
            compression,
            plain_bytes: records.plain.len() as u32,
            created_max,
            ..PackFrame::new(Encoding::Kafka { base_timestamp, is_append_time })
        };
        Some(Self {
            frame,
            payload,
            count: summary.count as u32,
            payload_bytes: summary.payload_bytes,
        })
    }

    /// The pack of another cluster's entry, without its writer, whose id has no meaning here.
    pub(super) fn detach(entry: &Record) -> Result<Self, BadEntry> {
        let (frame, payload) = PackFrame::open(entry)?;
        let count = entry.count() as u32;
        let payload_bytes = frame.plain_bytes as usize;
        Ok(Self { frame: PackFrame { writer: None, ..frame }, payload, count, payload_bytes })
    }

    /// A pack of empty messages, which stand in for lost ones.
    pub(super) fn of_lost(count: u32) -> Self {
        let frame = PackFrame::new(Encoding::Lost);
        Self { frame, payload: Bytes::new(), count, payload_bytes: 0 }
    }

    /// The number of messages.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// The size of the stored messages, after compression.
    #[must_use]
    pub fn stored_bytes(&self) -> usize {
        self.payload.len()
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        self.payload_bytes
    }

    /// Encodes the entry.
    ///
    /// # Panics
    ///
    /// Panics if the header is not that of a message without a delay.
    #[must_use]
    pub fn seal(&self, partition: PartitionId, header: Header) -> Record {
        let mut entry = self.frame.begin_entry(header, self.count, self.payload.len());
        entry.bytes.extend_from_slice(&self.payload);
        entry.finish(partition)
    }
}

impl TimingRun {
    fn of_one(timing: Timing) -> Self {
        let Timing { due, expires, priority } = timing;
        Self { count: 1, due, expires, priority }
    }

    pub(super) fn timing(&self) -> Timing {
        Timing { due: self.due, expires: self.expires, priority: self.priority }
    }
}

impl PackFrame {
    fn new(encoding: Encoding) -> Self {
        Self {
            encoding,
            compression: Compression::None,
            plain_bytes: 0,
            writer: None,
            created_max: WallTime(0),
            lacks_time: false,
            members: Vec::new(),
        }
    }

    /// Encodes an entry with this frame, up to its payload.
    fn begin_entry(&self, header: Header, count: u32, payload_bytes: usize) -> EntryWriter {
        assert_eq!(header.timing.due, WallTime(0), "the header of a pack has no due time");
        let frame = wire::encode(self);
        let capacity = HEADER_BYTES + 4 + frame.len() + payload_bytes;
        let mut entry = EntryWriter::new(header, self.kind(), count.into(), capacity);
        entry.bytes.extend_from_slice(&frame);
        entry.end_frame();
        entry
    }

    fn kind(&self) -> u8 {
        if matches!(self.encoding, Encoding::Annotated { .. }) { KIND_PACK_11 } else { KIND_PACK }
    }

    /// Decodes the frame of a pack, and returns it with the payload.
    pub(super) fn open(record: &Record) -> Result<(Self, Bytes), BadEntry> {
        let (frame, payload) = record.frame_and_payload()?;
        let frame: Self = wire::decode(frame)?;
        let count: u32 = record.count() as u32;
        let positions = frame.members.iter().map(|member| member.position).chain([count]);
        let is_own = |it: &WriterBatch| it.count == count && it.writer.sequence <= NUMBER_MAX;
        let may_be_large = frame.kind() == KIND_PACK_11 && frame.compression == Compression::None;
        if frame.plain_bytes as usize > PACK_BYTES_MAX && !may_be_large
            || frame.kind() != record.kind()
            || !positions.is_sorted_by(|one, next| one < next)
            || !frame.writer.as_deref().is_none_or(is_own)
            || !frame.has_valid_runs(count)
        {
            return Err(BadEntry::Malformed("invalid frame of a pack".to_owned()));
        }
        Ok((frame, payload))
    }

    fn has_valid_runs(&self, count: u32) -> bool {
        let Encoding::Annotated { lanes, timings } = &self.encoding else { return true };
        let bounds = lanes.iter().flat_map(|run| [run.first as usize, run.end as usize]);
        let timed: u64 = timings.iter().map(|run| u64::from(run.count)).sum();
        bounds.chain([self.members.len()]).is_sorted()
            && (timings.is_empty() || timed == u64::from(count))
            && timings.iter().all(|run| run.count > 0)
    }

    /// Removes and returns the lanes and the timings.
    pub(super) fn take_runs(&mut self) -> (Vec<LaneRun>, Vec<TimingRun>) {
        match &mut self.encoding {
            Encoding::Annotated { lanes, timings } => {
                (std::mem::take(lanes), std::mem::take(timings))
            }
            Encoding::Kafka { .. } | Encoding::Native | Encoding::Lost => Default::default(),
        }
    }

    /// The highest create time. A message without one counts with the time of the append.
    pub(super) fn created(&self, appended: WallTime) -> WallTime {
        if self.lacks_time { self.created_max.max(appended) } else { self.created_max }
    }
}

/// Compresses bytes if that makes them smaller.
fn compressed(compression: Compression, plain: Bytes) -> (Compression, Bytes) {
    compress(compression, &plain).map_or((Compression::None, plain), |it| (compression, it.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::{Body, Gap, LaneId, Message, StateDelta};
    use crate::ids::{EntryIndex, Epoch, Offset};

    const PARTITION: PartitionId = PartitionId(3);

    fn header(offset: u64) -> Header {
        Header {
            epoch: Epoch(1),
            index: EntryIndex(9),
            offset: Offset(offset),
            time: WallTime(5),
            is_message: true,
            timing: Timing::default(),
        }
    }

    /// A message without an id or a payload, and a published one.
    fn messages() -> [Staged; 2] {
        let published = Message::published("id".parse().expect("an id"), vec![7; 300]);
        [Message::default(), Message { key: Some("key".into()), ..published }].map(|message| {
            let id = message.id.as_ref().map(|id| id.hash());
            Staged { message, id, timing: Timing::default(), lane: None }
        })
    }

    fn seal(messages: &[Staged], compression: Compression) -> Record {
        let header = Header { timing: messages[0].timing, ..header(40) };
        let is_level_11 = build::needs_level_11(messages, 0);
        build::seal_messages(PARTITION, header, messages, None, compression, is_level_11).0
    }

    fn singles(messages: &[Staged]) -> Vec<Record> {
        let single = |(offset, one): (u64, &Staged)| {
            let header = Header { timing: one.timing, ..header(offset) };
            Record::seal(PARTITION, header, &Body::Message(one.message.clone()))
        };
        (40..).zip(messages).map(single).collect()
    }

    #[test]
    fn pack_expands_to_the_entries_that_it_replaces() {
        let singles = singles(&messages());
        for compression in Compression::ALL {
            let sealed = seal(&messages(), compression);
            assert_eq!(sealed.len() < 300, compression != Compression::None);
            let pack = Record::open(PARTITION, sealed.bytes().clone()).expect("a valid entry");
            assert_eq!((&pack, pack.end(), pack.kind()), (&sealed, Offset(42), KIND_PACK));
            let slices = pack.expand(PARTITION).expect("a valid pack");
            assert_eq!(slices, singles);
            for (slice, single) in slices.iter().zip(&singles) {
                assert_eq!((slice.len(), slice.body()), (single.len(), single.body()));
            }
            let ids = |record| {
                let delta = StateDelta::read(record).expect("a valid entry");
                delta.identified().map(|it| (it.id, it.offset, it.slot_prefix)).collect::<Vec<_>>()
            };
            assert_eq!(ids(&pack), ids(&singles[1]));
        }
    }

    #[test]
    fn reading_a_message_copies_nothing() {
        let pack = seal(&messages(), Compression::None);
        let slices = pack.expand(PARTITION).expect("a valid pack");
        let message = slices[1].message().expect("a valid message").expect("a message");
        assert!(pack.bytes().as_ptr_range().contains(&message.payload_bytes().as_ptr()));
    }

    #[test]
    fn messages_keep_their_own_timings_and_lanes() {
        let mut messages = messages();
        let batch = LaneBatch { lane: LaneId::new("writer", 1), number: 2 };
        messages[0].timing.expires = Some(WallTime(90));
        messages[1].timing =
            Timing { due: WallTime(30), expires: Some(WallTime(60)), priority: Priority::MAX };
        messages[1].lane = Some(batch);

        let sealed = seal(&messages, Compression::None);
        let pack = Record::open(PARTITION, sealed.bytes().clone()).expect("a valid entry");
        assert_eq!((pack.header(), pack.kind()), (sealed.header(), KIND_PACK_11));
        assert_eq!(pack.header().timing, messages[0].timing);
        let slices = pack.expand(PARTITION).expect("a valid pack");
        assert_eq!(slices, singles(&messages));

        let delta = StateDelta::read(&pack).expect("a valid entry");
        let timings = [(Offset(40), messages[0].timing), (Offset(41), messages[1].timing)];
        assert_eq!(delta.timings().collect::<Vec<_>>(), timings);
        let generated: Vec<_> = delta.generated().map(|(it, ids)| (it, ids.len())).collect();
        assert_eq!((generated, delta.chosen().count()), (vec![(batch, 1)], 0));
    }

    #[test]
    fn pack_that_misstates_its_content_is_malformed() {
        for compression in Compression::ALL {
            let valid = Pack::detach(&seal(&messages(), compression)).expect("a valid pack");
            let sized = |plain_bytes| PackFrame { plain_bytes, ..valid.frame.clone() };
            let timings = vec![TimingRun::of_one(Timing::default())];
            let encoding = Encoding::Annotated { lanes: Vec::new(), timings };
            for pack in [
                Pack { count: 1, ..valid.clone() },
                Pack { count: 3, ..valid.clone() },
                Pack { payload: valid.payload.slice(..20), ..valid.clone() },
                Pack { frame: PackFrame { encoding, ..valid.frame.clone() }, ..valid.clone() },
                Pack { frame: sized(100), ..valid.clone() },
                Pack { frame: sized(u32::MAX), ..valid.clone() },
            ] {
                assert!(pack.seal(PARTITION, header(0)).expand(PARTITION).is_err(), "{pack:?}");
            }
        }
    }

    #[test]
    fn substitutes_take_exactly_the_offsets_of_lost_packs() {
        for count in [0, 1, 3, 4, 7, 250] {
            let indexes = EntryIndex(5)..EntryIndex(8);
            let offsets = Offset(9)..Offset(9 + count);
            let gap = Gap { indexes, offsets, epoch: Epoch(1), time: WallTime(5), blocks: vec![] };
            let entries =
                (5..8).map(|index| gap.substitute(PARTITION, EntryIndex(index), Epoch(1)));
            let records = entries.flat_map(|it| it.expand(PARTITION).expect("a valid entry"));
            let expired = records.filter(|it| it.header().timing.is_over(WallTime(5)));
            assert!(expired.map(|it| it.header().offset.0).eq(9..9 + count), "{count}");
            assert!(!gap.holds_only_messages(), "a pack may hide a control record");
        }
    }
}
