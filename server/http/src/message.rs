//! The JSON representation of a message, shared by fetch, pull, SSE and WebSocket.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use sprawl_core::broker::log::{BadEntry, Record};
use sprawl_core::broker::request::{ClientToken, Delivered, TokenScope};
use sprawl_core::ids::{MessageId, Priority, TopicName};
use sprawl_server_formats::duration;
use utoipa::ToSchema;

/// The prefix that marks a decoding error as a well-formed but invalid value, so that the request
/// gets 422 instead of 400.
pub(crate) const IMPOSSIBLE_VALUE: &str = "impossible value: ";

/// A message, as returned by every read endpoint.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Message {
    /// Message id, used for deduplication. `null` if the message was appended without one.
    #[schema(value_type = Option<String>, required = true)]
    id: Option<MessageId>,
    /// Topic name.
    #[schema(value_type = String)]
    topic: TopicName,
    /// Partition number within the topic.
    partition: u32,
    /// Offset in the partition.
    offset: u64,
    /// Message key, or `null`.
    key: Option<String>,
    /// Message key in base64. Present if the key is not valid UTF-8; `key` is then `null`.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    /// Producer name, if the message was published with a producer and a `sequence`.
    #[serde(skip_serializing_if = "Option::is_none")]
    producer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sequence: Option<u64>,
    /// Payload as text. Present if the payload is valid UTF-8, and `null` if the message was
    /// appended with a null payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    payload: Option<Option<Utf8Payload>>,
    /// Payload in base64. Present if the payload is not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
    /// Media type of the payload, if the publisher set one.
    content_type: Option<String>,
    /// Message headers whose values are text.
    #[schema(value_type = std::collections::BTreeMap<String, String>)]
    headers: Headers,
    /// All headers in their original order. Present if the message was appended with a repeated
    /// name, or with a value that is null or not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    header_list: Option<Vec<ListedHeader>>,
    /// Time at which the producer created the message (RFC 3339). Present if it was appended with
    /// one before the year 10000.
    #[serde(skip_serializing_if = "Option::is_none")]
    create_time: Option<String>,
    /// A later creation time, in milliseconds since 1970. A Kafka producer that gives microseconds
    /// writes such a time.
    #[serde(skip_serializing_if = "Option::is_none")]
    create_time_ms: Option<u64>,
    /// Time at which the message was stored (RFC 3339).
    timestamp: String,
    /// Earliest delivery time to subscriptions (RFC 3339). Present if the message was delayed.
    #[serde(skip_serializing_if = "Option::is_none")]
    deliver_at: Option<String>,
    /// Time after which the message is no longer delivered (RFC 3339). Present if it has a TTL.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    /// Priority from 0 to 9. Omitted for the default, 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<u8>,
    /// Delivery attempt, starting at 1. Subscriptions only.
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt: Option<u32>,
    /// Token with which to ack, nack or extend this delivery. Subscriptions only.
    #[serde(skip_serializing_if = "Option::is_none")]
    ack_token: Option<String>,
    /// The id of the payload's schema. Present with `decode=true`, if the payload is in the wire
    /// format of the schema registry.
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_id: Option<u32>,
    /// The payload, decoded by its schema. Present with `schema_id`, unless `decode_error` is.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    decoded: Option<Box<RawValue>>,
    /// The reason why the payload could not be decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    decode_error: Option<String>,
}

