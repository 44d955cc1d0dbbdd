//! Packs: entries that hold a whole batch, with one index and an offset per message (rule A8).
//!
//! The frame has all that the state needs, including the writer and the hashes of the ids, so
//! followers and recovery never decompress a pack. Kafka consumers and mirrors can get the payload
//! as it is. For other readers, the shard makes ordinary records with [`Record::expand`]. The
//! driver does not do that, because every cache hit would then be asynchronous.
//!
//! # Stored form
//!
//! The frame of a pack holds its encoding, its compression type, the size after decompression (at
//! most 16 MiB), the writer's batch, the highest create time, and whether a message has none. For
//! each message with an id, it adds the position, the id's hash, 16 bits of the slot, and the
//! sequence number.
//!
//! The payload after decompression depends on the encoding:
//!
//! - Kafka, with the base timestamp and the timestamp type: the records of a batch of message
//!   format 2
//! - Native: for each message its kind (1 or 3), and its frame and payload, each after a varint
//!   length
//! - Lost: none; the messages are substitutes (P8c)

mod append;
mod expand;

pub(crate) use append::{Packing, Run};
use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::delta::body_slot_prefix;
use super::entry::{BadEntry, Body, HEADER_BYTES, Header, KIND_PACK, Record};
use super::message::WriterBatch;
use crate::ids::{IdHash, NUMBER_MAX, PartitionId, Sequence};
use crate::records::{Compression, Records, compress, put_unsigned_varint};
use crate::time::WallTime;
use crate::wire;

/// The maximum number of messages in a pack.
pub const PACK_MESSAGES_MAX: u64 = 100_000;
/// The maximum size of the messages of a pack, with payloads, keys and headers.
pub(crate) const PACK_MESSAGE_BYTES_MAX: usize = 8 << 20;
/// The maximum size of a pack's payload, compressed or not: a full batch, and its framing.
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

#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
enum Encoding {
    /// Kafka records. With `is_append_time`, `created_max` replaces their timestamps.
    Kafka { base_timestamp: i64, is_append_time: bool },
    /// For each message: its entry kind, and its frame and its payload, each after its length.
    Native,
    /// No payload: the messages are empty substitutes for lost ones (rule P8c).
    Lost,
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

    /// Packs messages, each with the hash of its id.
    fn of_messages(messages: &[(Body, Option<IdHash>)], compression: Compression) -> Self {
        let bytes = messages.iter().map(|(body, _)| body.estimated_size() - HEADER_BYTES).sum();
        let mut plain = Vec::with_capacity(bytes);
        let mut encoded = BytesMut::new();
        let mut frame = PackFrame::new(Encoding::Native);
        let mut payload_bytes = 0;
        for (position, (body, id)) in (0..).zip(messages) {
            let (kind, payload) = body.kind_and_payload();
            encoded.clear();
            body.put_frame(&mut encoded);
            plain.push(kind);
            for part in [&encoded[..], payload] {
                put_unsigned_varint(&mut plain, part.len() as u64);
                plain.extend_from_slice(part);
            }
            payload_bytes += payload.len();
            let (sequence, created) = match body {
                Body::Message(draft) => (draft.envelope.sequence.clone(), None),
                Body::Extended(message, _) => (None, message.created),
                Body::Note(_) => unreachable!("only messages are packed"),
            };
            frame.created_max = frame.created_max.max(created.unwrap_or_default());
            frame.lacks_time |= created.is_none();
            let slot_prefix = body_slot_prefix(*id, body);
            frame.members.extend(id.map(|id| Member { position, id, slot_prefix, sequence }));
        }
        frame.plain_bytes = plain.len() as u32;
        let (compression, payload) = compressed(compression, plain.into());
        Self {
            frame: PackFrame { compression, ..frame },
            payload,
            count: messages.len() as u32,
            payload_bytes,
        }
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
        assert_eq!(header.timing.due, WallTime(0), "a pack cannot be delayed");
        let frame = wire::encode(&self.frame);
        let mut bytes =
            BytesMut::with_capacity(HEADER_BYTES + 4 + frame.len() + self.payload.len());
        let count = u64::from(self.count);
        let put_frame = |to: &mut BytesMut| to.extend_from_slice(&frame);
        Record::write(&mut bytes, partition, header, KIND_PACK, count, put_frame, &self.payload)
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

    /// Decodes the frame of a pack, and returns it with the payload.
    pub(super) fn open(record: &Record) -> Result<(Self, Bytes), BadEntry> {
        let (frame, payload) = record.frame_and_payload()?;
        let frame: Self = wire::decode(frame)?;
        let count: u32 = record.count() as u32;
        let positions = frame.members.iter().map(|member| member.position).chain([count]);
        let is_own = |it: &WriterBatch| it.count == count && it.writer.sequence <= NUMBER_MAX;
        if frame.plain_bytes as usize > PACK_BYTES_MAX
            || !positions.is_sorted_by(|one, next| one < next)
            || !frame.writer.as_deref().is_none_or(is_own)
        {
            return Err(BadEntry::Malformed("invalid frame of a pack".to_owned()));
        }
        Ok((frame, payload))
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
    use crate::broker::log::{
        BatchPosition, Draft, Envelope, ExtendedMessage, Gap, StateDelta, Timing,
    };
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
    fn messages() -> [(Body, Option<IdHash>); 2] {
        let id = "id".parse().expect("an id");
        let key = Some("key".to_owned());
        let envelope = Envelope { id, key, sequence: None, content_type: None, headers: vec![] };
        let id = Some(envelope.id.hash());
        let payload = vec![7; 300].into();
        let empty = Body::Extended(ExtendedMessage::default(), BatchPosition::Last(None));
        [(empty, None), (Body::Message(Draft { envelope, payload }), id)]
    }

    #[test]
    fn pack_expands_to_the_entries_that_it_replaces() {
        let singles =
            [0, 1].map(|at| Record::seal(PARTITION, header(40 + at), &messages()[at as usize].0));
        for compression in Compression::ALL {
            let sealed = Pack::of_messages(&messages(), compression).seal(PARTITION, header(40));
            assert_eq!(sealed.len() < 300, compression != Compression::None);
            let pack = Record::open(PARTITION, sealed.bytes().clone()).expect("a valid entry");
            assert_eq!((&pack, pack.end()), (&sealed, Offset(42)));
            assert_eq!(pack.expand(PARTITION).as_deref(), Ok(&singles[..]));
            let ids = |record| {
                let delta = StateDelta::read(record).expect("a valid entry");
                delta.identified().map(|it| (it.id, it.offset, it.slot_prefix)).collect::<Vec<_>>()
            };
            assert_eq!(ids(&pack), ids(&singles[1]));
        }
    }

    #[test]
    fn pack_that_misstates_its_content_is_malformed() {
        for compression in Compression::ALL {
            let valid = Pack::of_messages(&messages(), compression);
            let sized = |plain_bytes| PackFrame { plain_bytes, ..valid.frame.clone() };
            for pack in [
                Pack { count: 1, ..valid.clone() },
                Pack { count: 3, ..valid.clone() },
                Pack { payload: valid.payload.slice(..20), ..valid.clone() },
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
            assert!(!gap.holds_only_messages(true), "a pack may hide a control record");
        }
    }
}
