//! The atomic append: a batch that one partition stores whole and contiguously, or not at all.

use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer, Serialize};

use crate::broker::log::{
    AppendOptions, Message, PACK_MESSAGE_BYTES_MAX, PAYLOAD_BYTES_MAX, RedriveConditions,
    WriterSequence,
};
use crate::error::AppendError;
use crate::ids::{Epoch, NUMBER_MAX, Offset, Source};
use crate::wire::tagged;

/// The maximum size of an atomic batch in bytes, with payloads, keys and headers.
pub const APPEND_BATCH_BYTES_MAX: usize = PACK_MESSAGE_BYTES_MAX;
/// The maximum number of messages in an atomic batch.
pub const APPEND_BATCH_MESSAGES_MAX: usize = 10_000;
/// The extra bytes that a partition accepts in a batch of one message. Dead-lettering and redrive
/// replace the id and their own headers, so repeating them adds less than this in total.
const HEADROOM_BYTES: usize = 4 << 10;

/// A batch to append atomically.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AppendBatch {
    /// The appending client.
    #[serde(deserialize_with = "decode_source")]
    pub source: Source,
    /// The messages; at least one.
    #[serde(with = "tagged::compact")]
    pub messages: Vec<Message>,
    /// The writer and the sequence number of the first message. It makes the append idempotent.
    pub writer: Option<WriterSequence>,
    /// If set, the batch is stored only if its first message gets this offset.
    pub expected_offset: Option<Offset>,
    /// If set, the batch is stored only in this leader epoch of the partition.
    pub leader_epoch: Option<Epoch>,
    /// Set if the only message is the copy of a dead letter. No client can set it.
    #[serde(default, with = "tagged::only")]
    pub redrive: Option<RedriveConditions>,
    /// The options of each message, or an empty list if no message has any.
    #[serde(default, with = "tagged::only")]
    pub options: Vec<AppendOptions>,
}

/// The position of a stored batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Appended {
    /// The offset of the first message.
    pub first: Offset,
    /// Whether an earlier request stored the batch.
    pub duplicate: bool,
}

impl AppendBatch {
    /// A batch without a writer, conditions or options.
    #[must_use]
    pub fn new(source: Source, messages: Vec<Message>) -> Self {
        Self {
            source,
            messages,
            writer: None,
            expected_offset: None,
            leader_epoch: None,
            redrive: None,
            options: Vec::new(),
        }
    }

    /// The size that counts towards [`APPEND_BATCH_BYTES_MAX`].
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.messages.iter().map(Message::bytes).sum()
    }

    /// Checks a batch of new messages. Unlike [`Self::validate`], it allows no headroom, so that
    /// each message can later be dead-lettered and redriven (rule A7).
    ///
    /// # Errors
    ///
    /// Returns the first rule that the batch breaks.
    pub fn validate_new(&self) -> Result<(), AppendError> {
        self.validate_with(0)
    }

    /// Checks the rules that do not depend on the partition.
    ///
    /// # Errors
    ///
    /// Returns the first rule that the batch breaks.
    pub fn validate(&self) -> Result<(), AppendError> {
        self.validate_with(if self.messages.len() == 1 { HEADROOM_BYTES } else { 0 })
    }

    fn validate_with(&self, headroom: usize) -> Result<(), AppendError> {
        let count = self.messages.len();
        if count == 0 {
            return Err(AppendError::Empty);
        }
        if count > APPEND_BATCH_MESSAGES_MAX {
            return Err(AppendError::TooManyMessages(APPEND_BATCH_MESSAGES_MAX as u64));
        }
        // The node's own appends include the dead letters of large Kafka records.
        let is_exempt = headroom > 0 && is_one_large_payload(&self.messages, headroom);
        if self.bytes() > APPEND_BATCH_BYTES_MAX + headroom && !is_exempt {
            return Err(AppendError::TooLarge(APPEND_BATCH_BYTES_MAX as u64));
        }
        let times = self.messages.iter().filter_map(|message| Some(message.created?.0));
        let next = self.writer.as_ref().map(|writer| writer.sequence.saturating_add(count as u64));
        if times.chain(next).any(|number| number > NUMBER_MAX) {
            return Err(AppendError::OutOfRange);
        }
        let mut seen = BTreeSet::new();
        let mut ids = self.messages.iter().filter_map(|message| message.id.as_ref());
        match ids.find(|id| !seen.insert(id.as_str())) {
            Some(id) => Err(AppendError::RepeatedId(id.clone())),
            None => Ok(()),
        }
    }

    /// Whether a message has an option that nodes cannot send at feature level 10.
    pub(super) fn needs_level_11(&self) -> bool {
        let only_ttl = |it: &AppendOptions| AppendOptions { ttl: it.ttl, ..Default::default() };
        self.options.iter().any(|options| *options != only_ttl(options))
    }

    /// Whether the partition recognizes a retry: by the writer, or else by the ids of all messages.
    pub(crate) fn is_idempotent(&self) -> bool {
        self.writer.is_some() || self.messages.iter().all(|message| message.id.is_some())
    }
}

/// Whether a batch is one message that fits an entry, and that fits a batch without its payload.
pub(crate) fn is_one_large_payload(messages: &[Message], headroom: usize) -> bool {
    let [message] = messages else { return false };
    let bytes = message.bytes();
    let payload = message.payload.as_ref().map_or(0, |it| it.len());
    bytes <= PAYLOAD_BYTES_MAX + headroom && bytes - payload <= APPEND_BATCH_BYTES_MAX + headroom
}

/// Decodes a source. It is a hash, so unlike a counter it may exceed [`NUMBER_MAX`].
fn decode_source<'de, D: Deserializer<'de>>(from: D) -> Result<Source, D::Error> {
    u64::deserialize(from).map(Source)
}
