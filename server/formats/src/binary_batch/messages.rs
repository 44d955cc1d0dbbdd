//! The bodies of the responses to a fetch and to a pull.

use super::error::DecodeError;
use super::layout::{BodyKind, CONTENT_TYPE, ID, KEY, PRIORITY};
use super::reader::Reader;
use super::writer::Writer;

const DELIVER_AT: u16 = 0x020;
const EXPIRES_AT: u16 = 0x040;
const CREATE_TIME: u16 = 0x200;
const DELIVERY: u16 = 0x400;
const PAYLOAD: u16 = 0x800;
const KNOWN_FLAGS: u16 = 0xfff;
/// The only flag of a pull response as a whole.
const GENERATION: u16 = 0x001;

/// A message that was fetched or pulled. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredMessage<'a> {
    /// The partition number within the topic.
    pub partition: u32,
    /// The offset in the partition.
    pub offset: u64,
    /// The time at which the message was stored.
    pub timestamp: u64,
    /// The topic name.
    pub topic: &'a str,
    /// The message id. `None` if the message was appended without one.
    pub id: Option<&'a str>,
    /// The key.
    pub key: Option<&'a [u8]>,
    /// The media type of the payload.
    pub content_type: Option<&'a str>,
    /// The headers in their original order. Names may repeat, and values may be null.
    pub headers: Vec<(&'a str, Option<&'a [u8]>)>,
    /// The earliest delivery time to subscriptions, if the message was delayed.
    pub deliver_at: Option<u64>,
    /// The time after which the message is no longer delivered.
    pub expires_at: Option<u64>,
    /// The priority from 0 to 9. `None` for the default, 4.
    pub priority: Option<u8>,
    /// The producer's name and its sequence number.
    pub sequence: Option<(&'a str, u64)>,
    /// The time at which the producer created the message.
    pub create_time: Option<u64>,
    /// The delivery attempt, from 1, and the ack token. Only in a pull.
    pub delivery: Option<(u32, &'a str)>,
    /// The payload. `None` if the message was appended with a null payload.
    pub payload: Option<&'a [u8]>,
}

/// The partition that a fetch read, and its offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FetchPosition {
    /// The partition number within the topic.
    pub partition: u32,
    /// The unique partition id. It changes when the topic is deleted and created again.
    pub partition_id: u64,
    /// The offset to pass in the next request.
    pub next_offset: u64,
    /// The first offset that the partition retains.
    pub start_offset: u64,
    /// The offset that the next published message will get.
    pub end_offset: u64,
}

/// The response to a fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchResponse<'a> {
    /// The partition and its offsets.
    pub position: FetchPosition,
    /// The messages, in offset order.
    pub messages: Vec<StoredMessage<'a>>,
}

/// The response to a pull.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullResponse<'a> {
    /// The generation of a member's group, if known.
    pub generation: Option<u64>,
    /// The leased messages.
    pub messages: Vec<StoredMessage<'a>>,
}

/// Encodes the response to a fetch or a pull, one message at a time.
#[derive(Debug)]
pub struct MessagesEncoder(Writer);

impl MessagesEncoder {
    /// Starts the response to a fetch, with space for `capacity` bytes.
    #[must_use]
    pub fn fetch(position: FetchPosition, capacity: usize) -> Self {
        let mut writer = Writer::new(BodyKind::Fetch, capacity);
        writer.u32(position.partition);
        writer.u64(position.partition_id);
        writer.u64(position.next_offset);
        writer.u64(position.start_offset);
        writer.u64(position.end_offset);
        Self(writer)
    }

    /// Starts the response to a pull, with space for `capacity` bytes.
    #[must_use]
    pub fn pull(generation: Option<u64>, capacity: usize) -> Self {
        let mut writer = Writer::new(BodyKind::Pull, capacity);
        writer.flags(0);
        writer.optional(GENERATION, generation, Writer::u64);
        Self(writer)
    }

