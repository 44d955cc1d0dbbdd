//! The body of a publish request.

use super::error::DecodeError;
use super::layout::{BodyKind, CONTENT_TYPE, ID, KEY, PRIORITY};
use super::reader::Reader;
use super::writer::Writer;

const DELAY: u16 = 0x020;
const TTL: u16 = 0x040;
const EXPECTED_OFFSET: u16 = 0x200;
const KNOWN_FLAGS: u16 = 0x3ff;
/// Approximate size of an item without its payload, for preallocating the body.
const METADATA_BYTES: usize = 64;

/// A message to publish.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PublishItem<'a> {
    /// The topic name.
    pub topic: &'a str,
    /// The deduplication id. The broker generates one if it is absent.
    pub id: Option<&'a str>,
    /// The key. Messages with the same key stay in order.
    pub key: Option<&'a str>,
    /// The media type of the payload.
    pub content_type: Option<&'a str>,
    /// The header names and values, in order.
    pub headers: Vec<(&'a str, &'a str)>,
    /// The delay before delivery to subscriptions, in milliseconds.
    pub delay_ms: Option<u64>,
    /// The time to live, in milliseconds. Defaults to the topic's `ttl`.
    pub ttl_ms: Option<u64>,
    /// The delivery priority, from 0 to 9. Defaults to 4.
    pub priority: Option<u8>,
    /// The producer's name and its sequence number.
    pub sequence: Option<(&'a str, u64)>,
    /// The offset that the message must get; otherwise it is not stored.
    pub expected_offset: Option<u64>,
    /// The payload, which may be empty.
    pub payload: &'a [u8],
}

/// Encodes a publish request.
///
/// # Panics
///
/// If a field has 4 GiB or more.
#[must_use]
pub fn encode_publish(items: &[PublishItem<'_>]) -> Vec<u8> {
    let capacity = items.iter().map(|item| item.payload.len() + METADATA_BYTES).sum();
    let mut writer = Writer::new(BodyKind::Publish, capacity);
    for item in items {
        writer.begin_item();
        writer.flags(0);
        writer.topic(item.topic);
        writer.optional(ID, item.id, Writer::string);
        writer.optional(KEY, item.key, Writer::string);
        writer.optional(CONTENT_TYPE, item.content_type, Writer::string);
        writer.headers(&item.headers, Writer::string);
        writer.optional(DELAY, item.delay_ms, Writer::u64);
        writer.optional(TTL, item.ttl_ms, Writer::u64);
        writer.optional(PRIORITY, item.priority, Writer::u8);
        writer.sequence(item.sequence);
        writer.optional(EXPECTED_OFFSET, item.expected_offset, Writer::u64);
        writer.bytes(item.payload);
    }
    writer.finish()
}

/// Decodes a publish request.
///
/// # Errors
///
/// [`DecodeError`] if the body is malformed, or has too many items or headers.
pub fn decode_publish(body: &[u8]) -> Result<Vec<PublishItem<'_>>, DecodeError> {
    Reader::open(body, BodyKind::Publish)?.items(read_item)
}

fn read_item<'a>(reader: &mut Reader<'a>) -> Result<PublishItem<'a>, DecodeError> {
    reader.flags(KNOWN_FLAGS)?;
    Ok(PublishItem {
        topic: reader.topic()?,
        id: reader.optional(ID, "id", Reader::string)?,
        key: reader.optional(KEY, "key", Reader::string)?,
        content_type: reader.optional(CONTENT_TYPE, "content_type", Reader::string)?,
        headers: reader.headers(Reader::string)?,
        delay_ms: reader.optional(DELAY, "delay", Reader::u64)?,
        ttl_ms: reader.optional(TTL, "ttl", Reader::u64)?,
        priority: reader.optional(PRIORITY, "priority", Reader::u8)?,
        sequence: reader.sequence()?,
        expected_offset: reader.optional(EXPECTED_OFFSET, "expected_offset", Reader::u64)?,
        payload: reader.bytes("payload")?,
    })
}
