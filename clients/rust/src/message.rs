//! Messages to publish, received messages, and their trace context.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, SystemTime};

use bytes::Bytes;

use crate::error::{Error, require};
use crate::keyring::{DecryptionError, Keyring};

const HEADERS_MAX: usize = 100;
const PRIORITY_MAX: u8 = 9;
/// The highest payload limit that a node can be given.
const PAYLOAD_BYTES_MAX: usize = 64 << 20;
/// The limit for the other fields together, which keeps every length within its encoding.
const METADATA_BYTES_MAX: usize = 64 << 20;
/// The most bytes that the flags, lengths and numbers of a message take in a request.
const FRAMING_BYTES: usize = 43;
const TRACEPARENT: &str = "traceparent";
const TRACESTATE: &str = "tracestate";

/// A message to publish.
#[derive(Clone)]
#[must_use]
pub struct Message {
    pub(crate) topic: String,
    /// `None` for a tombstone.
    pub(crate) payload: Option<Bytes>,
    /// Empty for no key.
    pub(crate) key: String,
    /// Empty until the producer generates one.
    pub(crate) id: String,
    pub(crate) content_type: Option<String>,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) delay: Option<Duration>,
    pub(crate) deliver_at: Option<SystemTime>,
    pub(crate) ttl: Option<Duration>,
    pub(crate) priority: Option<u8>,
}

/// The position of a stored message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Receipt {
    /// The id of the message.
    pub id: String,
    /// The partition.
    pub partition: u32,
    /// The offset in the partition.
    pub offset: u64,
    /// Whether an earlier attempt or message with this id was stored at this offset.
    pub is_duplicate: bool,
}

/// The W3C trace context of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// The `traceparent` header.
    pub traceparent: String,
    /// The `tracestate` header.
    pub tracestate: Option<String>,
}

/// A header of a received message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The name.
    pub name: String,
    /// The value, or `None` if it is null.
    pub value: Option<Bytes>,
}

/// The content and position of a received message.
#[derive(Clone)]
pub struct ReceivedMessage {
    /// The id, unless the message was appended without one.
    pub id: Option<String>,
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The offset in the partition.
    pub offset: u64,
    /// The key, which may hold any bytes.
    pub key: Option<Bytes>,
    /// The media type of the payload.
    pub content_type: Option<String>,
    /// The headers in their stored order. Names may repeat.
    pub headers: Vec<Header>,
    /// The priority, from 0 to 9.
    pub priority: u8,
    /// The number of this delivery, starting at 1.
    pub attempt: u32,
    /// The time at which the message was stored.
    pub timestamp: SystemTime,
    /// The time at which its producer created the message.
    pub create_time: Option<SystemTime>,
    /// The end of the message's delay.
    pub deliver_at: Option<SystemTime>,
    /// The end of the message's TTL.
    pub expires_at: Option<SystemTime>,
    /// The producer name and the sequence number, if the message was published with them.
    pub producer: Option<(String, u64)>,
    pub(crate) payload: Result<Option<Bytes>, DecryptionError>,
}

impl Message {
    /// Creates a message without a key.
    pub fn new(topic: impl Into<String>, payload: impl Into<Bytes>) -> Self {
        Self { payload: Some(payload.into()), ..Self::tombstone(topic, "") }
    }

    /// Creates a message that deletes `key` from a compacted topic. It is never encrypted.
    pub fn tombstone(topic: impl Into<String>, key: impl Into<String>) -> Self {
        Self {
            topic: topic.into(),
            payload: None,
            key: key.into(),
            id: String::new(),
            content_type: None,
            headers: BTreeMap::new(),
            delay: None,
            deliver_at: None,
            ttl: None,
            priority: None,
        }
    }

    /// Sets the key, which keeps messages in order. The empty string means no key.
    pub fn key(self, key: impl Into<String>) -> Self {
        Self { key: key.into(), ..self }
    }

    /// Sets the id, which deduplicates the message. By default, the producer generates one.
    pub fn id(self, id: impl Into<String>) -> Self {
        Self { id: id.into(), ..self }
    }

    /// Sets the media type of the payload.
    pub fn content_type(self, content_type: impl Into<String>) -> Self {
        Self { content_type: Some(content_type.into()), ..self }
    }

