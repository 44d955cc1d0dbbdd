//! The node's side of the binary batch format, written independently of the client's codec.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _};

use super::mock::{Reply, Request};

/// A message of a publish request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Published {
    pub(super) topic: String,
    pub(super) id: String,
    pub(super) key: String,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) payload: Vec<u8>,
}

/// The result of one message.
#[derive(Clone, Copy)]
pub(super) enum Verdict {
    Stored,
    Refused(u16),
    Unknown,
}

/// A message of a pull response. Its ack token is `t` and its offset.
#[derive(Clone, Default)]
pub(super) struct Pulled {
    pub(super) offset: u64,
    pub(super) key: &'static str,
    pub(super) is_delayed: bool,
    pub(super) retries: u32,
    pub(super) priority: Option<u8>,
    pub(super) payload: Option<Vec<u8>>,
}

/// Decodes a publish request whose messages have no content type, delay, TTL or priority.
pub(super) fn published(request: &Request) -> Vec<Published> {
    let mut input = request.body.strip_prefix(&[1, 1]).expect("a publish request");
    let mut messages = Vec::new();
    let mut topic = String::new();
    for _ in 0..input.get_u32_le() {
        let flags = input.get_u16_le();
        assert_eq!(flags & !0x17, 0);
        if flags & 0x01 != 0 {
            topic = text(&mut input);
        }
        let id = text(&mut input);
        let key = if flags & 0x04 != 0 { text(&mut input) } else { String::new() };
        let count = if flags & 0x10 != 0 { input.get_u32_le() } else { 0 };
        let headers = (0..count).map(|_| (text(&mut input), text(&mut input))).collect();
        let payload = bytes(&mut input);
        messages.push(Published { topic: topic.clone(), id, key, headers, payload });
    }
    assert!(input.is_empty());
    messages
}

/// Answers a publish request. A stored message's offset is its position in the request.
pub(super) fn results(request: &Request, verdict: impl Fn(&Published) -> Verdict) -> Reply {
    let messages = published(request);
    let mut out = vec![1, 2];
    out.put_u32_le(messages.len() as u32);
    for (offset, message) in (0..).zip(&messages) {
        let (status, flags) = match verdict(message) {
            Verdict::Stored => (200, 0),
            Verdict::Refused(status) => (status, 0),
            Verdict::Unknown => (504, 1),
        };
        out.put_u16_le(status);
        out.put_u16_le(flags);
        if status == 200 {
            out.put_u32_le(7);
            out.put_u64_le(offset);
            put(&mut out, &message.id);
        } else {
            ["urn:test", "Test", "why"].iter().for_each(|text| put(&mut out, text));
        }
    }
    Reply::ok(out)
}

pub(super) fn stored(request: &Request) -> Reply {
    results(request, |_| Verdict::Stored)
}

/// Encodes a pull response with messages of partition 0 of the topic `t`.
pub(super) fn pull(messages: &[Pulled]) -> Vec<u8> {
    let mut out = vec![1, 4];
    out.put_u32_le(messages.len() as u32);
    out.put_u16_le(0);
    for (index, message) in messages.iter().enumerate() {
        let flag = |is_set: bool, flag: u16| if is_set { flag } else { 0 };
        out.put_u16_le(
            flag(index == 0, 0x001)
                | flag(!message.key.is_empty(), 0x004)
                | flag(message.is_delayed, 0x020)
                | flag(message.priority.is_some(), 0x080)
                | 0x400
                | flag(message.payload.is_some(), 0x800),
        );
        out.put_u32_le(0);
        out.put_u64_le(message.offset);
        out.put_u64_le(1_000);
        if index == 0 {
            put(&mut out, "t");
        }
        if !message.key.is_empty() {
            put(&mut out, message.key);
        }
        if message.is_delayed {
            out.put_u64_le(2_000);
        }
        out.extend(message.priority);
        out.put_u32_le(1 + message.retries);
        put(&mut out, format!("t{}", message.offset));
        message.payload.iter().for_each(|payload| put(&mut out, payload));
    }
    out
}

pub(super) fn put(out: &mut Vec<u8>, value: impl AsRef<[u8]>) {
    out.put_u32_le(value.as_ref().len() as u32);
    out.put_slice(value.as_ref());
}

/// Parses hex digits. On each line, it ignores everything from the first word that is not a byte.
pub(super) fn hex(text: &str) -> Vec<u8> {
    let byte = |word: &str| u8::from_str_radix(word, 16).ok().filter(|_| word.len() == 2);
    text.lines().flat_map(|line| line.split_whitespace().map_while(byte)).collect()
}

fn bytes(input: &mut &[u8]) -> Vec<u8> {
    let length = input.get_u32_le() as usize;
    input.copy_to_bytes(length).to_vec()
}

fn text(input: &mut &[u8]) -> String {
    String::from_utf8(bytes(input)).expect("UTF-8")
}
