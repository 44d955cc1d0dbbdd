//! The binary batch format, and the wire forms of durations.

use std::time::{Duration, SystemTime};

use bytes::{BufMut as _, Bytes};

use crate::error::{ApiError, Error};
use crate::message::{Header, Message, Receipt, ReceivedMessage};

pub(crate) const MEDIA_TYPE: &str = "application/vnd.sprawl.batch";
pub(crate) const PREAMBLE_BYTES: usize = 6;

const VERSION: u8 = 1;
const KIND_PUBLISH: u8 = 1;
const KIND_RESULTS: u8 = 2;
const KIND_PULL: u8 = 4;
const DEFAULT_PRIORITY: u8 = 4;

// The flags of a message.
const TOPIC: u16 = 0x001;
const ID: u16 = 0x002;
const KEY: u16 = 0x004;
const CONTENT_TYPE: u16 = 0x008;
const HEADERS: u16 = 0x010;
const DELAY: u16 = 0x020;
const TTL: u16 = 0x040;
const PRIORITY: u16 = 0x080;
const PRODUCER: u16 = 0x100;
const CREATE_TIME: u16 = 0x200;
const LEASE: u16 = 0x400;
const PAYLOAD: u16 = 0x800;
const DELIVERY_FLAGS: u16 = 0xfff;
// The flags of a stored result, of a failed one, and of a pull response.
const DUPLICATE: u16 = 0x001;
const STORED_UNKNOWN: u16 = 0x001;
const RETRY_AFTER: u16 = 0x004;
const GENERATION: u16 = 0x001;

/// The result of one attempt to publish a message.
pub(crate) type Attempt = Result<Receipt, Error>;

/// Encodes a publish request. The messages are valid, and have ids.
pub(crate) fn encode_publish(messages: &[&Message]) -> Vec<u8> {
    let size: usize = messages.iter().map(|message| message.size()).sum();
    let mut out = Vec::with_capacity(PREAMBLE_BYTES + size);
    out.put_slice(&[VERSION, KIND_PUBLISH]);
    out.put_u32_le(messages.len() as u32);
    let mut topic = "";
    for message in messages {
        encode_message(&mut out, message, message.topic != topic);
        topic = &message.topic;
    }
    out
}

fn encode_message(out: &mut Vec<u8>, message: &Message, with_topic: bool) {
    let start = out.len();
    let mut flags = 0;
    out.put_u16_le(0);
    let texts = [
        (TOPIC, with_topic.then_some(&message.topic)),
        (ID, Some(&message.id)),
        (KEY, Some(&message.key).filter(|key| !key.is_empty())),
        (CONTENT_TYPE, message.content_type.as_ref()),
    ];
    for (flag, text) in texts {
        if let Some(text) = text {
            flags |= flag;
            put_bytes(out, text.as_bytes());
        }
    }
    if !message.headers.is_empty() {
        flags |= HEADERS;
        out.put_u32_le(message.headers.len() as u32);
        for (name, value) in &message.headers {
            put_bytes(out, name.as_bytes());
            put_bytes(out, value.as_bytes());
        }
    }
    for (flag, duration) in [(DELAY, message.remaining_delay()), (TTL, message.ttl)] {
        if let Some(duration) = duration {
            flags |= flag;
            out.put_u64_le(millis(duration));
        }
    }
    if let Some(priority) = message.priority {
        flags |= PRIORITY;
        out.push(priority);
    }
    put_bytes(out, message.payload_bytes());
    out[start..start + 2].copy_from_slice(&flags.to_le_bytes());
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32_le(bytes.len() as u32);
    out.extend_from_slice(bytes);
}

/// Decodes the response to a publish request of `count` messages.
pub(crate) fn decode_results(body: Bytes, count: usize) -> Result<Vec<Attempt>, Error> {
    let mut reader = Reader(body);
    if reader.preamble(KIND_RESULTS)? as usize != count {
        return Err(malformed("has the wrong number of results"));
    }
    let results = (0..count).map(|_| reader.result()).collect::<Result<_, _>>()?;
    reader.finish(results)
}

/// Decodes a pull response into messages and their ack tokens.
pub(crate) fn decode_pull(body: Bytes) -> Result<Vec<(ReceivedMessage, String)>, Error> {
    let mut reader = Reader(body);
    let count = reader.preamble(KIND_PULL)?;
    if reader.flags(GENERATION)? != 0 {
        reader.u64()?;
    }
    let mut messages: Vec<(ReceivedMessage, String)> = Vec::new();
    for _ in 0..count {
        let delivery = reader.delivery(messages.last().map(|(last, _)| last.topic.clone()))?;
        messages.push(delivery);
    }
    reader.finish(messages)
}

/// Formats a duration for JSON or a query.
pub(crate) fn duration_text(duration: Duration) -> String {
    format!("{}ms", millis(duration))
}

/// Converts to milliseconds. It rounds up, so that only zero becomes zero.
fn millis(duration: Duration) -> u64 {
    duration.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX)
}

