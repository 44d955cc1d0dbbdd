//! The extended message: binary keys and headers, a null payload and a create time.
//!
//! The frame of an extended message holds its optional id, key and content type, its headers, its
//! create time, and whether it has a payload or is the copy of a tombstone. In the last entry of a
//! writer's batch, it also holds the writer's id, epoch and first sequence number, and the message
//! count.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{MessageId, NUMBER_MAX, Offset, ProducerId};
use crate::records::{HEADER_OVERHEAD_BYTES, Reader, RecordView, Records};
use crate::time::WallTime;

/// A message in the extended form. Every message that a publish stores can be read in this form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ExtendedMessage {
    /// The message id. A message without one does not enter the dedup window.
    pub id: Option<MessageId>,
    /// The key.
    pub key: Option<Bytes>,
    /// The payload's media type.
    pub content_type: Option<String>,
    /// The headers in their original order. Names may repeat, and values may be null.
    pub headers: Vec<(String, Option<Bytes>)>,
    /// The time at which the producer created the message.
    pub created: Option<WallTime>,
    /// The payload. In a compacted topic, `None` deletes the key.
    pub payload: Option<Bytes>,
    /// Set on a stored message that is the copy of a tombstone. An append ignores this field, and
    /// takes the value from [`AppendOptions`].
    #[serde(skip)]
    pub tombstone_copy: Option<TombstoneCopy>,
}

/// The kind of a tombstone that a node has copied from another partition (rule V13). This is a
/// stored form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TombstoneCopy {
    /// Subscriptions and sinks need it. SQL skips it: it reads the original after the deleted
    /// value (rule F4c), and the key's next value can be older than the copy.
    Needed,
    /// It would only endanger the key's next value, so every reader that obeys barriers skips it.
    Redundant,
}

/// The options of one message in an append. No client can set them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct AppendOptions {
    /// Time to live; `None` uses the topic's default.
    pub ttl: Option<Duration>,
    /// Set if the message is the copy of a tombstone.
    pub tombstone_copy: Option<TombstoneCopy>,
}

/// A writer's identity, and its sequence number for the first message of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WriterSequence {
    /// The writer.
    pub id: ProducerId,
    /// The writer's epoch. A higher epoch fences all lower ones, and starts at sequence 0.
    pub epoch: u64,
    /// The sequence number of the first message. Each message takes one number.
    pub sequence: u64,
}

/// An entry's position in its atomic batch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum BatchPosition {
    /// The batch continues with the next entry.
    Continued,
    /// The entry ends the batch, and names the batch's writer if it has one.
    Last(Option<Box<WriterBatch>>),
}

/// A batch of a writer, as recorded in its last entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WriterBatch {
    /// The writer, and the sequence number of the first message.
    pub writer: WriterSequence,
    /// The number of messages; at least one.
    pub count: u32,
}

/// A message's key, for compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageKey {
    /// The key.
    pub key: Bytes,
    /// Whether the message deletes the key: a published message does so with an empty payload, an
    /// extended message with a null payload.
    pub is_tombstone: bool,
}

/// The stored form of an extended message, without its payload.
#[derive(Serialize, Deserialize)]
pub(super) struct ExtendedFrame<'a> {
    id: Cow<'a, Option<MessageId>>,
    key: Cow<'a, Option<Bytes>>,
    content_type: Cow<'a, Option<String>>,
    headers: Cow<'a, [(String, Option<Bytes>)]>,
    created: Option<WallTime>,
    content: Content,
    batch: Option<Cow<'a, WriterBatch>>,
}

/// The kind of payload after an extended message's frame. The order of the variants is the format.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Content {
    Null,
    Payload,
    /// A null payload, from feature level 11.
    TombstoneCopy(TombstoneCopy),
}

impl<'a> ExtendedFrame<'a> {
    pub(super) fn of(message: &'a ExtendedMessage, position: &'a BatchPosition) -> Self {
        Self {
            id: Cow::Borrowed(&message.id),
            key: Cow::Borrowed(&message.key),
            content_type: Cow::Borrowed(&message.content_type),
            headers: Cow::Borrowed(&message.headers),
            created: message.created,
            content: match (&message.payload, message.tombstone_copy) {
                (Some(_), _) => Content::Payload,
                (None, Some(copy)) => Content::TombstoneCopy(copy),
                (None, None) => Content::Null,
            },
            batch: match position {
                BatchPosition::Last(batch) => batch.as_deref().map(Cow::Borrowed),
                BatchPosition::Continued => None,
            },
        }
    }

    /// Combines the frame with the other parts of the entry at `offset`.
    pub(super) fn open(
        self,
        payload: Bytes,
        is_continued: bool,
        offset: Offset,
    ) -> Result<(ExtendedMessage, BatchPosition), &'static str> {
        let has_payload = self.content == Content::Payload;
        if !has_payload && !payload.is_empty() {
            return Err("bytes follow a null payload");
        }
        let is_valid = |batch: &WriterBatch| {
            (1..=offset.0 + 1).contains(&batch.count.into()) && batch.writer.sequence <= NUMBER_MAX
        };
        let position = match self.batch.map(Cow::into_owned) {
            None if is_continued => BatchPosition::Continued,
            Some(batch) if is_continued || !is_valid(&batch) => return Err("invalid writer batch"),
            batch => BatchPosition::Last(batch.map(Box::new)),
        };
        let message = ExtendedMessage {
            id: self.id.into_owned(),
            key: self.key.into_owned(),
            content_type: self.content_type.into_owned(),
            headers: self.headers.into_owned(),
            created: self.created,
            payload: has_payload.then_some(payload),
            tombstone_copy: match self.content {
                Content::TombstoneCopy(copy) => Some(copy),
                Content::Null | Content::Payload => None,
            },
        };
        Ok((message, position))
    }
}

impl ExtendedMessage {
    /// The size of the message's variable parts in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers: usize = self
            .headers
            .iter()
            .map(|(name, value)| name.len() + len(value) + HEADER_OVERHEAD_BYTES)
            .sum();
        let id = self.id.as_ref().map_or(0, |id| id.as_str().len());
        let content_type = self.content_type.as_ref().map_or(0, String::len);
        id + len(&self.key) + content_type + headers + len(&self.payload)
    }
}

impl Records {
    /// Decodes the records. Their keys, values and header values share one buffer.
    pub fn messages(&self) -> impl Iterator<Item = ExtendedMessage> {
        let mut reader = Reader(&self.plain);
        let share = |bytes: Option<&[u8]>| bytes.map(|bytes| self.plain.slice_ref(bytes));
        (0..self.summary().count).map(move |index| {
            let record = RecordView::read(&mut reader, self.base_timestamp, index);
            let mut record = record.expect("the records were validated");
            let headers = (0..record.headers).map(|_| {
                let (name, value) = record.next_header().expect("the headers were validated");
                (name.to_owned(), share(value))
            });
            let headers = headers.collect();
            let created = record.created;
            ExtendedMessage {
                id: None,
                key: share(record.key),
                content_type: None,
                headers,
                created,
                payload: share(record.value),
                tombstone_copy: None,
            }
        })
    }
}
