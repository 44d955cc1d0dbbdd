//! The extended message: binary keys and headers, a null payload and a create time.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{MessageId, ProducerId};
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

impl ExtendedMessage {
    /// The size of the message's variable parts in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers: usize = self.headers.iter().map(|(name, value)| name.len() + len(value)).sum();
        let id = self.id.as_ref().map_or(0, |id| id.as_str().len());
        let content_type = self.content_type.as_ref().map_or(0, String::len);
        id + len(&self.key) + content_type + headers + len(&self.payload)
    }
}
