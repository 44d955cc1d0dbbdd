//! Parses and validates a published message, and converts it into a request for the core.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use sprawl_core::ids::MESSAGE_ID_BYTES_MAX;
use sprawl_server_formats::duration::Span;
use sprawl_server_service::Service;
use sprawl_server_service::messages::prepare::{NewMessage, PreparedMessage, Preparer};
use utoipa::ToSchema;

use crate::api::codec::{decode, integer, schema};
use crate::message::{Headers, TextOrInteger};
use crate::problem::{Kind, Problem};

/// A message to publish.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Publish<'a> {
    /// Topic name. A missing topic is created, unless auto-creation is disabled.
    #[serde(borrow)]
    #[schema(value_type = schema::Name, inline)]
    topic: Cow<'a, str>,
    /// Payload. A string is stored as its content, and any other JSON value as its JSON text. Use
    /// `payload_base64` for binary data. A message with a `key` may omit both: it is then empty,
    /// which is a tombstone on a compacted topic.
    #[serde(borrow, default, deserialize_with = "given")]
    #[schema(value_type = Option<serde_json::Value>)]
    payload: Option<&'a RawValue>,
    /// Payload in base64, standard or URL-safe. Padding and line breaks are optional.
    #[serde(borrow, default)]
    #[schema(value_type = Option<String>)]
    payload_base64: Option<&'a RawValue>,
    /// Message id. A second publish with the same id is treated as a duplicate. Generated if
    /// omitted.
    #[schema(value_type = Option<schema::IdOrInteger>, inline)]
    id: Option<TextOrInteger>,
    /// Message key. Messages with the same key stay in order.
    #[schema(value_type = Option<schema::TextOrInteger>, inline)]
    key: Option<TextOrInteger>,
    /// Media type of the payload.
    content_type: Option<String>,
    /// Message headers.
    #[schema(value_type = Option<schema::Headers>, inline)]
    headers: Option<Headers>,
    /// Time to live, after which the message is no longer delivered. Defaults to the topic's `ttl`.
    #[schema(value_type = Option<schema::Span>, inline)]
    ttl: Option<Span>,
    /// Delay before the message is delivered to subscriptions.
    #[schema(value_type = Option<schema::Span>, inline)]
    delay: Option<Span>,
    /// RFC 3339 time from which the message is delivered to subscriptions, instead of `delay`. A
    /// date alone means midnight UTC.
    deliver_at: Option<String>,
    /// Delivery priority for subscriptions, from 0 to 9. Defaults to 4.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(minimum = 0, maximum = 9)]
    priority: Option<u64>,
    /// Producer name, chosen by the client. Requires `sequence`.
    #[schema(value_type = Option<schema::Name>, inline)]
    producer: Option<String>,
    /// The producer's sequence number, which must increase. A repeated number is treated as a
    /// duplicate. Requires `producer`.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(value_type = Option<schema::Position>, inline)]
    sequence: Option<u64>,
    /// Stores the message only at this offset. Fails with 409 if the partition's next offset
    /// differs.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(value_type = Option<schema::Position>, inline)]
    expected_offset: Option<u64>,
}

/// Deserializes a payload so that JSON `null` is a value, and differs from an omitted field.
fn given<'de: 'a, 'a, D: Deserializer<'de>>(from: D) -> Result<Option<&'a RawValue>, D::Error> {
    <&RawValue>::deserialize(from).map(Some)
}

/// Decodes a message without validating its values.
pub(super) fn decode_message(json: &[u8]) -> Result<Publish<'_>, Problem> {
    decode::parse_with_raw_fields(json, &["payload", "payload_base64"])
}

/// Validates a message that was decoded from `body`. A payload that needs no unescaping shares the
/// buffer of `body`.
pub(super) fn prepare(
    service: &Service,
    preparer: &mut Preparer<'_>,
    body: &Bytes,
    publish: Publish<'_>,
) -> Result<PreparedMessage, Problem> {
    let payload = match (publish.payload, publish.payload_base64) {
        (Some(value), None) => json_payload(body, value)?,
        (None, Some(value)) => base64_field("payload_base64", value)?,
        (Some(_), Some(_)) => {
            let detail = "payload and payload_base64 cannot be used together";
            return Err(Problem::new(Kind::Impossible, detail));
        }
        // A tombstone, if the topic is compacted.
        (None, None) if publish.key.is_some() => Bytes::new(),
        (None, None) => {
            let detail = "payload or payload_base64 is required; it may be empty";
            return Err(Problem::new(Kind::Impossible, detail));
        }
    };
    let message = NewMessage {
        topic: &publish.topic,
        payload,
        id: publish.id.map(|id| id.0),
        key: publish.key.map(|key| key.0),
        content_type: publish.content_type,
        headers: publish.headers.unwrap_or_default().0,
        ttl: publish.ttl.map(|span| span.0),
        delay: publish.delay.map(|span| span.0).unwrap_or_default(),
        priority: publish.priority,
        producer: publish.producer,
        sequence: publish.sequence,
        expected_offset: publish.expected_offset,
    };
    let message = message.scheduled(publish.deliver_at.as_deref(), service)?;
    Ok(preparer.prepare(message)?)
}