impl Message {
    /// Converts a log entry that was fetched without a subscription.
    ///
    /// # Errors
    ///
    /// [`BadEntry`] if the entry does not decode as a message, which means that it is corrupt.
    pub fn of(topic: &TopicName, partition: u32, record: &Record) -> Result<Self, BadEntry> {
        let Some(message) = record.message()? else {
            let reason = "expected a message, found a control record";
            return Err(BadEntry::Malformed(reason.to_owned()));
        };
        let (key, key_base64) = message.key.map_or((None, None), text_or_base64);
        // A publish has only text values, and `headers` joins those of a repeated name.
        let needs_list = !message.is_published && !is_text_map(&message.headers);
        let header_list = needs_list.then(|| list_headers(&message.headers));
        let create_time = message.created.map(duration::rfc3339).filter(|text| !text.is_empty());
        let far_time = message.created.filter(|_| create_time.is_none());
        let timing = record.header().timing;
        let (payload, payload_base64) = match message.payload {
            Some(bytes) if std::str::from_utf8(&bytes).is_err() => {
                (None, Some(STANDARD.encode(bytes)))
            }
            text => (Some(text.map(Utf8Payload)), None),
        };
        Ok(Self {
            id: message.id,
            topic: topic.clone(),
            partition,
            offset: record.header().offset.0,
            key,
            key_base64,
            sequence: message.sequence.as_ref().map(|sequence| sequence.number),
            producer: message.sequence.map(|sequence| sequence.producer.into()),
            payload,
            payload_base64,
            content_type: message.content_type,
            headers: text_headers(message.headers),
            header_list,
            create_time,
            create_time_ms: far_time.map(|time| time.0),
            timestamp: duration::rfc3339(record.header().time),
            deliver_at: (timing.due.0 > 0).then(|| duration::rfc3339(timing.due)),
            expires_at: timing.expires.map(duration::rfc3339),
            priority: Some(timing.priority)
                .filter(|priority| *priority != Priority::NORMAL)
                .map(Priority::number),
            attempt: None,
            ack_token: None,
            schema_id: None,
            decoded: None,
            decode_error: None,
        })
    }

    /// Converts a delivery, with an ack token that is valid only for the subscription of `scope`.
    ///
    /// # Errors
    ///
    /// [`BadEntry`] if the entry does not decode as a message, which means that it is corrupt.
    pub(crate) fn delivered(
        delivered: &Delivered,
        scope: Option<TokenScope>,
    ) -> Result<Self, BadEntry> {
        let message = Self::of(&delivered.topic, delivered.partition, &delivered.record)?;
        let token = delivered.token;
        let ack_token = Some(ClientToken { token, scope }.to_string());
        Ok(Self { attempt: Some(token.attempt_number()), ack_token, ..message })
    }

    /// Adds the result of decoding the payload by its schema.
    pub(crate) fn set_decoded(&mut self, schema_id: u32, json: Result<Box<RawValue>, String>) {
        self.schema_id = Some(schema_id);
        match json {
            Ok(json) => self.decoded = Some(json),
            Err(reason) => self.decode_error = Some(reason),
        }
    }
}

/// One header of a message.
#[derive(Clone, Debug, Serialize, ToSchema)]
struct ListedHeader {
    /// Header name.
    name: String,
    /// Value as text, or `null`. Present unless `value_base64` is.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    value: Option<Option<String>>,
    /// Value in base64. Present if the value is not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

/// Returns bytes as text if they are valid UTF-8, and otherwise in base64.
fn text_or_base64(bytes: Bytes) -> (Option<String>, Option<String>) {
    match String::from_utf8(bytes.into()) {
        Ok(text) => (Some(text), None),
        Err(error) => (None, Some(STANDARD.encode(error.as_bytes()))),
    }
}

/// Returns the headers whose values are text.
fn text_headers(headers: Vec<(String, Option<Bytes>)>) -> Headers {
    let texts = headers.into_iter().filter_map(|(name, value)| {
        let text = String::from_utf8(value?.into()).ok()?;
        Some((name, text))
    });
    Headers(texts.collect())
}

/// Whether every header has a text value and a name of its own.
fn is_text_map(headers: &[(String, Option<Bytes>)]) -> bool {
    let mut names = BTreeSet::new();
    headers.iter().all(|(name, value)| {
        value.as_deref().is_some_and(|bytes| str::from_utf8(bytes).is_ok()) && names.insert(name)
    })
}

fn list_headers(headers: &[(String, Option<Bytes>)]) -> Vec<ListedHeader> {
    let listed = headers.iter().cloned().map(|(name, value)| {
        let (text, value_base64) = value.map_or((None, None), text_or_base64);
        ListedHeader { name, value: value_base64.is_none().then_some(text), value_base64 }
    });
    listed.collect()
}

/// A payload that was validated as UTF-8 on construction. Shares the stored entry's buffer.
#[derive(Clone)]
struct Utf8Payload(Bytes);

impl std::fmt::Debug for Utf8Payload {
    /// Prints only the length, so that payloads never reach a log.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Serialize for Utf8Payload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = std::str::from_utf8(&self.0).map_err(serde::ser::Error::custom)?;
        serializer.serialize_str(text)
    }
}

/// A JSON string, or an integer converted to its decimal string.
pub(crate) struct TextOrInteger(pub(crate) String);

