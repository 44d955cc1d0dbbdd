//! Generates the messages of `sprawlctl test`, which cover all kinds of payloads, keys and headers.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

use crate::random;

/// The maximum size of an ordinary payload, in bytes.
const PAYLOAD_BYTES_MAX: usize = 2_048;
/// One in this many messages has a large payload.
const LARGE_EVERY: usize = 100;
/// The minimum size of a large payload, in bytes.
const LARGE_BYTES: usize = 100_000;
/// Text that a faulty JSON encoder or decoder would alter.
const SPECIAL_CHARACTERS: &str = "\"\\/\u{8}\u{c}\n\r\t\0\u{7f} é ß 漢字 🦀 \u{2028} \u{fffd} end";

/// A message to publish and to compare with what the node returns.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) id: String,
    payload: Payload,
    key: Option<String>,
    headers: Map<String, Value>,
    content_type: Option<String>,
}

#[derive(Debug)]
enum Payload {
    Text(String),
    Bytes(Vec<u8>),
    /// Any other JSON value, which the node returns as its serialized text.
    Json(Value),
}

/// Generates `count` messages whose ids consist of the run id and a sequence number.
pub(super) fn generate(run: &str, count: usize) -> anyhow::Result<Vec<Sample>> {
    let noise = random::bytes(LARGE_BYTES)?;
    let sample = |number: usize| Sample {
        id: format!("{run}-{number}"),
        payload: Payload::generate(number, &noise),
        key: (number % 2 == 1).then(|| format!("key {} ü", number % 7)),
        headers: match number % 3 {
            0 => Map::new(),
            _ => [("number".to_owned(), json!(number.to_string())), ("b".to_owned(), json!(""))]
                .into_iter()
                .collect(),
        },
        content_type: number.is_multiple_of(5).then(|| "application/x-sample".to_owned()),
    };
    Ok((0..count).map(sample).collect())
}

impl Payload {
    fn generate(number: usize, noise: &[u8]) -> Self {
        let bytes = match number % LARGE_EVERY {
            0 => noise,
            _ => {
                let from = number * 37 % (noise.len() - PAYLOAD_BYTES_MAX);
                &noise[from..from + number * 101 % PAYLOAD_BYTES_MAX]
            }
        };
        match number % 6 {
            0 => Self::Bytes(bytes.to_vec()),
            1 => Self::Text(String::new()),
            2 if number.is_multiple_of(LARGE_EVERY) => {
                let repeats = LARGE_BYTES.div_ceil(SPECIAL_CHARACTERS.len());
                Self::Text(format!("{} {number}", SPECIAL_CHARACTERS.repeat(repeats)))
            }
            2 => Self::Text(format!("{SPECIAL_CHARACTERS} {number}")),
            3 => Self::Json(json!({ "number": number, "list": [null, 1.5, "\n"] })),
            4 => Self::Text(STANDARD.encode(bytes)),
            _ => Self::Json(Value::Null),
        }
    }

    fn bytes(&self) -> Vec<u8> {
        match self {
            Self::Text(text) => text.clone().into_bytes(),
            Self::Bytes(bytes) => bytes.clone(),
            Self::Json(value) => value.to_string().into_bytes(),
        }
    }
}

impl Sample {
    /// Returns the body of a publish request for this message.
    pub(super) fn body(&self, topic: &str) -> Value {
        let mut body = json!({
            "topic": topic, "id": self.id, "key": self.key, "headers": self.headers,
            "content_type": self.content_type,
        });
        match &self.payload {
            Payload::Text(text) => body["payload"] = json!(text),
            Payload::Bytes(bytes) => body["payload_base64"] = json!(STANDARD.encode(bytes)),
            Payload::Json(value) => body["payload"] = value.clone(),
        }
        body
    }

    /// Returns the first field in which `message` differs from this sample, if any.
    pub(super) fn altered_field(&self, message: &Value) -> Option<&'static str> {
        let payload = match (&message["payload"], &message["payload_base64"]) {
            (Value::String(text), Value::Null) => Some(text.clone().into_bytes()),
            (Value::Null, Value::String(text)) => STANDARD.decode(text).ok(),
            _ => None,
        };
        let mut headers = message["headers"].clone();
        if let Some(headers) = headers.as_object_mut() {
            // A node that exports traces adds their context.
            headers.retain(|name, _| !matches!(name.as_str(), "traceparent" | "tracestate"));
        }
        let no_headers = headers.is_null() && self.headers.is_empty();
        let same = [
            ("id", message["id"] == json!(self.id)),
            ("payload", payload.is_some_and(|payload| payload == self.payload.bytes())),
            ("key", message["key"] == json!(self.key)),
            ("headers", no_headers || headers == json!(self.headers)),
            ("content_type", message["content_type"] == json!(self.content_type)),
        ];
        same.into_iter().find(|(_, same)| !same).map(|(field, _)| field)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the message as a correct node would.
    fn as_returned(sample: &Sample) -> Value {
        let mut message = sample.body("t");
        let bytes = sample.payload.bytes();
        match String::from_utf8(bytes) {
            Ok(text) => message["payload"] = json!(text),
            Err(error) => message["payload_base64"] = json!(STANDARD.encode(error.as_bytes())),
        }
        if message["payload"].is_string() {
            message["payload_base64"] = Value::Null;
        }
        message
    }

    #[test]
    fn unaltered_messages_match() {
        for sample in generate("run", 700).expect("samples") {
            assert_eq!(sample.altered_field(&as_returned(&sample)), None, "{sample:?}");
        }
    }

    #[test]
    fn every_hundredth_payload_is_large() {
        for (number, sample) in generate("run", 700).expect("samples").iter().enumerate() {
            let is_large = sample.payload.bytes().len() >= LARGE_BYTES;
            assert_eq!(is_large, number.is_multiple_of(LARGE_EVERY), "message {number}");
        }
    }

    #[test]
    fn every_altered_field_is_detected() {
        let samples = generate("run", 7).expect("samples");
        for sample in &samples {
            for field in ["id", "payload", "key", "headers", "content_type"] {
                let mut message = as_returned(sample);
                if field == "payload" {
                    message["payload_base64"] = Value::Null;
                }
                message[field] = json!("other");
                assert_eq!(sample.altered_field(&message), Some(field), "{sample:?}");
            }
        }
    }
}
