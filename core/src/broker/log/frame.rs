//! The two stored frames of a message, which hold everything but its payload. Only this module
//! knows that there are two.
//!
//! - A published message has an [`Envelope`]: its id, text key, sequence number, content type and
//!   text headers.
//! - Any other message has the binary frame: its optional id, key and content type, its headers,
//!   its create time, and whether it has a payload or is the copy of a tombstone. In an entry of
//!   its own that ends a writer's batch, the frame also holds the writer's id, epoch and first
//!   sequence number, and the message count.

use std::borrow::Cow;

use bytes::{BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::message::{Message, TombstoneCopy, WriterBatch};
use crate::ids::{MessageId, NUMBER_MAX, Offset, Sequence};
use crate::time::WallTime;
use crate::wire::{self, BadFrame};

/// A message with an envelope.
pub(super) const KIND_PUBLISHED: u8 = 1;
/// A message with the binary frame, which ends its batch.
pub(super) const KIND_BINARY: u8 = 3;
/// A message with the binary frame, whose batch continues with the next entry.
pub(super) const KIND_CONTINUED: u8 = 4;

/// The position of a message in an atomic batch that has one entry for each of its messages.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum BatchPosition {
    /// The batch continues with the next entry.
    Continued,
    /// The entry ends the batch, and names the batch's writer if it has one.
    Last(Option<Box<WriterBatch>>),
}

/// The frame of a published message. Nodes also forward a publish in this form.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Envelope {
    pub(crate) id: MessageId,
    pub(crate) key: Option<String>,
    sequence: Option<Sequence>,
    content_type: Option<String>,
    pub(crate) headers: Vec<(String, String)>,
}

/// The frame of a message, ready to be encoded.
pub(super) enum Frame<'a> {
    Published(BorrowedEnvelope<'a>),
    Binary(BinaryFrame<'a>, u8),
}

/// Encodes like an [`Envelope`].
#[derive(Serialize)]
pub(super) struct BorrowedEnvelope<'a> {
    id: &'a MessageId,
    key: Option<&'a str>,
    sequence: &'a Option<Sequence>,
    content_type: &'a Option<String>,
    headers: Vec<(&'a str, &'a str)>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct BinaryFrame<'a> {
    id: Cow<'a, Option<MessageId>>,
    key: Cow<'a, Option<Bytes>>,
    content_type: Cow<'a, Option<String>>,
    headers: Cow<'a, [(String, Option<Bytes>)]>,
    created: Option<WallTime>,
    content: Content,
    batch: Option<Cow<'a, WriterBatch>>,
}

/// The kind of payload after a binary frame. The order of the variants is the format.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Content {
    Null,
    Payload,
    /// A null payload, from feature level 11.
    TombstoneCopy(TombstoneCopy),
}

impl BatchPosition {
    /// The position of a message that no other entry depends on.
    pub const ALONE: Self = Self::Last(None);
}

impl Envelope {
    /// The envelope of a message, unless it needs the binary frame.
    pub(crate) fn of(message: &Message) -> Option<Self> {
        let BorrowedEnvelope { id, key, sequence, content_type, headers } =
            BorrowedEnvelope::of(message)?;
        let headers = headers.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
        Some(Self {
            id: id.clone(),
            key: key.map(str::to_owned),
            sequence: sequence.clone(),
            content_type: content_type.clone(),
            headers: headers.collect(),
        })
    }

    pub(crate) fn into_message(self, payload: Bytes) -> Message {
        let Self { id, key, sequence, content_type, headers } = self;
        let key = key.map(Bytes::from);
        let headers = Message::text_headers(headers);
        Message { key, sequence, content_type, headers, ..Message::published(id, payload) }
    }
}

impl<'a> Frame<'a> {
    pub(super) fn of(message: &'a Message, position: &'a BatchPosition) -> Self {
        let (kind, batch) = match position {
            BatchPosition::Continued => (KIND_CONTINUED, None),
            BatchPosition::Last(batch) => (KIND_BINARY, batch.as_deref()),
        };
        if *position == BatchPosition::ALONE
            && let Some(envelope) = BorrowedEnvelope::of(message)
        {
            return Self::Published(envelope);
        }
        let frame = BinaryFrame {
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
            batch: batch.map(Cow::Borrowed),
        };
        Self::Binary(frame, kind)
    }

    pub(super) fn kind(&self) -> u8 {
        match self {
            Self::Published(_) => KIND_PUBLISHED,
            Self::Binary(_, kind) => *kind,
        }
    }

    pub(super) fn put(&self, to: &mut impl BufMut) {
        match self {
            Self::Published(envelope) => wire::encode_into(envelope, to),
            Self::Binary(frame, _) => wire::encode_into(frame, to),
        }
    }
}

impl<'a> BorrowedEnvelope<'a> {
    fn of(message: &'a Message) -> Option<Self> {
        if !message.is_published || message.payload.is_none() || message.created.is_some() {
            return None;
        }
        let key = message.key.as_deref().map(str::from_utf8).transpose().ok()?;
        let headers = message.headers.iter().map(|(name, value)| {
            let text = str::from_utf8(value.as_ref()?).ok()?;
            Some((name.as_str(), text))
        });
        Some(Self {
            id: message.id.as_ref()?,
            key,
            sequence: &message.sequence,
            content_type: &message.content_type,
            headers: headers.collect::<Option<_>>()?,
        })
    }
}

/// Decodes the message at `offset`. Also returns the writer's batch that it ends, if any.
pub(super) fn decode_message(
    kind: u8,
    frame: &[u8],
    payload: Bytes,
    offset: Offset,
) -> Result<(Message, Option<Box<WriterBatch>>), BadFrame> {
    if kind == KIND_PUBLISHED {
        return Ok((wire::decode::<Envelope>(frame)?.into_message(payload), None));
    }
    let frame: BinaryFrame<'_> = wire::decode(frame)?;
    let has_payload = frame.content == Content::Payload;
    if !has_payload && !payload.is_empty() {
        return Err(BadFrame::Malformed("bytes follow a null payload".to_owned()));
    }
    let is_valid = |batch: &WriterBatch| {
        kind != KIND_CONTINUED
            && (1..=offset.0 + 1).contains(&batch.count.into())
            && batch.writer.sequence <= NUMBER_MAX
    };
    if !frame.batch.as_deref().is_none_or(is_valid) {
        return Err(BadFrame::Malformed("invalid writer batch".to_owned()));
    }
    let message = Message {
        id: frame.id.into_owned(),
        key: frame.key.into_owned(),
        content_type: frame.content_type.into_owned(),
        headers: frame.headers.into_owned(),
        created: frame.created,
        payload: has_payload.then_some(payload),
        is_published: false,
        sequence: None,
        tombstone_copy: match frame.content {
            Content::TombstoneCopy(copy) => Some(copy),
            Content::Null | Content::Payload => None,
        },
    };
    Ok((message, frame.batch.map(|batch| Box::new(batch.into_owned()))))
}