    /// Sets a header. A message has at most 100.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.insert(name.into(), value.into());
        self
    }

    /// Sets the time before which the message is not delivered.
    pub fn delay(self, delay: Duration) -> Self {
        Self { delay: Some(delay).filter(|delay| !delay.is_zero()), deliver_at: None, ..self }
    }

    /// Schedules the message for a time on this machine's clock, instead of after a delay.
    pub fn deliver_at(self, time: SystemTime) -> Self {
        Self { deliver_at: Some(time), delay: None, ..self }
    }

    /// The delay for a request that is sent now.
    pub(crate) fn remaining_delay(&self) -> Option<Duration> {
        self.delay.or_else(|| self.deliver_at?.duration_since(SystemTime::now()).ok())
    }

    /// Sets the time after which the message is no longer delivered.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    /// Sets the priority, from 0 to 9. The default is 4.
    pub fn priority(self, priority: u8) -> Self {
        Self { priority: Some(priority), ..self }
    }

    /// Adds a trace context, unless the message has a `traceparent`: the `tracestate` would then
    /// belong to another trace.
    pub fn trace_context(mut self, context: TraceContext) -> Self {
        if context.traceparent.is_empty() || self.has_header(TRACEPARENT) {
            return self;
        }
        if let Some(state) = context.tracestate.filter(|state| !state.is_empty())
            && !self.has_header(TRACESTATE)
        {
            self = self.header(TRACESTATE, state);
        }
        self.header(TRACEPARENT, context.traceparent)
    }

    /// Rejects a message that cannot be encoded, or that would fail its whole batch.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        let headers = self.headers.len();
        let bytes = self.payload_bytes().len();
        let priority = self.priority.unwrap_or_default();
        require(!self.topic.is_empty(), format_args!("the topic is empty"))?;
        require(
            self.payload.is_some() || !self.key.is_empty(),
            format_args!("a tombstone needs a key"),
        )?;
        require(
            priority <= PRIORITY_MAX,
            format_args!("the priority is {priority}; expected 0 to {PRIORITY_MAX}"),
        )?;
        require(
            headers <= HEADERS_MAX,
            format_args!("the message has {headers} headers; the limit is {HEADERS_MAX}"),
        )?;
        require(
            bytes <= PAYLOAD_BYTES_MAX,
            format_args!("the payload has {bytes} bytes; the limit is {PAYLOAD_BYTES_MAX}"),
        )?;
        require(
            self.size() - bytes <= METADATA_BYTES_MAX,
            format_args!("the key, id and headers exceed {METADATA_BYTES_MAX} bytes"),
        )
    }

    pub(crate) fn encrypt(&mut self, keyring: &Keyring) -> Result<(), Error> {
        if let Some(payload) = &mut self.payload {
            *payload = keyring.encrypt(payload, self.key.as_bytes())?.into();
        }
        Ok(())
    }

    pub(crate) fn payload_bytes(&self) -> &[u8] {
        self.payload.as_deref().unwrap_or_default()
    }

    /// Returns an upper bound for the size of the message in a request.
    pub(crate) fn size(&self) -> usize {
        let headers = self.headers.iter().map(|(name, value)| 8 + name.len() + value.len());
        let content_type = self.content_type.as_ref().map_or(0, String::len);
        let names = self.topic.len() + self.id.len() + self.key.len() + content_type;
        FRAMING_BYTES + names + headers.sum::<usize>() + self.payload_bytes().len()
    }

    fn has_header(&self, wanted: &str) -> bool {
        self.headers.keys().any(|name| name.eq_ignore_ascii_case(wanted))
    }
}

impl ReceivedMessage {
    /// Returns the payload, which is empty if it is null.
    ///
    /// # Errors
    ///
    /// The reason that the consumer's keyring rejects the message. It can still be settled.
    pub fn payload(&self) -> Result<&[u8], DecryptionError> {
        match &self.payload {
            Ok(payload) => Ok(payload.as_deref().unwrap_or_default()),
            Err(error) => Err(error.clone()),
        }
    }

    /// Returns whether the payload is null instead of empty.
    pub fn has_null_payload(&self) -> bool {
        matches!(self.payload, Ok(None))
    }

    /// Returns the last value of a header, if it is text. Names are case-insensitive.
    pub fn header(&self, name: &str) -> Option<&str> {
        let header = self.headers.iter().rfind(|header| header.name.eq_ignore_ascii_case(name))?;
        str::from_utf8(header.value.as_deref()?).ok()
    }

    /// Returns the trace context, if the message has a `traceparent` header.
    pub fn trace_context(&self) -> Option<TraceContext> {
        Some(TraceContext {
            traceparent: self.header(TRACEPARENT)?.to_owned(),
            tracestate: self.header(TRACESTATE).map(str::to_owned),
        })
    }

    pub(crate) fn decrypt(&mut self, keyring: &Keyring, allow_plaintext: bool) {
        let key = self.key.as_deref().unwrap_or_default();
        match self.payload().and_then(|envelope| keyring.decrypt(envelope, key)) {
            Err(DecryptionError::NotEncrypted) if allow_plaintext => {}
            result => self.payload = result.map(|payload| Some(payload.into())),
        }
    }
}

/// Omits the payload, the key and the headers.
impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Message")
            .field("topic", &self.topic)
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

/// Omits the payload, the key and the headers.
impl fmt::Debug for ReceivedMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReceivedMessage")
            .field("topic", &self.topic)
            .field("partition", &self.partition)
            .field("offset", &self.offset)
            .field("attempt", &self.attempt)
            .finish_non_exhaustive()
    }
}
