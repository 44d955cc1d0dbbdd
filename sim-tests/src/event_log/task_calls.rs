//! Makes the byte strings in the `Debug` text of an event readable: decodes the calls to tasks and
//! their replies, and shortens the others.

use std::fmt::Debug;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use sprawl_core::tasks::connectors::{CONNECTOR_PREFIX, ConnectorReply, ConnectorRequest};
use sprawl_core::tasks::groups::{GROUPS_TOPIC, GroupReply, GroupRequest};
use sprawl_core::tasks::jobs::{JOB_PREFIX, JobReply, JobRequest};
use sprawl_core::tasks::mqtt::{SESSIONS_TOPIC, SessionReply, SessionRequest};
use sprawl_core::tasks::transactions::{TRANSACTIONS_TOPIC, TransactionReply, TransactionRequest};
use sprawl_core::wire;

/// The number of bytes that are shown of a byte string. A record's id is among the first.
const SHOWN_BYTES_MAX: usize = 128;

type Decoder = fn(&[u8]) -> Option<String>;

/// The start of each task's topic name, and the decoders of its requests and of its replies.
const PROTOCOLS: [(&str, Decoder, Decoder); 5] = [
    (GROUPS_TOPIC, decode::<GroupRequest>, decode::<GroupReply>),
    (TRANSACTIONS_TOPIC, decode::<TransactionRequest>, decode::<TransactionReply>),
    (SESSIONS_TOPIC, decode::<SessionRequest>, decode::<SessionReply>),
    (JOB_PREFIX, decode::<JobRequest>, decode::<JobReply>),
    (CONNECTOR_PREFIX, decode::<ConnectorRequest>, decode::<ConnectorReply>),
];

/// Decodes the calls to the task of `topic` in `text`. Bytes that do not decode stay as they are.
pub(super) fn decode_task_calls(text: String, topic: &str) -> String {
    match PROTOCOLS.iter().find(|(prefix, ..)| topic.starts_with(prefix)) {
        Some(&(_, request, reply)) => {
            replace(&replace(&text, "TaskCall { request: ", request), "TaskReply(", reply)
        }
        None => text,
    }
}

fn decode<T: DeserializeOwned + Debug>(bytes: &[u8]) -> Option<String> {
    wire::decode_any::<T>(bytes).ok().map(|value| format!("{value:?}"))
}

/// Cuts long byte strings short. One large batch would otherwise fill megabytes of the log.
pub(super) fn shorten_bytes(mut text: &str) -> String {
    let mut short = String::new();
    while let Some((before, after)) = text.split_once("b\"") {
        short.extend([before, "b\""]);
        let literal = &text[before.len()..];
        // The marker also occurs at the end of a string, such as "job".
        let parsed = if before.ends_with([' ', '(', '[']) { parse_bytes(literal) } else { None };
        text = after;
        if let Some((bytes, rest)) = parsed.filter(|(bytes, _)| bytes.len() > SHOWN_BYTES_MAX) {
            let shown = format!("{:?}", Bytes::copy_from_slice(&bytes[..SHOWN_BYTES_MAX]));
            short += &format!("{}… ({} bytes)", &shown[2..], bytes.len());
            text = rest;
        }
    }
    short + text
}

/// Replaces the byte string after each `marker`.
fn replace(mut text: &str, marker: &str, decoder: Decoder) -> String {
    let mut replaced = String::new();
    while let Some((before, after)) = text.split_once(marker) {
        let decoded = parse_bytes(after).and_then(|(bytes, rest)| Some((decoder(&bytes)?, rest)));
        let (decoded, rest) = decoded.unwrap_or((String::new(), after));
        replaced.extend([before, marker, decoded.as_str()]);
        text = rest;
    }
    replaced + text
}

/// Parses the `Debug` text of `Bytes` at the start of `text`, and returns the rest too.
fn parse_bytes(text: &str) -> Option<(Vec<u8>, &str)> {
    let mut rest = text.strip_prefix("b\"")?;
    let mut bytes = Vec::new();
    loop {
        let (byte, length) = match rest.as_bytes() {
            [b'"', ..] => return Some((bytes, &rest[1..])),
            [b'\\', b'x', ..] => (u8::from_str_radix(rest.get(2..4)?, 16).ok()?, 4),
            [b'\\', b'0', ..] => (0, 2),
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', b'r', ..] => (b'\r', 2),
            [b'\\', b't', ..] => (b'\t', 2),
            [b'\\', byte, ..] => (*byte, 2),
            [byte, ..] => (*byte, 1),
            [] => return None,
        };
        bytes.push(byte);
        rest = rest.get(length..)?;
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::broker::command::TaskReply;

    use super::*;

    #[test]
    fn every_byte_is_parsed_back() {
        let bytes = Bytes::from_iter(0..=u8::MAX);
        assert_eq!(parse_bytes(&format!("{bytes:?})")), Some((bytes.to_vec(), ")")));
    }

    #[test]
    fn only_long_byte_strings_are_shortened() {
        let text = format!("{:?}", ("job", Bytes::from("ab"), Bytes::from("x".repeat(500))));
        let shown = "x".repeat(SHOWN_BYTES_MAX);
        assert_eq!(shorten_bytes(&text), format!(r#"("job", b"ab", b"{shown}"… (500 bytes))"#));
    }

    #[test]
    fn reply_is_decoded_by_the_protocol_of_its_topic() {
        let text = format!("{:?}", TaskReply(wire::encode(&GroupReply::Done).into()));
        assert_eq!(decode_task_calls(text.clone(), GROUPS_TOPIC), "TaskReply(Done)");
        assert_eq!(decode_task_calls(text.clone(), "orders"), text);
        let malformed = format!("{:?}", TaskReply(Bytes::from_static(b"\xff")));
        assert_eq!(decode_task_calls(malformed.clone(), GROUPS_TOPIC), malformed);
    }
}