fn malformed(reason: &str) -> Error {
    Error::Protocol(format!("the binary batch {reason}"))
}

/// The unread part of a response.
struct Reader(Bytes);

impl Reader {
    fn result(&mut self) -> Result<Attempt, Error> {
        let status = self.u16()?;
        if status == 200 {
            let is_duplicate = self.flags(DUPLICATE)? != 0;
            let partition = self.u32()?;
            let offset = self.u64()?;
            return Ok(Ok(Receipt { id: self.string()?, partition, offset, is_duplicate }));
        }
        let flags = self.flags(STORED_UNKNOWN | ID | RETRY_AFTER)?;
        self.optional(flags & ID, Self::bytes)?;
        let seconds = self.optional(flags & RETRY_AFTER, Self::u32)?.unwrap_or_default();
        Ok(Err(Error::Api(Box::new(ApiError {
            status,
            problem_type: self.string()?,
            title: self.string()?,
            detail: self.string()?,
            retry_after: Duration::from_secs(seconds.into()),
            is_refusal: flags & STORED_UNKNOWN == 0,
        }))))
    }

    fn delivery(&mut self, topic: Option<String>) -> Result<(ReceivedMessage, String), Error> {
        let flags = self.flags(DELIVERY_FLAGS)?;
        if flags & LEASE == 0 {
            return Err(malformed("has a message without an ack token"));
        }
        // The fields are read in the order in which they are written here.
        let mut message = ReceivedMessage {
            partition: self.u32()?,
            offset: self.u64()?,
            timestamp: self.time()?,
            topic: (self.optional(flags & TOPIC, Self::string)?.or(topic))
                .ok_or_else(|| malformed("has a message without a topic"))?,
            id: self.optional(flags & ID, Self::string)?,
            key: self.optional(flags & KEY, Self::bytes)?,
            content_type: self.optional(flags & CONTENT_TYPE, Self::string)?,
            headers: self.optional(flags & HEADERS, Self::headers)?.unwrap_or_default(),
            deliver_at: self.optional(flags & DELAY, Self::time)?,
            expires_at: self.optional(flags & TTL, Self::time)?,
            priority: self.optional(flags & PRIORITY, Self::u8)?.unwrap_or(DEFAULT_PRIORITY),
            producer: self.optional(flags & PRODUCER, |it| Ok((it.string()?, it.u64()?)))?,
            create_time: self.optional(flags & CREATE_TIME, Self::time)?,
            attempt: self.u32()?,
            payload: Ok(None),
        };
        let token = self.string()?;
        message.payload = Ok(self.optional(flags & PAYLOAD, Self::bytes)?);
        Ok((message, token))
    }

    fn headers(&mut self) -> Result<Vec<Header>, Error> {
        let mut headers = Vec::new();
        for _ in 0..self.u32()? {
            let name = self.string()?;
            let length = self.u32()?;
            let value = if length == u32::MAX { None } else { Some(self.take(length as usize)?) };
            headers.push(Header { name, value });
        }
        Ok(headers)
    }

    /// Reads the first six bytes, and returns the number of items.
    fn preamble(&mut self, kind: u8) -> Result<u32, Error> {
        if self.array::<2>()? != [VERSION, kind] {
            return Err(malformed("has an unexpected version or kind"));
        }
        self.u32()
    }

    fn finish<T>(self, value: T) -> Result<T, Error> {
        if self.0.is_empty() { Ok(value) } else { Err(malformed("has trailing bytes")) }
    }

    fn flags(&mut self, known: u16) -> Result<u16, Error> {
        let flags = self.u16()?;
        if flags & !known == 0 { Ok(flags) } else { Err(malformed("has an unknown flag")) }
    }

    fn optional<T>(
        &mut self,
        flag: u16,
        read: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        if flag == 0 { Ok(None) } else { read(self).map(Some) }
    }

    fn time(&mut self) -> Result<SystemTime, Error> {
        let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(self.u64()?));
        time.ok_or_else(|| malformed("has a time that is out of range"))
    }

    fn string(&mut self) -> Result<String, Error> {
        String::from_utf8(self.bytes()?.to_vec()).map_err(|_| malformed("has invalid UTF-8"))
    }

    fn bytes(&mut self) -> Result<Bytes, Error> {
        let length = self.u32()?;
        self.take(length as usize)
    }

    fn u8(&mut self) -> Result<u8, Error> {
        self.array().map(u8::from_le_bytes)
    }

    fn u16(&mut self) -> Result<u16, Error> {
        self.array().map(u16::from_le_bytes)
    }

    fn u32(&mut self) -> Result<u32, Error> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, Error> {
        self.array().map(u64::from_le_bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let mut array = [0; N];
        array.copy_from_slice(&self.take(N)?);
        Ok(array)
    }

    fn take(&mut self, length: usize) -> Result<Bytes, Error> {
        if length > self.0.len() {
            return Err(malformed("is truncated"));
        }
        Ok(self.0.split_to(length))
    }
}
