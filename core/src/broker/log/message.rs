//! A message, as every protocol, task and reader sees it, and the facts that an append adds to it.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cluster::topic::TopicConfig;
use crate::ids::{IdHash, MessageId, Priority, ProducerId, Sequence};
use crate::records::{HEADER_OVERHEAD_BYTES, Reader, RecordView, Records};
use crate::time::WallTime;

/// A message. Appends between nodes and the rows of tasks hold its serialized form, which omits the
/// fields that only a publish or the log can set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Message {
    /// The message id. A message without one is not deduplicated by id.
    pub id: Option<MessageId>,
    /// Messages with the same key stay in order.
    pub key: Option<Bytes>,
    /// The payload's media type.
    pub content_type: Option<String>,
    /// The headers in their original order. Names may repeat, and values may be null.
    pub headers: Vec<(String, Option<Bytes>)>,
    /// The time at which the producer created the message.
    pub created: Option<WallTime>,
    /// The payload. See [`Self::is_tombstone`] for the meaning of `None`.
    pub payload: Option<Bytes>,
    /// Whether the message comes from a publish. It then has an id and a payload but no create
    /// time, and its key and header values are text.
    #[serde(skip)]
    pub is_published: bool,
    /// The producer's sequence number of a published message. A repeated number is a duplicate.
    #[serde(skip)]
    pub sequence: Option<Sequence>,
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

/// The options of one message in an append.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct AppendOptions {
    /// Time to live; `None` uses the topic's default.
    pub ttl: Option<Duration>,
    /// Delay before subscriptions receive the message.
    pub delay: Duration,
    /// Delivery priority.
    pub priority: Priority,
    /// Set if the message is the copy of a tombstone. No client can set it.
    pub tombstone_copy: Option<TombstoneCopy>,
}

impl AppendOptions {
    /// Returns the ttl or the retention that would remove a delayed message before it is due.
    #[must_use]
    pub fn lifetime_before_due(&self, config: &TopicConfig) -> Option<Duration> {
        let lifetime = [self.ttl.or(config.ttl), config.retention].into_iter().flatten().min()?;
        (!self.delay.is_zero() && lifetime <= self.delay).then_some(lifetime)
    }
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

/// A batch of a writer, as its entry records it.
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
    /// Whether the message deletes the key.
    pub is_tombstone: bool,
}

impl Message {
    /// A published message without a key or headers.
    #[must_use]
    pub fn published(id: MessageId, payload: impl Into<Bytes>) -> Self {
        Self { id: Some(id), payload: Some(payload.into()), is_published: true, ..Self::default() }
    }

    /// Converts headers whose values are text.
    #[must_use]
    pub fn text_headers(
        headers: impl IntoIterator<Item = (String, String)>,
    ) -> Vec<(String, Option<Bytes>)> {
        headers.into_iter().map(|(name, value)| (name, Some(value.into()))).collect()
    }

    /// The key, if the message has one that is text.
    #[must_use]
    pub fn text_key(&self) -> Option<&str> {
        str::from_utf8(self.key.as_ref()?).ok()
    }

    /// The payload, or no bytes if it is null.
    #[must_use]
    pub fn payload_bytes(&self) -> &[u8] {
        self.payload.as_deref().unwrap_or_default()
    }

    /// Whether the message deletes its key. It does so with a null payload, or with an empty one if
    /// it was published, because a publish cannot send null.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        let is_deletion = |payload: &Bytes| self.is_published && payload.is_empty();
        self.key.is_some() && self.payload.as_ref().is_none_or(is_deletion)
    }

    /// Whether the message has a key or a producer, and so must keep its order.
    #[must_use]
    pub fn is_ordered(&self) -> bool {
        self.key.is_some() || self.sequence.is_some()
    }

    /// The message's position in the key-hash space. It hashes the key, or else the producer, so
    /// that a producer's sequence stays in one partition, or else the id.
    #[must_use]
    pub fn slot(&self) -> u64 {
        self.ordered_slot().or_else(|| Some(self.id.as_ref()?.hash().slot())).unwrap_or_default()
    }

    /// The slot of the key, or else of the producer; `None` if the message has neither.
    pub(super) fn ordered_slot(&self) -> Option<u64> {
        let producer = || Some(self.sequence.as_ref()?.producer.as_str().as_bytes());
        Some(IdHash::of(self.key.as_deref().or_else(producer)?).slot())
    }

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
    pub fn messages(&self) -> impl Iterator<Item = Message> {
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
            let key = share(record.key);
            let payload = share(record.value);
            Message { key, headers, created, payload, ..Message::default() }
        })
    }
}
