//! Decodes the messages of a request.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use sprawl_core::ids::{MessageId, TopicName};

/// A decoded message.
pub(crate) struct Message {
    pub(crate) topic: TopicName,
    pub(crate) id: Option<MessageId>,
    pub(crate) payload: Bytes,
}

/// The fields of a publish that the benchmarks send.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Publish<'a> {
    topic: TopicName,
    id: Option<MessageId>,
    #[serde(borrow)]
    payload: &'a RawValue,
}

/// Decodes a body of consecutive JSON objects.
pub(crate) fn decode(body: &Bytes) -> serde_json::Result<Vec<Message>> {
    let mut messages = Vec::new();
    for publish in serde_json::Deserializer::from_slice(body).into_iter::<Publish<'_>>() {
        let Publish { topic, id, payload } = publish?;
        messages.push(Message { topic, id, payload: payload_bytes(body, payload.get())? });
    }
    Ok(messages)
}

/// Returns the content of a string, or the JSON text of any other value. Like a node, it copies
/// only a string that has escapes.
fn payload_bytes(body: &Bytes, json: &str) -> serde_json::Result<Bytes> {
    let Some(content) = json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else {
        return Ok(body.slice_ref(json.as_bytes()));
    };
    if memchr::memchr(b'\\', content.as_bytes()).is_none() {
        return Ok(body.slice_ref(content.as_bytes()));
    }
    serde_json::from_str::<String>(json).map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_a_message() {
        let body = Bytes::from_static(
            br#"{"topic":"a","payload":"plain"}
                {"topic":"b","id":"0-1-2","payload":"say \"hi\""}
                {"topic":"c","payload":{"n": 1}}
            "#,
        );
        let messages = decode(&body).expect("a valid batch");
        let payloads: Vec<Bytes> = messages.iter().map(|one| one.payload.clone()).collect();
        assert_eq!(payloads, ["plain", r#"say "hi""#, r#"{"n": 1}"#].map(Bytes::from));
        assert_eq!(messages[1].topic.as_str(), "b");
        assert_eq!(messages[1].id.as_ref().map(MessageId::as_str), Some("0-1-2"));
        assert!(messages[0].id.is_none());
    }

    #[test]
    fn invalid_messages_are_rejected() {
        for body in [
            r#"{"topic":"a"}"#,
            r#"{"topic":"a b","payload":1}"#,
            r#"{"topic":"a","payload":1,"key":"k"}"#,
            r#"{"topic":"a","payload":"cut"#,
        ] {
            assert!(decode(&Bytes::from(body)).is_err(), "{body}");
        }
    }
}
