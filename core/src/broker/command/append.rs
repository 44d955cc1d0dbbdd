//! The atomic append: a batch that one partition stores whole and contiguously, or not at all.

use serde::{Deserialize, Serialize};

use crate::broker::log::{ExtendedMessage, WriterSequence};
use crate::ids::{Epoch, Offset, Source};

/// The maximum size of an atomic batch in bytes, with payloads, keys and headers.
pub const APPEND_BATCH_BYTES_MAX: usize = 8 << 20;
/// The maximum number of messages in an atomic batch.
pub const APPEND_BATCH_MESSAGES_MAX: usize = 10_000;

/// A batch to append atomically.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AppendBatch {
    /// The appending client.
    pub source: Source,
    /// The messages; at least one.
    pub messages: Vec<ExtendedMessage>,
    /// The writer and the sequence number of the first message. It makes the append idempotent.
    pub writer: Option<WriterSequence>,
    /// If set, the batch is stored only if its first message gets this offset.
    pub expected_offset: Option<Offset>,
    /// If set, the batch is stored only in this leader epoch of the partition.
    pub leader_epoch: Option<Epoch>,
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
    /// The size that counts towards [`APPEND_BATCH_BYTES_MAX`].
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.messages.iter().map(ExtendedMessage::bytes).sum()
    }

    pub(super) fn is_idempotent(&self) -> bool {
        self.writer.is_some()
    }
}