/// Returns the bytes of a JSON payload: the content of a string, or the JSON text of any other
/// value. Copies only if it has to unescape.
pub(crate) fn json_payload(body: &Bytes, value: &RawValue) -> Result<Bytes, Problem> {
    let raw = value.get();
    let Some(inner) = raw.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else {
        return Ok(body.slice_ref(raw.as_bytes()));
    };
    if memchr::memchr(b'\\', inner.as_bytes()).is_none() {
        return Ok(body.slice_ref(inner.as_bytes()));
    }
    let unescaped = decode::string(value).ok_or_else(|| {
        Problem::new(Kind::Malformed, "payload: the string has an invalid Unicode escape")
    })?;
    Ok(Bytes::from(unescaped))
}

/// Decodes the base64 string in `field`.
pub(super) fn base64_field(field: &str, value: &RawValue) -> Result<Bytes, Problem> {
    let mut text = decode::string(value)
        .ok_or_else(|| Problem::new(Kind::Malformed, format!("{field}: must be a string")))?;
    let bytes = STANDARD.decode(&text).or_else(|_| {
        // Spaces stay invalid: they may be `+` signs that URL decoding has replaced.
        text.retain(|c| c != '\r' && c != '\n');
        match (text.contains(['-', '_']), text.ends_with('=')) {
            (false, true) => STANDARD.decode(&text),
            (false, false) => STANDARD_NO_PAD.decode(&text),
            (true, true) => URL_SAFE.decode(&text),
            (true, false) => URL_SAFE_NO_PAD.decode(&text),
        }
    });
    let bytes = bytes.map_err(|error| match error {
        base64::DecodeError::InvalidByte(_, byte) => {
            let why =
                format!("the value is not base64: unexpected character '{}'", byte.escape_ascii());
            Problem::invalid(field, why)
        }
        _ => Problem::invalid(field, "the value is not base64, or is truncated"),
    })?;
    Ok(Bytes::from(bytes))
}

/// Returns the id to report for a rejected message: the client's id if it is readable, a generated
/// id if the message is a valid object without one, and otherwise `None`.
pub(crate) fn rejected_id(json: &[u8], service: &Service) -> Option<String> {
    let (id, is_object) = decode::message_id(json);
    let id = id.filter(|id| id.len() <= MESSAGE_ID_BYTES_MAX);
    id.or_else(|| is_object.then(|| service.generate_id()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(json: &'static str) -> Option<Bytes> {
        let body = Bytes::from_static(json.as_bytes());
        let publish: Publish<'_> = serde_json::from_slice(&body).expect("a publish");
        publish.payload.map(|value| json_payload(&body, value).expect("a payload"))
    }

    #[test]
    fn payloads_are_strings_or_the_text_of_json() {
        for (json, wanted) in [
            (r#"{"topic":"t","payload":"plain"}"#, Some("plain")),
            (r#"{"topic":"t","payload":""}"#, Some("")),
            (r#"{"topic":"t","payload":"a\n\u00e9\"b"}"#, Some("a\né\"b")),
            (r#"{"topic":"t","payload":"ends in \\"}"#, Some("ends in \\")),
            (r#"{"topic":"t","payload":{ "a": [1, 2.50] }}"#, Some(r#"{ "a": [1, 2.50] }"#)),
            (r#"{"topic":"t","payload":null}"#, Some("null")),
            (r#"{"topic":"t","payload":17}"#, Some("17")),
            (r#"{"topic":"t"}"#, None),
        ] {
            assert_eq!(payload(json).as_deref(), wanted.map(str::as_bytes), "{json}");
        }
    }

    #[test]
    fn common_base64_variants_are_accepted() {
        let decode =
            |json: &str| base64_field("payload_base64", serde_json::from_str(json).expect("JSON"));
        for json in [r#""+/8=""#, r#""+/\r\n8=\n""#, r#""+/8""#, r#""-_8=""#, r#""-_8""#] {
            assert_eq!(decode(json), Ok(Bytes::from_static(b"\xfb\xff")), "{json}");
        }
        for json in [r#"" /8=""#, r#""+_8=""#, r#""aGVsb""#, r#""aGVsbG8=aA==""#] {
            assert!(decode(json).expect_err(json).detail().contains("not base64"), "{json}");
        }
    }

    #[test]
    fn a_plain_payload_is_a_slice_of_the_body() {
        let body = Bytes::from_static(br#"{"topic":"t","payload":"plain"}"#);
        let publish: Publish<'_> = serde_json::from_slice(&body).expect("a publish");
        let payload = json_payload(&body, publish.payload.expect("a payload")).expect("text");
        assert!(body.as_ptr_range().contains(&payload.as_ptr()));
    }
}
