//! Log entries and their encoding, which is the same on disk and on the wire.
//!
//! ```text
//! 0      1     2        6        14       22       30      38    46       54        55
//! format kind  CRC32C   epoch    index    offset   time    due   expires  priority  body …
//! ```
//!
//! Numbers are little-endian. The CRC covers the partition id and all other bytes, so it also
//! detects a misplaced entry. A body is a four-byte length, a frame, and the raw payload, which
//! readers slice out without copying.
//!
//! The fields have these values:
//!
//! - format: 1
//! - kind: 2 control record, 5 pack, 6 pack of feature level 11, or one message: 1 if it was
//!   published, 4 if its batch continues with the next entry, and otherwise 3
//! - offset: for a control record, that of the next message
//! - time, due, expires: cluster time in milliseconds since 1970; 0 for no delay or expiry. In a
//!   pack, `due` is the number of messages: 1 to 100,000
//! - priority: 0 to 9; 4 by default and for control records
//! - frame: the control record, or that of the [pack](super::pack) or [message](super::frame)

use std::hash::{Hash, Hasher};
use std::sync::OnceLock;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::control::ControlRecord;
use super::frame::{
    BatchPosition, Frame, KIND_BINARY, KIND_CONTINUED, KIND_PUBLISHED, decode_message,
};
use super::id_list::is_id_list;
use super::message::{AppendOptions, Message, MessageKey, TombstoneCopy, WriterBatch};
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
/// Maximum fixed overhead of a message's frame: version, lengths and numbers.
const FRAME_BYTES: usize = 48;
/// The most bytes by which a stored header exceeds its share of [`Message::bytes`].
const HEADER_FRAMING_BYTES: usize = 6;
/// The position of an entry's frame, after the header and the frame's length.
const FRAME_START: usize = HEADER_BYTES + 4;

const FORMAT: u8 = 1;
const KIND_CONTROL: u8 = 2;
/// A whole batch. The `due` field holds its number of messages, where storage can read it even if
/// the body is encrypted.
pub(super) const KIND_PACK: u8 = 5;
/// A pack that needs feature level 11.
pub(super) const KIND_PACK_11: u8 = 6;
const DUE_POSITION: usize = 38;

/// The content of an entry that is not a pack.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    /// A message.
    Message(Message),
    /// A control record.
    Note(ControlRecord),
}

