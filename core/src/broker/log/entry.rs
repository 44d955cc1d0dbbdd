//! Log entries and their encoding, which is the same on disk and on the wire.
//!
//! ```text
//! 0      1     2        6        14       22       30      38    46       54        55
//! format kind  CRC32C   epoch    index    offset   time    due   expires  priority  body …
//! ```
//!
//! Numbers are little-endian. The CRC covers the partition id and all other bytes, so it also
//! detects a misplaced entry. A message's body is a four-byte length, the envelope's frame, and the
//! raw payload, which readers slice out without copying.
//!
//! The fields have these values:
//!
//! - format: 1
//! - kind: 1 message, 2 control record, 3 extended message that ends its batch, 4 extended message
//!   whose batch continues, 5 pack
//! - offset: for a control record, that of the next message
//! - time, due, expires: cluster time in milliseconds since 1970; 0 for no delay or expiry. In a
//!   pack, `due` is the number of messages: 1 to 100,000
//! - priority: 0 to 9; 4 by default and for control records
//! - frame: the envelope (id, key, content type, headers) or the control record

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::control::ControlRecord;
use super::draft::{Draft, PublishOptions};
use super::id_list::is_dedup_record;
use super::message::{
    BatchPosition, ExtendedFrame, ExtendedMessage, MessageKey, TombstoneCopy, WriterBatch,
};
use super::pack::PACK_MESSAGES_MAX;
use super::survivor_block::is_compressed_block;
use crate::checksum::{crc32c, crc32c_append};
use crate::ids::{BadNumber, EntryIndex, Epoch, NUMBER_MAX, Offset, PartitionId, Priority};
use crate::level::{BASE_LEVEL, SAFE_DEFAULTS_LEVEL, Versioned};
use crate::time::WallTime;
use crate::wire;
use crate::wire::BadFrame;

/// Maximum payload size in bytes. A server may be configured with a lower limit.
pub const PAYLOAD_BYTES_MAX: usize = 64 << 20;
/// Maximum size of an encoded entry: payload, envelope and header.
pub const RECORD_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + (1 << 20);
/// The length of an entry's header, in bytes.
pub const HEADER_BYTES: usize = 55;

/// Memory overhead of an entry beyond its bytes: header, handles and allocator.
const FOOTPRINT_BYTES: usize = 176;

/// Estimated size of an encoded control record.
const CONTROL_BYTES_ESTIMATE: usize = 128;
/// Maximum fixed overhead of an envelope's frame: version, lengths and numbers.
pub(super) const ENVELOPE_BYTES: usize = 48;

const FORMAT: u8 = 1;
pub(super) const KIND_MESSAGE: u8 = 1;
const KIND_CONTROL: u8 = 2;
/// An extended message that ends its batch.
pub(super) const KIND_EXTENDED: u8 = 3;
/// An extended message whose batch continues with the next entry.
const KIND_CONTINUED: u8 = 4;
/// A whole batch. It is never delayed, so the `due` field holds its number of messages, where
/// storage can read it even if the body is encrypted.
pub(super) const KIND_PACK: u8 = 5;
const DUE_POSITION: usize = 38;

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    /// A message.
    Message(Draft),
    /// A control record.
    Note(ControlRecord),
    /// A message of an atomic batch.
    Extended(ExtendedMessage, BatchPosition),
}

impl Body {
    /// An estimate of the encoded entry's size.
    pub(super) fn estimated_size(&self) -> usize {
        match self {
            Self::Message(draft) => draft.estimated_size(),
            Self::Note(_) => CONTROL_BYTES_ESTIMATE,
            Self::Extended(message, _) => HEADER_BYTES + 4 + ENVELOPE_BYTES + message.bytes(),
        }
    }

    pub(super) fn kind_and_payload(&self) -> (u8, &[u8]) {
        let (kind, payload) = match self {
            Self::Message(draft) => (KIND_MESSAGE, Some(&draft.payload)),
            Self::Note(_) => (KIND_CONTROL, None),
            Self::Extended(last, BatchPosition::Last(_)) => (KIND_EXTENDED, last.payload.as_ref()),
            Self::Extended(one, BatchPosition::Continued) => (KIND_CONTINUED, one.payload.as_ref()),
        };
        (kind, payload.map_or(&[], |payload| payload))
    }