impl<'de> Deserialize<'de> for TextOrInteger {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct AsText;
        impl Visitor<'_> for AsText {
            type Value = String;
            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a string or an integer")
            }
            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<String, E> {
                Ok(text.to_owned())
            }
            fn visit_u64<E: serde::de::Error>(self, number: u64) -> Result<String, E> {
                Ok(number.to_string())
            }
            fn visit_i64<E: serde::de::Error>(self, number: i64) -> Result<String, E> {
                Ok(number.to_string())
            }
            fn visit_f64<E: serde::de::Error>(self, number: f64) -> Result<String, E> {
                if number.fract() != 0.0 {
                    return Err(E::invalid_type(serde::de::Unexpected::Float(number), &self));
                }
                // JSON Schema counts 1.0 as an integer, but its text could be "1" or "1.0".
                let why = "this number has no unique string form; put it in double quotes";
                Err(E::custom(format!("{IMPOSSIBLE_VALUE}{why}")))
            }
        }
        deserializer.deserialize_any(AsText).map(Self)
    }
}

/// Message headers as a JSON object, in their original order. The values of a repeated name are
/// joined with `, `, as in HTTP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Headers(pub Vec<(String, String)>);

impl Serialize for Headers {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut joined: Vec<(&str, Cow<'_, str>)> = Vec::with_capacity(self.0.len());
        // A Kafka record may have so many headers that a linear search would stall its readers.
        let mut places = BTreeMap::new();
        for (name, value) in &self.0 {
            let place = *places.entry(name).or_insert(joined.len());
            match joined.get_mut(place) {
                Some((_, values)) => values.to_mut().extend([", ", value]),
                None => joined.push((name, Cow::Borrowed(value))),
            }
        }
        let mut map = serializer.serialize_map(Some(joined.len()))?;
        for (name, value) in &joined {
            map.serialize_entry(name, value)?;
        }
        map.end()
    }
}

impl<'de> Deserialize<'de> for Headers {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(HeadersVisitor)
    }
}

struct HeadersVisitor;

impl<'de> Visitor<'de> for HeadersVisitor {
    type Value = Headers;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object that maps header names to strings")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Headers, A::Error> {
        let mut headers = Vec::new();
        while let Some((name, TextOrInteger(value))) = map.next_entry()? {
            headers.push((name, value));
        }
        Ok(Headers(headers))
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::broker::log::{self, Body, Header, Timing};
    use sprawl_core::ids::{EntryIndex, Epoch, Offset, PartitionId};
    use sprawl_core::time::WallTime;

    use super::*;

    fn json(payload: &'static [u8]) -> String {
        let headers = [("b".to_owned(), "1".to_owned()), ("a".to_owned(), "2".to_owned())];
        let stored = log::Message {
            key: Some("k".into()),
            headers: log::Message::text_headers(headers),
            ..log::Message::published("m-1".parse().expect("an id"), payload)
        };
        let header = Header {
            epoch: Epoch(1),
            index: EntryIndex(3),
            offset: Offset(2),
            time: WallTime(1_500),
            is_message: true,
            timing: Timing::default(),
        };
        let record = Record::seal(PartitionId(1), header, &Body::Message(stored));
        let message = Message::of(&"t".parse().expect("a name"), 0, &record);
        serde_json::to_string(&message.expect("a message")).expect("JSON")
    }

    #[test]
    fn repeated_header_values_are_joined() {
        let headers: Headers =
            serde_json::from_str(r#"{"a":"1","b":-7,"a":"2"}"#).expect("headers");
        assert_eq!(headers.0.len(), 3);
        assert_eq!(serde_json::to_string(&headers).expect("JSON"), r#"{"a":"1, 2","b":"-7"}"#);
    }

    #[test]
    fn message_json_has_the_documented_format() {
        let head = r#"{"id":"m-1","topic":"t","partition":0,"offset":2,"key":"k","#;
        let tail = r#""content_type":null,"headers":{"b":"1","a":"2"},"#;
        let time = r#""timestamp":"1970-01-01T00:00:01.500Z"}"#;
        assert_eq!(json(b"a\"b"), format!(r#"{head}"payload":"a\"b",{tail}{time}"#));
        assert_eq!(json(b"\xff\x00"), format!(r#"{head}"payload_base64":"/wA=",{tail}{time}"#));
    }
}
