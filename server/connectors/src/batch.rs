//! The messages that pass between a connector and its node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::streams::{Document, Tags};
use sprawl_core::tasks::connectors::InsertRecord;
use sprawl_schemas::{Notations, NumberUnits, WrittenNames};

/// The maximum number of messages and dead letters in a [`SourceBatch`].
pub const SOURCE_MESSAGES_MAX: usize = 1_000;
/// The maximum total [`SourceMessage::size`] of a [`SourceBatch`], in bytes.
pub const SOURCE_BYTES_MAX: usize = 1 << 20;
/// The maximum size of a source message's key, in bytes.
pub const KEY_BYTES_MAX: usize = 4_096;
/// The maximum size of a source's checkpoint, in bytes.
pub const CHECKPOINT_BYTES_MAX: usize = 256 << 10;

/// The batch size that a sink asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batching {
    /// The maximum number of messages.
    pub messages_max: usize,
    /// The maximum size of the payloads, in bytes. A batch holds at least one message.
    pub bytes_max: usize,
    /// The time that a partition's oldest unwritten message may wait for a full batch.
    pub linger: Duration,
}

/// Messages of one partition, in offset order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SinkBatch {
    /// The topic that holds the messages.
    pub topic: String,
    /// The partition that holds the messages.
    pub partition: u32,
    /// The start of the committed offset range.
    pub first_offset: u64,
    /// The end of the committed offset range, inclusive. Compaction may leave gaps in the range.
    pub last_offset: u64,
    /// For a batch of delayed messages, the time by which they were due, in milliseconds since the
    /// Unix epoch. The range of such a batch overlaps those of others.
    pub due_ms: Option<u64>,
    /// The messages.
    pub messages: Vec<SinkMessage>,
}

impl SinkBatch {
    /// Returns the record of this batch's inserts, for the connector with this id.
    #[must_use]
    pub fn insert_record(&self, connector: u64) -> InsertRecord {
        let messages = self.messages.iter().map(|one| (one.offset, one.timestamp_ms));
        InsertRecord::new(connector, self.series(), messages)
    }

    /// Identifies the series of batches to which this one belongs. Only the latest batch of a
    /// series is ever repeated. Each partition has a second series for its delayed messages.
    pub(crate) fn series(&self) -> u32 {
        if self.due_ms.is_some() { !self.partition } else { self.partition }
    }
}

/// A message for a sink.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SinkMessage {
    /// The message's offset.
    pub offset: u64,
    /// The message's time, in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// The message's key.
    pub key: Option<Bytes>,
    /// The payload, or `None` for a tombstone.
    pub payload: Option<Bytes>,
    /// The payload's media type.
    pub content_type: Option<String>,
    /// The message's headers.
    pub headers: Vec<(String, Bytes)>,
    /// The tags of the payload, for a sink with columns.
    pub tags: Tags,
    /// The notations of the payload's fields, for such a sink.
    pub notations: Option<Arc<Notations>>,
    /// The same for the key.
    pub key_notations: Option<Arc<Notations>>,
    /// The units that columns of numbers keep for the payload's times.
    pub number_units: Option<Arc<NumberUnits>>,
    /// The payload's fields that an older schema has written under another name, or not at all.
    pub written_names: WrittenNames,
}

impl SinkMessage {
    /// Replaces the payload by its decoded value.
    pub fn set_document(&mut self, document: Document<'_>) {
        let (json, tags) = document.into_parts();
        self.payload = Some(json.into());
        self.tags = tags;
    }
}

/// A message that a sink can never write. The node dead-letters it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The message's offset.
    pub offset: u64,
    /// One line of at most [`crate::REASON_BYTES_MAX`] bytes. It may quote the message, so it must
    /// not be logged.
    pub reason: String,
}

/// The result of one read of a source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceBatch {
    /// The messages and dead letters, in order.
    pub messages: Vec<SourceMessage>,
    /// The position after the messages. It may change although there are no messages; if it is
    /// unchanged, there is nothing to commit.
    pub checkpoint: Vec<u8>,
    /// Whether the node should read again without waiting.
    pub has_more: bool,
    /// The amount of the outside system's log that is still to be read, in bytes.
    pub lag_bytes: u64,
}

/// A message from a source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceMessage {
    /// The message's key.
    pub key: Option<String>,
    /// A JSON payload, or `None` for a tombstone.
    pub payload: Option<Bytes>,
    /// The message's headers.
    pub headers: Vec<(String, String)>,
    /// If set, the message is a dead letter for this reason, and its payload describes the change
    /// that the source could not convert.
    pub rejection: Option<String>,
}

impl SourceMessage {
    /// Returns the size of all fields plus an allowance for framing, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        const FRAMING_BYTES: usize = 64;
        let headers = self.headers.iter().map(|(name, value)| name.len() + value.len());
        let texts = self.key.iter().chain(&self.rejection).map(String::len);
        FRAMING_BYTES
            + self.payload.as_ref().map_or(0, Bytes::len)
            + headers.chain(texts).sum::<usize>()
    }
}