    pub(super) fn put_frame(&self, to: &mut BytesMut) {
        match self {
            Self::Message(draft) => wire::encode_into(&draft.envelope, to),
            Self::Note(note) => wire::encode_into(note, to),
            Self::Extended(message, position) => {
                wire::encode_into(&ExtendedFrame::of(message, position), to);
            }
        }
    }

    /// The writer's batch that this entry ends, if any.
    pub(super) fn writer_batch(&self) -> Option<Box<WriterBatch>> {
        match self {
            Self::Extended(_, BatchPosition::Last(batch)) => batch.clone(),
            Self::Extended(_, BatchPosition::Continued) | Self::Message(_) | Self::Note(_) => None,
        }
    }
}

/// An entry's position and time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Header {
    /// The epoch of the leader that appended the entry.
    pub epoch: Epoch,
    /// The entry's position in the log.
    pub index: EntryIndex,
    /// A message's offset; for a control record, the offset of the next message.
    pub offset: Offset,
    /// Cluster time at the append, never less than that of the previous entry.
    pub time: WallTime,
    /// Whether the entry is a message.
    pub is_message: bool,
    /// A message's delivery timing; the default for a control record.
    pub timing: Timing,
}

/// The fields that decide when a message is delivered. Times are cluster time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Timing {
    /// Subscriptions do not receive the message before this time.
    pub due: WallTime,
    /// The message is not delivered at or after this time.
    pub expires: Option<WallTime>,
    /// Delivery priority.
    pub priority: Priority,
}

impl Timing {
    /// Computes the timing of a message stored at `time`, from its options and the topic's TTL.
    #[must_use]
    pub fn of(options: &PublishOptions, topic_ttl: Option<Duration>, time: WallTime) -> Self {
        let after = |duration: Duration| {
            let millis = u64::try_from(duration.as_millis()).unwrap_or(NUMBER_MAX);
            WallTime(time.0.saturating_add(millis).min(NUMBER_MAX))
        };
        let due = if options.delay.is_zero() { WallTime(0) } else { after(options.delay) };
        Self { due, expires: options.ttl.or(topic_ttl).map(after), priority: options.priority }
    }

    /// The timing of an empty message that only takes an offset. No reader gets it.
    pub(crate) fn of_removed() -> Self {
        Self { expires: Some(WallTime(1)), ..Self::default() }
    }

    /// Whether the message has expired.
    #[must_use]
    pub fn is_over(&self, now: WallTime) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }
}

/// Error for bytes that are not the expected log entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadEntry {
    /// Shorter than a header, or longer than [`RECORD_BYTES_MAX`].
    #[error("invalid entry length of {0} bytes")]
    Length(usize),
    /// The entry was written by a newer version of Sprawl.
    #[error("entry format {0}; this build reads up to format {FORMAT}")]
    Format(u8),
    /// The checksum over the partition id and the entry does not match.
    #[error("checksum mismatch: the entry is corrupt or misplaced")]
    Checksum,
    /// An unknown kind, a number above [`NUMBER_MAX`](crate::ids::NUMBER_MAX), or an undecodable
    /// body.
    #[error("malformed body: {0}")]
    Malformed(String),
}

impl From<BadNumber> for BadEntry {
    fn from(error: BadNumber) -> Self {
        Self::Malformed(error.to_string())
    }
}

impl From<BadFrame> for BadEntry {
    fn from(error: BadFrame) -> Self {
        Self::Malformed(error.to_string())
    }
}

/// An encoded entry: built once, then shared by the writer, the cache and readers.
///
/// Invariants, checked by [`Record::open`] on every read from disk: `header` matches the bytes, and
/// the checksum is valid for the record's partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Record {
    header: Header,
    bytes: Bytes,
}

