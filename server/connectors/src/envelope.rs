//! The JSON form of a message: the body of a webhook request, and a line of an S3 object.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;

use crate::batch::{SinkBatch, SinkMessage};

/// Appends a message as a JSON object without line breaks. Binary values are written as base64.
pub(crate) fn append(out: &mut String, batch: &SinkBatch, message: &SinkMessage) {
    out.push_str(&format!(
        r#"{{"topic":{},"partition":{},"offset":{},"timestamp":{},"#,
        json_string(&batch.topic),
        batch.partition,
        message.offset,
        message.timestamp_ms,
    ));
    match &message.key {
        Some(key) => append_bytes(out, "key", "key_base64", key),
        None => out.push_str(r#""key":null"#),
    }
    if let Some(content_type) = &message.content_type {
        out.push_str(&format!(r#","content_type":{}"#, json_string(content_type)));
    }
    out.push_str(r#","headers":"#);
    append_headers(out, message);
    out.push(',');
    match &message.payload {
        Some(payload) => append_payload(out, payload),
        None => out.push_str(r#""tombstone":true"#),
    }
    out.push('}');
}

/// Appends the headers of a message as a JSON array.
pub(crate) fn append_headers(out: &mut String, message: &SinkMessage) {
    out.push('[');
    for (index, (name, value)) in message.headers.iter().enumerate() {
        let separator = if index == 0 { "" } else { "," };
        out.push_str(&format!(r#"{separator}{{"name":{},"#, json_string(name)));
        append_bytes(out, "value", "value_base64", value);
        out.push('}');
    }
    out.push(']');
}

/// Returns a text as a JSON string.
pub(crate) fn json_string(text: &str) -> String {
    serde_json::to_string(text).expect("a string can be serialized")
}

fn append_payload(out: &mut String, payload: &[u8]) {
    match serde_json::from_slice::<&RawValue>(payload) {
        Ok(json) => {
            out.push_str(r#""payload":"#);
            // In valid JSON, a line break can only be white space between tokens.
            out.extend(json.get().split(['\n', '\r']));
        }
        Err(_) => append_bytes(out, "payload_text", "payload_base64", payload),
    }
}

fn append_bytes(out: &mut String, text_field: &str, base64_field: &str, bytes: &[u8]) {
    out.push_str(&match str::from_utf8(bytes) {
        Ok(text) => format!(r#""{text_field}":{}"#, json_string(text)),
        Err(_) => format!(r#""{base64_field}":"{}""#, STANDARD.encode(bytes)),
    });
}
