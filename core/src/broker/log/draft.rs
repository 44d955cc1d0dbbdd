//! A message as a client publishes it, with its options.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::entry::{ENVELOPE_BYTES, HEADER_BYTES};
use super::message::ExtendedMessage;
use crate::ids::{MessageId, Offset, Priority, Sequence, Source, TopicName};
use crate::time::WallTime;

/// A message as published by a client, before it is appended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Draft {
    /// The message's id, key and other metadata.
    pub envelope: Envelope,
    /// The payload, which may be empty.
    pub payload: Bytes,
}

impl Draft {
    /// An upper estimate of the encoded entry's size.
    pub(crate) fn estimated_size(&self) -> usize {
        let Envelope { id, key, sequence, content_type, headers } = &self.envelope;
        let texts = [key, content_type].into_iter().flatten().map(String::len).sum::<usize>();
        let producer = sequence.as_ref().map_or(0, |one| one.producer.as_str().len());
        let of = |(name, value): &(String, String)| name.len() + value.len() + 10;
        let envelope = id.as_str().len() + texts + producer + headers.iter().map(of).sum::<usize>();
        HEADER_BYTES + 4 + ENVELOPE_BYTES + envelope + self.payload.len()
    }
}

impl From<Draft> for ExtendedMessage {
    /// Converts a message without loss, except for its producer's sequence number.
    fn from(draft: Draft) -> Self {
        let Envelope { id, key, sequence: _, content_type, headers } = draft.envelope;
        let headers = headers.into_iter().map(|(name, value)| (name, Some(value.into()))).collect();
        let key = key.map(Bytes::from);
        let payload = Some(draft.payload);
        Self {
            id: Some(id),
            key,
            content_type,
            headers,
            created: None,
            payload,
            tombstone_copy: None,
        }
    }
}

/// Per-message options for storage and delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PublishOptions {
    /// Time to live; `None` uses the topic's default.
    pub ttl: Option<Duration>,
    /// Delay before subscriptions receive the message.
    pub delay: Duration,
    /// Delivery priority.
    pub priority: Priority,
    /// If set, the message is stored only if it would get this offset.
    pub expected: Option<Offset>,
    /// Set if the message is the copy of a dead letter. No client can set it. It is boxed, because
    /// it is rare and every publish carries these options.
    pub redrive: Option<Box<RedriveConditions>>,
}

/// The conditions on which a leader stores the copy of a dead letter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RedriveConditions {
    /// The period of the redrive's claim (rule S7a).
    pub period: Option<Period>,
    /// The partition that the redrive has searched for the copy's key, up to the expected offset.
    /// That offset may then pass over messages with other keys (rule F7c).
    pub searched_partition: Option<u32>,
}

/// The cluster times at which leaders accept the copies of one redrive. This is a stored form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Period {
    /// The first time.
    pub from: WallTime,
    /// The last time.
    pub until: WallTime,
}

/// A request to publish one message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PublishRequest {
    /// The publishing client.
    pub source: Source,
    /// The topic, which may be created automatically.
    pub topic: TopicName,
    /// The message.
    pub draft: Draft,
    /// The publish options.
    pub options: PublishOptions,
}

/// A message's metadata: everything but its payload.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Envelope {
    /// The message id. A repeated id within the dedup window is a duplicate.
    pub id: MessageId,
    /// Messages with the same key stay in order. The partition is chosen by the key, else by the
    /// producer, else by the id.
    pub key: Option<String>,
    /// The producer's sequence number, if any. A repeated number is a duplicate.
    pub sequence: Option<Sequence>,
    /// The payload's media type, if the client gave one.
    pub content_type: Option<String>,
    /// The headers, in their original order.
    pub headers: Vec<(String, String)>,
}