impl Versioned for Record {
    fn level(&self) -> u32 {
        if self.tombstone_copy().is_some() {
            return SAFE_DEFAULTS_LEVEL;
        }
        // No other message needs a level. A list of ids or a block of survivors is slow to decode,
        // and the node's one writer asks for every entry's level.
        if self.header.is_message || is_dedup_record(self) || is_compressed_block(self) {
            return BASE_LEVEL;
        }
        match self.body() {
            Ok(Body::Note(note)) => note.level(),
            Ok(Body::Message(_) | Body::Extended(..)) | Err(_) => BASE_LEVEL,
        }
    }
}

impl Record {
    /// Encodes and checksums an entry. This is the only place that copies the payload.
    ///
    /// # Panics
    ///
    /// Panics if the entry exceeds [`RECORD_BYTES_MAX`]; requests are limited much earlier.
    #[must_use]
    pub fn seal(partition: PartitionId, header: Header, body: &Body) -> Self {
        Self::seal_in(&mut BytesMut::new(), partition, header, body)
    }

    /// Like `seal`, but encodes into a buffer shared by a batch of entries. The buffer stays
    /// allocated while any of those entries is held. An entry that does not fit gets its own
    /// allocation.
    pub(crate) fn seal_in(
        buffer: &mut BytesMut,
        partition: PartitionId,
        header: Header,
        body: &Body,
    ) -> Self {
        let estimate = body.estimated_size();
        let shared = buffer.capacity() >= estimate;
        let mut own = if shared { BytesMut::new() } else { BytesMut::with_capacity(estimate) };
        let bytes = if shared { buffer } else { &mut own };
        let (kind, payload) = body.kind_and_payload();
        let due = header.timing.due.0;
        Self::write(bytes, partition, header, kind, due, |to| body.put_frame(to), payload)
    }

    /// Writes an entry into an empty buffer, and splits it off. A pack cannot be delayed, and
    /// stores its number of messages in place of the due time.
    pub(super) fn write(
        bytes: &mut BytesMut,
        partition: PartitionId,
        header: Header,
        kind: u8,
        due_or_count: u64,
        put_frame: impl FnOnce(&mut BytesMut),
        payload: &[u8],
    ) -> Self {
        assert_eq!(header.is_message, kind != KIND_CONTROL, "header and body kinds differ");
        bytes.extend_from_slice(&[FORMAT, kind, 0, 0, 0, 0]);
        let Header { epoch, index, offset, time, timing, .. } = header;
        let expires = timing.expires.unwrap_or_default();
        for number in [epoch.0, index.0, offset.0, time.0, due_or_count, expires.0] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(&[timing.priority.number(), 0, 0, 0, 0]);
        put_frame(bytes);
        let frame_bytes = bytes.len() - HEADER_BYTES - 4;
        let frame_bytes = u32::try_from(frame_bytes).expect("a frame is shorter than 4 GiB");
        bytes[HEADER_BYTES..HEADER_BYTES + 4].copy_from_slice(&frame_bytes.to_le_bytes());
        bytes.extend_from_slice(payload);
        assert!(bytes.len() <= RECORD_BYTES_MAX, "entry of {} bytes is too large", bytes.len());
        let checksum = checksum(partition, bytes);
        bytes[2..6].copy_from_slice(&checksum.to_le_bytes());
        Self { header, bytes: bytes.split().freeze() }
    }

    /// Verifies an encoded entry of `partition` and decodes its header.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry`] for invalid bytes. Never panics, and checks the checksum before it
    /// decodes any field.
    pub fn open(partition: PartitionId, bytes: Bytes) -> Result<Self, BadEntry> {
        if !(HEADER_BYTES + 4..=RECORD_BYTES_MAX).contains(&bytes.len()) {
            return Err(BadEntry::Length(bytes.len()));
        }
        if bytes[0] != FORMAT {
            return Err(BadEntry::Format(bytes[0]));
        }
        let sealed = u32::from_le_bytes(array(&bytes, 2));
        if sealed != checksum(partition, &bytes) && !crate::zoo::is_planted("checksum-unverified") {
            return Err(BadEntry::Checksum);
        }
        let is_message = match bytes[1] {
            KIND_MESSAGE | KIND_EXTENDED | KIND_CONTINUED | KIND_PACK => true,
            KIND_CONTROL => false,
            other => return Err(BadEntry::Malformed(format!("unknown kind {other}"))),
        };
        let number = |at| u64::from_le_bytes(array(&bytes, at));
        let time = |at| WallTime::try_from(number(at));
        let priority = Priority::new(bytes[54])
            .ok_or_else(|| BadEntry::Malformed(format!("invalid priority {}", bytes[54])))?;
        let expires = Some(time(46)?).filter(|at| at.0 > 0);
        let due = match (bytes[1], number(DUE_POSITION)) {
            (KIND_PACK, 1..=PACK_MESSAGES_MAX) => WallTime(0),
            (KIND_PACK, count) => return Err(BadEntry::Malformed(format!("a pack of {count}"))),
            (_, _) => time(DUE_POSITION)?,
        };
        let header = Header {
            epoch: number(6).try_into()?,
            index: number(14).try_into()?,
            offset: number(22).try_into()?,
            time: time(30)?,
            is_message,
            timing: Timing { due, expires, priority },
        };
        Ok(Self { header, bytes })
    }