    /// Appends a message.
    ///
    /// # Panics
    ///
    /// If a field has 4 GiB or more.
    pub fn push(&mut self, message: &StoredMessage<'_>) {
        let writer = &mut self.0;
        writer.begin_item();
        writer.flags(0);
        writer.u32(message.partition);
        writer.u64(message.offset);
        writer.u64(message.timestamp);
        writer.topic(message.topic);
        writer.optional(ID, message.id, Writer::string);
        writer.optional(KEY, message.key, Writer::bytes);
        writer.optional(CONTENT_TYPE, message.content_type, Writer::string);
        writer.headers(&message.headers, Writer::nullable_bytes);
        writer.optional(DELIVER_AT, message.deliver_at, Writer::u64);
        writer.optional(EXPIRES_AT, message.expires_at, Writer::u64);
        writer.optional(PRIORITY, message.priority, Writer::u8);
        writer.sequence(message.sequence);
        writer.optional(CREATE_TIME, message.create_time, Writer::u64);
        writer.optional(DELIVERY, message.delivery, |writer, (attempt, ack_token)| {
            writer.u32(attempt);
            writer.string(ack_token);
        });
        writer.optional(PAYLOAD, message.payload, Writer::bytes);
    }

    /// Returns the body.
    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        self.0.finish()
    }
}

/// Decodes the response to a fetch.
///
/// # Errors
///
/// [`DecodeError`] if the body is malformed, or has too many items or headers.
pub fn decode_fetch(body: &[u8]) -> Result<FetchResponse<'_>, DecodeError> {
    let mut reader = Reader::open(body, BodyKind::Fetch)?;
    let position = FetchPosition {
        partition: reader.u32("partition")?,
        partition_id: reader.u64("partition_id")?,
        next_offset: reader.u64("next_offset")?,
        start_offset: reader.u64("start_offset")?,
        end_offset: reader.u64("end_offset")?,
    };
    Ok(FetchResponse { position, messages: reader.items(read_message)? })
}

/// Decodes the response to a pull.
///
/// # Errors
///
/// [`DecodeError`] if the body is malformed, or has too many items or headers.
pub fn decode_pull(body: &[u8]) -> Result<PullResponse<'_>, DecodeError> {
    let mut reader = Reader::open(body, BodyKind::Pull)?;
    reader.flags(GENERATION)?;
    let generation = reader.optional(GENERATION, "generation", Reader::u64)?;
    Ok(PullResponse { generation, messages: reader.items(read_message)? })
}

fn read_message<'a>(reader: &mut Reader<'a>) -> Result<StoredMessage<'a>, DecodeError> {
    reader.flags(KNOWN_FLAGS)?;
    Ok(StoredMessage {
        partition: reader.u32("partition")?,
        offset: reader.u64("offset")?,
        timestamp: reader.u64("timestamp")?,
        topic: reader.topic()?,
        id: reader.optional(ID, "id", Reader::string)?,
        key: reader.optional(KEY, "key", Reader::bytes)?,
        content_type: reader.optional(CONTENT_TYPE, "content_type", Reader::string)?,
        headers: reader.headers(Reader::nullable_bytes)?,
        deliver_at: reader.optional(DELIVER_AT, "deliver_at", Reader::u64)?,
        expires_at: reader.optional(EXPIRES_AT, "expires_at", Reader::u64)?,
        priority: reader.optional(PRIORITY, "priority", Reader::u8)?,
        sequence: reader.sequence()?,
        create_time: reader.optional(CREATE_TIME, "create_time", Reader::u64)?,
        delivery: read_delivery(reader)?,
        payload: reader.optional(PAYLOAD, "payload", Reader::bytes)?,
    })
}

fn read_delivery<'a>(reader: &mut Reader<'a>) -> Result<Option<(u32, &'a str)>, DecodeError> {
    let attempt = reader.optional(DELIVERY, "attempt", Reader::u32)?;
    Ok(attempt.zip(reader.optional(DELIVERY, "ack_token", Reader::string)?))
}