impl Message {
    /// An upper estimate of the message's size as an entry.
    pub(crate) fn estimated_size(&self) -> usize {
        let producer = self.sequence.as_ref().map_or(0, |one| one.producer.as_str().len());
        let framing = FRAME_BYTES + self.headers.len() * HEADER_FRAMING_BYTES;
        FRAME_START + framing + producer + self.bytes()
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
    /// A message's delivery timing; the default for a control record. If the messages of a pack are
    /// delayed or differ in their timing, the pack itself has only their latest expiry.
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
    pub fn of(options: &AppendOptions, topic_ttl: Option<Duration>, time: WallTime) -> Self {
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

    /// Whether the partition's state must track the message, for its delay or its priority.
    pub(super) fn is_scheduled(&self) -> bool {
        self.due != WallTime(0) || self.priority != Priority::NORMAL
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

/// An encoded entry, or one message of a pack. It is built once, and then shared by the writer, the
/// cache and readers.
///
/// Invariants, checked by [`Record::open`] on every read from disk: `header` matches the bytes, and
/// the checksum is valid for the record's partition.
#[derive(Clone, Debug)]
pub struct Record {
    header: Header,
    encoded: Encoded,
}

#[derive(Clone, Debug)]
enum Encoded {
    Entry(Bytes),
    Slice(PackSlice),
}

/// A message within the payload of a pack. Reading it copies nothing.
#[derive(Clone, Debug)]
pub(super) struct PackSlice {
    pub(super) partition: PartitionId,
    pub(super) kind: u8,
    /// The bytes from the start of the frame to the end of the payload.
    pub(super) bytes: Bytes,
    pub(super) frame_bytes: u32,
    pub(super) payload_bytes: u32,
    /// The message as an entry of its own, once it has been sent or stored apart from its pack.
    pub(super) entry: OnceLock<Box<Bytes>>,
}

impl PackSlice {
    fn frame(&self) -> &[u8] {
        &self.bytes[..self.frame_bytes as usize]
    }

    fn payload_start(&self) -> usize {
        self.bytes.len() - self.payload_bytes as usize
    }

    fn entry_bytes(&self) -> usize {
        FRAME_START + self.frame_bytes as usize + self.payload_bytes as usize
    }

    fn encode(&self, header: Header) -> Bytes {
        let mut entry =
            EntryWriter::new(header, self.kind, header.timing.due.0, self.entry_bytes());
        entry.bytes.extend_from_slice(self.frame());
        entry.end_frame();
        entry.bytes.extend_from_slice(&self.bytes[self.payload_start()..]);
        entry.into_bytes(self.partition)
    }
}

/// An entry that is being encoded: first its frame, and then its payload.
pub(super) struct EntryWriter {
    header: Header,
    pub(super) bytes: BytesMut,
}

impl EntryWriter {
    pub(super) fn new(header: Header, kind: u8, due_or_count: u64, capacity: usize) -> Self {
        assert_eq!(header.is_message, kind != KIND_CONTROL, "header and body kinds differ");
        let mut bytes = BytesMut::with_capacity(capacity);
        bytes.extend_from_slice(&[FORMAT, kind, 0, 0, 0, 0]);
        let Header { epoch, index, offset, time, timing, .. } = header;
        let expires = timing.expires.unwrap_or_default();
        for number in [epoch.0, index.0, offset.0, time.0, due_or_count, expires.0] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(&[timing.priority.number(), 0, 0, 0, 0]);
        Self { header, bytes }
    }

    pub(super) fn end_frame(&mut self) {
        let frame_bytes = self.bytes.len() - FRAME_START;
        let frame_bytes = u32::try_from(frame_bytes).expect("a frame is shorter than 4 GiB");
        self.bytes[HEADER_BYTES..FRAME_START].copy_from_slice(&frame_bytes.to_le_bytes());
    }

    pub(super) fn finish(self, partition: PartitionId) -> Record {
        Record { header: self.header, encoded: Encoded::Entry(self.into_bytes(partition)) }
    }

    fn into_bytes(self, partition: PartitionId) -> Bytes {
        let mut bytes = self.bytes;
        assert!(bytes.len() <= RECORD_BYTES_MAX, "entry of {} bytes is too large", bytes.len());
        let checksum = checksum(partition, &bytes);
        bytes[2..6].copy_from_slice(&checksum.to_le_bytes());
        bytes.freeze()
    }
}

/// A message of a pack equals the entry that holds the same message.
impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Eq for Record {}

impl Hash for Record {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.header, self.bytes()).hash(state);
    }
}

impl Versioned for Record {
    fn level(&self) -> u32 {
        if self.kind() == KIND_PACK_11 || self.tombstone_copy().is_some() {
            return SAFE_DEFAULTS_LEVEL;
        }
        // No other message needs a level. A list of ids or a block of survivors is slow to decode,
        // and the writer asks for every entry's level.
        if self.header.is_message || is_id_list(self) || is_compressed_block(self) {
            return BASE_LEVEL;
        }
        match self.body() {
            Ok(Body::Note(note)) => note.level(),
            Ok(Body::Message(_)) | Err(_) => BASE_LEVEL,
        }
    }
}

impl Record {
    /// Encodes and checksums an entry.
    ///
    /// # Panics
    ///
    /// Panics if the entry exceeds [`RECORD_BYTES_MAX`]; requests are limited much earlier.
    #[must_use]
    pub fn seal(partition: PartitionId, header: Header, body: &Body) -> Self {
        let note = match body {
            Body::Message(message) => {
                return Self::seal_message(partition, header, message, &BatchPosition::ALONE);
            }
            Body::Note(note) => note,
        };
        let due = header.timing.due.0;
        let mut entry = EntryWriter::new(header, KIND_CONTROL, due, CONTROL_BYTES_ESTIMATE);
        wire::encode_into(note, &mut entry.bytes);
        entry.end_frame();
        entry.finish(partition)
    }

    /// Like [`Record::seal`], for a message at a position in its batch.
    #[must_use]
    pub fn seal_message(
        partition: PartitionId,
        header: Header,
        message: &Message,
        position: &BatchPosition,
    ) -> Self {
        let frame = Frame::of(message, position);
        let due = header.timing.due.0;
        let mut entry = EntryWriter::new(header, frame.kind(), due, message.estimated_size());
        frame.put(&mut entry.bytes);
        entry.end_frame();
        entry.bytes.extend_from_slice(message.payload_bytes());
        entry.finish(partition)
    }

    pub(super) fn of_slice(header: Header, slice: PackSlice) -> Self {
        Self { header, encoded: Encoded::Slice(slice) }
    }

    /// Verifies an encoded entry of `partition` and decodes its header.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry`] for invalid bytes. Never panics, and checks the checksum before it
    /// decodes any field.
    pub fn open(partition: PartitionId, bytes: Bytes) -> Result<Self, BadEntry> {
        if !(FRAME_START..=RECORD_BYTES_MAX).contains(&bytes.len()) {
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
            KIND_PUBLISHED | KIND_BINARY | KIND_CONTINUED | KIND_PACK | KIND_PACK_11 => true,
            KIND_CONTROL => false,
            other => return Err(BadEntry::Malformed(format!("unknown kind {other}"))),
        };
        let number = |at| u64::from_le_bytes(array(&bytes, at));
        let time = |at| WallTime::try_from(number(at));
        let priority = Priority::new(bytes[54])
            .ok_or_else(|| BadEntry::Malformed(format!("invalid priority {}", bytes[54])))?;
        let expires = Some(time(46)?).filter(|at| at.0 > 0);
        let due = match (is_pack_kind(bytes[1]), number(DUE_POSITION)) {
            (true, 1..=PACK_MESSAGES_MAX) => WallTime(0),
            (true, count) => return Err(BadEntry::Malformed(format!("a pack of {count}"))),
            (false, _) => time(DUE_POSITION)?,
        };
        let header = Header {
            epoch: number(6).try_into()?,
            index: number(14).try_into()?,
            offset: number(22).try_into()?,
            time: time(30)?,
            is_message,
            timing: Timing { due, expires, priority },
        };
        Ok(Self { header, encoded: Encoded::Entry(bytes) })
    }

    /// Copies the entry and recomputes its checksum for `partition`, which was restored from the
    /// entry's original partition.
    #[must_use]
    pub fn moved_to(&self, partition: PartitionId) -> Self {
        self.with_payload(partition, &[])
    }

    /// Copies the entry with `payload` appended, and computes its checksum for `partition`.
    pub(super) fn with_payload(&self, partition: PartitionId, payload: &[u8]) -> Self {
        self.with_bytes(partition, [&self.bytes()[..], payload].concat())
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
        bytes.extend_from_slice(&self.bytes()[..HEADER_BYTES]);
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        self.with_bytes(partition, bytes)
    }

    fn with_bytes(&self, partition: PartitionId, mut bytes: Vec<u8>) -> Self {
        let checksum = checksum(partition, &bytes);
        bytes[2..6].copy_from_slice(&checksum.to_le_bytes());
        Self { header: self.header, encoded: Encoded::Entry(bytes.into()) }
    }

    /// Copies the entry, so that it does not keep a larger shared buffer allocated.
    pub(crate) fn detached(&self) -> Self {
        let bytes = match &self.encoded {
            Encoded::Entry(bytes) => Bytes::copy_from_slice(bytes),
            Encoded::Slice(slice) => slice.encode(self.header),
        };
        Self { header: self.header, encoded: Encoded::Entry(bytes) }
    }

    /// The entry's header.
    #[must_use]
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The encoded entry. For a message of a pack, the first call encodes it.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        match &self.encoded {
            Encoded::Entry(bytes) => bytes,
            Encoded::Slice(slice) => slice.entry.get_or_init(|| slice.encode(self.header).into()),
        }
    }

    /// The encoded size in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        match &self.encoded {
            Encoded::Entry(bytes) => bytes.len(),
            Encoded::Slice(slice) => slice.entry_bytes(),
        }
    }

    /// Approximate memory usage in bytes, including overhead.
    pub(crate) fn footprint(&self) -> usize {
        self.len() + FOOTPRINT_BYTES
    }

    /// Always false, because an entry has a header.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        false
    }

    /// The checksum, which represents the entry in the hash chain.
    #[must_use]
    pub fn checksum(&self) -> u32 {
        u32::from_le_bytes(array(self.bytes(), 2))
    }

    /// Decodes the body. A payload is a slice of the entry's bytes, not a copy.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry::Malformed`] if the entry was not encoded by [`Record::seal`].
    pub fn body(&self) -> Result<Body, BadEntry> {
        if self.header.is_message {
            return Ok(Body::Message(self.message_and_batch()?.0));
        }
        Ok(Body::Note(wire::decode(self.frame()?)?))
    }

    /// Decodes a message, and the writer's batch that it ends, if any.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry::Malformed`] unless the entry is one valid message.
    pub fn message_and_batch(&self) -> Result<(Message, Option<Box<WriterBatch>>), BadEntry> {
        if self.is_pack() || !self.header.is_message {
            return Err(BadEntry::Malformed("the entry is not a single message".to_owned()));
        }
        let (frame, payload) = self.frame_and_payload()?;
        Ok(decode_message(self.kind(), frame, payload, self.header.offset)?)
    }

    /// Whether the id of a message may start with `prefix`. It is cheap enough for every delivery.
    pub(crate) fn may_have_id_prefix(&self, prefix: &str) -> bool {
        // Only the frame's version, an option tag and a length precede the id.
        const ID_POSITIONS: usize = 6;
        let windows = self.frame().unwrap_or_default().windows(prefix.len());
        windows.take(ID_POSITIONS).any(|bytes| bytes == prefix.as_bytes())
    }

    /// The kind of a copied tombstone. It decodes only a message that may have a null payload, so
    /// it is cheap enough for every delivery.
    pub(crate) fn tombstone_copy(&self) -> Option<TombstoneCopy> {
        let is_binary = matches!(self.kind(), KIND_BINARY | KIND_CONTINUED);
        if !is_binary || FRAME_START + self.frame().ok()?.len() != self.len() {
            return None;
        }
        self.message().ok()??.tombstone_copy
    }

    pub(super) fn kind(&self) -> u8 {
        match &self.encoded {
            Encoded::Entry(bytes) => bytes[1],
            Encoded::Slice(slice) => slice.kind,
        }
    }

    pub(super) fn frame(&self) -> Result<&[u8], BadEntry> {
        let bytes = match &self.encoded {
            Encoded::Entry(bytes) => bytes,
            Encoded::Slice(slice) => return Ok(slice.frame()),
        };
        let frame_bytes = u32::from_le_bytes(array(bytes, HEADER_BYTES)) as usize;
        let frame = bytes[FRAME_START..].get(..frame_bytes);
        frame.ok_or_else(|| BadEntry::Malformed(format!("invalid frame length {frame_bytes}")))
    }

    pub(super) fn frame_and_payload(&self) -> Result<(&[u8], Bytes), BadEntry> {
        let frame = self.frame()?;
        let payload = match &self.encoded {
            Encoded::Entry(bytes) => bytes.slice(FRAME_START + frame.len()..),
            Encoded::Slice(slice) => slice.bytes.slice(slice.payload_start()..),
        };
        Ok((frame, payload))
    }

    /// Whether the entry holds a whole batch, whose messages [`Record::expand`] returns.
    #[must_use]
    pub fn is_pack(&self) -> bool {
        is_pack_kind(self.kind())
    }

    /// The number of messages in the entry.
    #[must_use]
    pub fn count(&self) -> u64 {
        match self.is_pack() {
            true => u64::from_le_bytes(array(self.bytes(), DUE_POSITION)),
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

    /// Decodes a message. Returns `None` for a control record.
    ///
    /// # Errors
    ///
    /// As [`Record::body`].
    pub fn message(&self) -> Result<Option<Message>, BadEntry> {
        Ok(match self.body()? {
            Body::Message(message) => Some(message),
            Body::Note(_) => None,
        })
    }

    /// Decodes the key of a message. Returns `None` for a message without a key, and for a control
    /// record.
    ///
    /// # Errors
    ///
    /// As [`Record::body`].
    pub fn key(&self) -> Result<Option<MessageKey>, BadEntry> {
        if !self.header.is_message {
            return Ok(None);
        }
        let (message, _) = self.message_and_batch()?;
        let is_tombstone = message.is_tombstone();
        Ok(message.key.map(|key| MessageKey { key, is_tombstone }))
    }

    /// Whether the entry's batch continues with the next entry. No log ends here (rule A1).
    #[must_use]
    pub fn is_continued(&self) -> bool {
        self.kind() == KIND_CONTINUED
    }
}

fn is_pack_kind(kind: u8) -> bool {
    matches!(kind, KIND_PACK | KIND_PACK_11)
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
        let options = AppendOptions {
            ttl: Some(Duration::MAX),
            delay: Duration::MAX,
            ..AppendOptions::default()
        };
        let timing = Timing::of(&options, None, WallTime(NUMBER_MAX - 1));
        assert_eq!(timing.due, WallTime(NUMBER_MAX));
        assert_eq!(timing.expires, Some(WallTime(NUMBER_MAX)));
    }
}