    /// Copies the entry and recomputes its checksum for `partition`, which was restored from the
    /// entry's original partition.
    #[must_use]
    pub fn moved_to(&self, partition: PartitionId) -> Self {
        self.with_payload(partition, &[])
    }

    /// Copies the entry with `payload` appended, and computes its checksum for `partition`.
    pub(super) fn with_payload(&self, partition: PartitionId, payload: &[u8]) -> Self {
        self.with_bytes(partition, [&self.bytes[..], payload].concat())
    }

    /// Copies the header, with the concatenated `parts` as the encoded body, and computes the
    /// checksum for `partition`. Storage uses this to encrypt and decrypt a body.
    ///
    /// # Panics
    ///
    /// Panics if the body is shorter than its four-byte length field.
    #[must_use]
    pub fn with_encoded_body(&self, partition: PartitionId, parts: &[&[u8]]) -> Self {
        let body_bytes: usize = parts.iter().map(|part| part.len()).sum();
        assert!(body_bytes >= 4, "a body of {body_bytes} bytes is too short");
        let mut bytes = Vec::with_capacity(HEADER_BYTES + body_bytes);
        bytes.extend_from_slice(&self.bytes[..HEADER_BYTES]);
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        self.with_bytes(partition, bytes)
    }

    fn with_bytes(&self, partition: PartitionId, mut bytes: Vec<u8>) -> Self {
        let checksum = checksum(partition, &bytes);
        bytes[2..6].copy_from_slice(&checksum.to_le_bytes());
        Self { header: self.header, bytes: bytes.into() }
    }

    /// Copies the entry, so that it does not keep a larger shared buffer allocated.
    pub(crate) fn detached(&self) -> Self {
        Self { header: self.header, bytes: Bytes::copy_from_slice(&self.bytes) }
    }

    /// The entry's header.
    #[must_use]
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The encoded entry.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The encoded size in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Approximate memory usage in bytes, including overhead.
    pub(crate) fn footprint(&self) -> usize {
        self.bytes.len() + FOOTPRINT_BYTES
    }

