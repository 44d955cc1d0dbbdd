//! Binary batches, written from `docs/reference/binary-batches.md` without the product's codec.
//! Responses are decoded into the JSON that has the same meaning.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::expectation::merged;
use super::model::{Draft, Message, NORMAL_PRIORITY};
use super::times::shown_time;

pub(super) const MEDIA_TYPE: &str = "application/vnd.sprawl.batch";
const VERSION: u8 = 1;

/// The kinds of body.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Publish = 1,
    Results = 2,
    Fetch = 3,
    Pull = 4,
}

/// Encodes a publish request.
pub(super) fn encode(drafts: &[Draft]) -> Vec<u8> {
    let sized = |bytes: &[u8]| [&(bytes.len() as u32).to_le_bytes()[..], bytes].concat();
    let long = |number: u64| number.to_le_bytes().to_vec();
    let mut body = vec![VERSION, Kind::Publish as u8];
    body.extend((drafts.len() as u32).to_le_bytes());
    let mut previous = None;
    for Draft { topic, message, ttl, delay, expected_offset, .. } in drafts {
        let mut headers = (message.headers.len() as u32).to_le_bytes().to_vec();
        for (name, value) in &message.headers {
            headers.extend(sized(name.as_bytes()));
            headers.extend(sized(value.as_deref().unwrap_or_default()));
        }
        let producer = message.producer.as_ref();
        // In the order of their flags.
        let optional = [
            (previous.replace(topic) != Some(topic)).then(|| sized(topic.as_bytes())),
            message.id.as_ref().map(|id| sized(id.as_bytes())),
            message.key.as_deref().map(sized),
            message.content_type.as_ref().map(|kind| sized(kind.as_bytes())),
            (!message.headers.is_empty()).then_some(headers),
            delay.map(long),
            ttl.map(long),
            message.priority.map(|priority| vec![priority]),
            producer.map(|(name, number)| [sized(name.as_bytes()), long(*number)].concat()),
            expected_offset.map(long),
        ];
        let present = optional.iter().enumerate().filter(|(_, field)| field.is_some());
        body.extend(present.map(|(bit, _)| 1_u16 << bit).sum::<u16>().to_le_bytes());
        body.extend(optional.into_iter().flatten().flatten());
        body.extend(sized(message.payload.as_deref().unwrap_or_default()));
    }
    body
}

/// Decodes a response of the given kind.
pub(super) fn decode(body: &[u8], kind: Kind) -> Result<Value> {
    let mut reader = Reader { rest: body, topic: None };
    ensure!(reader.take(2)? == [VERSION, kind as u8], "the batch has a wrong version or kind");
    let count = reader.number(4)?;
    let mut decoded = json!({});
    if kind == Kind::Fetch {
        decoded["partition"] = reader.number(4)?.into();
        for name in ["partition_id", "next_offset", "start_offset", "end_offset"] {
            decoded[name] = reader.number(8)?.into();
        }
    } else if kind == Kind::Pull && reader.flags(1)?.has(0x001) {
        decoded["generation"] = reader.number(8)?.into();
    }
    let read = |_| if kind == Kind::Results { reader.result() } else { reader.message() };
    let items = (0..count).map(read).collect::<Result<Value>>()?;
    ensure!(reader.rest.is_empty(), "the batch has bytes after its last item");
    Ok(if kind == Kind::Results { items } else { merged(decoded, &json!({ "messages": items })) })
}

#[derive(Clone, Copy)]
struct Flags(u64);

impl Flags {
    fn has(self, flag: u64) -> bool {
        self.0 & flag != 0
    }

    /// Reads a field if its flag is set.
    fn read<T>(self, flag: u64, read: impl FnOnce() -> Result<T>) -> Result<Option<T>> {
        self.has(flag).then(read).transpose()
    }
}

struct Reader<'a> {
    rest: &'a [u8],
    /// The topic of the previous message.
    topic: Option<String>,
}

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8]> {
        self.rest.split_off(..count).context("the batch is cut short")
    }

    fn number(&mut self, bytes: usize) -> Result<u64> {
        Ok(self.take(bytes)?.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// Reads flags, of which only the lowest `known` may be set.
    fn flags(&mut self, known: u32) -> Result<Flags> {
        let flags = self.number(2)?;
        ensure!(flags >> known == 0, "the batch has the unknown flags {flags:#x}");
        Ok(Flags(flags))
    }

    fn nullable(&mut self) -> Result<Option<Vec<u8>>> {
        let length = self.number(4)?;
        (length != u64::from(u32::MAX)).then(|| Ok(self.take(length as usize)?.into())).transpose()
    }

    fn bytes(&mut self) -> Result<Vec<u8>> {
        self.nullable()?.context("only a header's value can be null")
    }

    fn text(&mut self) -> Result<String> {
        Ok(String::from_utf8(self.bytes()?)?)
    }

    fn result(&mut self) -> Result<Value> {
        let status = self.number(2)?;
        if status == 200 {
            let is_duplicate = self.flags(1)?.has(0x001);
            return Ok(json!({
                "partition": self.number(4)?, "offset": self.number(8)?, "id": self.text()?,
                "status": "published", "stored": "yes", "duplicate": is_duplicate,
            }));
        }
        let flags = self.flags(3)?;
        let mut problem = json!({
            "status": status,
            "stored": if flags.has(0x001) { "unknown" } else { "no" },
            "id": flags.read(0x002, || self.text())?,
            "retry_after": flags.read(0x004, || self.number(4))?,
            "type": self.text()?, "title": self.text()?, "detail": self.text()?,
        });
        problem["error"] = problem["detail"].clone();
        Ok(problem)
    }

    fn message(&mut self) -> Result<Value> {
        let flags = self.flags(12)?;
        let mut shown = json!({
            "partition": self.number(4)?,
            "offset": self.number(8)?,
            "timestamp": shown_time(self.number(8)?),
        });
        self.topic = flags.read(0x001, || self.text())?.or(self.topic.take());
        shown["topic"] = self.topic.clone().into();
        let mut message = Message {
            id: flags.read(0x002, || self.text())?,
            key: flags.read(0x004, || self.bytes())?,
            content_type: flags.read(0x008, || self.text())?,
            ..Message::default()
        };
        for _ in 0..flags.read(0x010, || self.number(4))?.unwrap_or(0) {
            message.headers.push((self.text()?, self.nullable()?));
        }
        shown["deliver_at"] = flags.read(0x020, || self.number(8))?.map(shown_time).into();
        shown["expires_at"] = flags.read(0x040, || self.number(8))?.map(shown_time).into();
        let priority = flags.read(0x080, || self.number(1))?;
        message.priority = Some(priority.map_or(NORMAL_PRIORITY, |priority| priority as u8));
        message.producer = flags.read(0x100, || Ok((self.text()?, self.number(8)?)))?;
        message.created = flags.read(0x200, || self.number(8))?;
        shown["attempt"] = flags.read(0x400, || self.number(4))?.into();
        shown["ack_token"] = flags.read(0x400, || self.text())?.into();
        message.payload = flags.read(0x800, || self.bytes())?;
        shown["binary_headers"] = message.listed_headers();
        Ok(merged(shown, &message.to_json()))
    }
}