    /// Always false, because an entry has a header.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        false
    }

    /// The checksum, which represents the entry in the hash chain.
    #[must_use]
    pub fn checksum(&self) -> u32 {
        u32::from_le_bytes(array(&self.bytes, 2))
    }

    /// Decodes the body. A payload is a slice of the entry's bytes, not a copy.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry::Malformed`] if the entry was not encoded by [`Record::seal`].
    pub fn body(&self) -> Result<Body, BadEntry> {
        if self.is_pack() {
            return Err(BadEntry::Malformed("a pack must be expanded first".to_owned()));
        }
        let (frame, payload) = self.frame_and_payload()?;
        if !self.header.is_message {
            return Ok(Body::Note(wire::decode(frame)?));
        }
        if !self.is_extended() {
            return Ok(Body::Message(Draft { envelope: wire::decode(frame)?, payload }));
        }
        let frame: ExtendedFrame<'_> = wire::decode(frame)?;
        let opened = frame.open(payload, self.is_continued(), self.header.offset);
        let (message, position) =
            opened.map_err(|reason| BadEntry::Malformed(reason.to_owned()))?;
        Ok(Body::Extended(message, position))
    }

    /// Whether the id of a message may start with `prefix`. It is cheap enough for every delivery.
    pub(crate) fn may_have_id_prefix(&self, prefix: &str) -> bool {
        // Only the frame's version, an option tag and a length precede the id.
        const ID_POSITIONS: usize = 6;
        let frame = &self.bytes[HEADER_BYTES + 4..];
        frame.windows(prefix.len()).take(ID_POSITIONS).any(|bytes| bytes == prefix.as_bytes())
    }

    /// The kind of a copied tombstone. It decodes only an extended message without payload bytes,
    /// so it is cheap enough for every delivery.
    pub(crate) fn tombstone_copy(&self) -> Option<TombstoneCopy> {
        if !self.is_extended() || self.frame_bytes() != self.bytes.len() - HEADER_BYTES - 4 {
            return None;
        }
        self.message().ok()??.tombstone_copy
    }

    fn frame_bytes(&self) -> usize {
        u32::from_le_bytes(array(&self.bytes, HEADER_BYTES)) as usize
    }

    pub(super) fn frame_and_payload(&self) -> Result<(&[u8], Bytes), BadEntry> {
        let frame_bytes = self.frame_bytes();
        let frame_start = HEADER_BYTES + 4;
        let frame_end = frame_start.saturating_add(frame_bytes);
        let frame = self
            .bytes
            .get(frame_start..frame_end)
            .ok_or_else(|| BadEntry::Malformed(format!("invalid frame length {frame_bytes}")))?;
        Ok((frame, self.bytes.slice(frame_end..)))
    }

    /// Whether the entry holds a whole batch, whose messages [`Record::expand`] returns.
    #[must_use]
    pub fn is_pack(&self) -> bool {
        self.bytes[1] == KIND_PACK
    }

    /// The number of messages in the entry.
    #[must_use]
    pub fn count(&self) -> u64 {
        match self.is_pack() {
            true => u64::from_le_bytes(array(&self.bytes, DUE_POSITION)),
            false => self.header.is_message.into(),
        }
    }

    /// The offset of the next message after this entry.
    #[must_use]
    pub fn end(&self) -> Offset {
        Offset(self.header.offset.0 + self.count())
    }

    /// The number of the entry's messages from offset `from` on.
    #[must_use]
    pub fn count_from(&self, from: Offset) -> usize {
        self.end().0.saturating_sub(from.max(self.header.offset).0) as usize
    }

    /// Decodes a message of any kind. Returns `None` for a control record.
    ///
    /// # Errors
    ///
    /// As [`Record::body`].
    pub fn message(&self) -> Result<Option<ExtendedMessage>, BadEntry> {
        Ok(match self.body()? {
            Body::Message(draft) => Some(draft.into()),
            Body::Extended(message, _) => Some(message),
            Body::Note(_) => None,
        })
    }

    /// Decodes the key of a message of any kind. Returns `None` for a message without a key, and
    /// for a control record.
    ///
    /// # Errors
    ///
    /// As [`Record::body`].
    pub fn key(&self) -> Result<Option<MessageKey>, BadEntry> {
        if !self.header.is_message {
            return Ok(None);
        }
        let (key, is_tombstone) = match self.body()? {
            Body::Message(one) => (one.envelope.key.map(Bytes::from), one.payload.is_empty()),
            Body::Extended(one, _) => (one.key, one.payload.is_none()),
            Body::Note(_) => return Ok(None),
        };
        Ok(key.map(|key| MessageKey { key, is_tombstone }))
    }

    /// Whether the entry is a message of an atomic batch.
    pub(crate) fn is_extended(&self) -> bool {
        matches!(self.bytes[1], KIND_EXTENDED | KIND_CONTINUED)
    }

    /// Whether the entry's batch continues with the next entry. No log ends here (rule A1).
    #[must_use]
    pub fn is_continued(&self) -> bool {
        self.bytes[1] == KIND_CONTINUED
    }
}

/// Truncates entries before the first atomic batch that has a gap or lacks its end (rule A1).
pub fn drop_partial_batch(records: &mut Vec<Record>) {
    let is_broken = |pair: &[Record]| {
        let one = pair[0].header;
        let next = pair[1].header;
        pair[0].is_continued() && (one.epoch, one.index.next()) != (next.epoch, next.index)
    };
    if let Some(at) = records.windows(2).position(is_broken) {
        records.truncate(at);
    }
    while records.pop_if(|last| last.is_continued()).is_some() {}
}

/// Reads the offset of an encoded entry without verifying it, for storage that seeks by offset.
///
/// Returns `None` if the bytes cannot be an entry; the caller then treats it as corrupt.
#[must_use]
pub fn peek_offset(bytes: &[u8]) -> Option<Offset> {
    let field = bytes.get(22..30)?;
    u64::from_le_bytes(field.try_into().ok()?).try_into().ok()
}

fn array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("the length was checked")
}

pub(super) fn checksum(partition: PartitionId, bytes: &[u8]) -> u32 {
    if crate::zoo::is_planted("place-not-sealed") {
        // Omit the partition id, and the index at byte 14.
        let head = crc32c_append(crc32c(&bytes[..2]), &bytes[6..14]);
        return crc32c_append(head, &bytes[22..]);
    }
    let mut head = [0; 10];
    head[..8].copy_from_slice(&partition.0.to_le_bytes());
    head[8..].copy_from_slice(&bytes[..2]);
    crc32c_append(crc32c(&head), &bytes[6..])
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTITION: PartitionId = PartitionId(7);

    fn sealed() -> Record {
        let header = Header {
            epoch: Epoch(1),
            index: EntryIndex(2),
            offset: Offset(3),
            time: WallTime(4),
            is_message: false,
            timing: Timing::default(),
        };
        Record::seal(PARTITION, header, &Body::Note(ControlRecord::Trim { below: Offset(3) }))
    }

    #[test]
    fn out_of_range_header_field_is_rejected_despite_valid_checksum() {
        for (at, number) in [6, 14, 22, 30, 38, 46].map(|at| (at, NUMBER_MAX + 1)) {
            let mut bytes = sealed().bytes().to_vec();
            bytes[at..at + 8].copy_from_slice(&number.to_le_bytes());
            let good = checksum(PARTITION, &bytes);
            bytes[2..6].copy_from_slice(&good.to_le_bytes());
            let opened = Record::open(PARTITION, bytes.clone().into());
            assert_eq!(opened, Err(BadNumber(number).into()), "at {at}");
            assert_eq!(peek_offset(&bytes), (at != 22).then_some(Offset(3)), "at {at}");
        }
    }

    #[test]
    fn moved_entry_is_valid_only_in_its_new_partition() {
        let there = PartitionId(8);
        let other = PartitionId(9);
        let moved = sealed().moved_to(there);
        assert_eq!(Record::open(there, moved.bytes().clone()), Ok(moved.clone()));
        assert_eq!((moved.header(), moved.body()), (sealed().header(), sealed().body()));
        assert_eq!(Record::open(other, moved.bytes().clone()), Err(BadEntry::Checksum));
    }

    #[test]
    fn out_of_range_number_in_control_record_is_rejected() {
        let header = *sealed().header();
        for bad in [u64::MAX, NUMBER_MAX + 1] {
            let note = Body::Note(ControlRecord::Trim { below: Offset(bad) });
            let body = Record::seal(PARTITION, header, &note).body();
            assert!(matches!(body, Err(BadEntry::Malformed(_))), "{body:?}");
        }
        let most = Body::Note(ControlRecord::Trim { below: Offset(NUMBER_MAX) });
        assert_eq!(Record::seal(PARTITION, header, &most).body(), Ok(most));
    }

    #[test]
    fn delay_and_ttl_saturate_at_the_maximum_time() {
        let options = PublishOptions {
            ttl: Some(Duration::MAX),
            delay: Duration::MAX,
            ..PublishOptions::default()
        };
        let timing = Timing::of(&options, None, WallTime(NUMBER_MAX - 1));
        assert_eq!(timing.due, WallTime(NUMBER_MAX));
        assert_eq!(timing.expires, Some(WallTime(NUMBER_MAX)));
    }
}
