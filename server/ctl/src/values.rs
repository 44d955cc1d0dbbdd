//! Parsers that turn flag values into the JSON values of a request.

use serde_json::{Map, Value};
use sprawl_server_formats::{duration, size};

/// Whether the text is one of the words that remove a setting.
pub(crate) fn is_none(text: &str) -> bool {
    ["none", "never", "null"].iter().any(|word| text.trim().eq_ignore_ascii_case(word))
}

/// Parses a duration into seconds.
pub(crate) fn seconds(text: &str) -> Result<Value, String> {
    let span = duration::parse(text).map_err(|error| error.to_string())?;
    Ok(span.as_secs_f64().into())
}

/// Parses a duration into seconds, or `none`.
pub(crate) fn seconds_or_none(text: &str) -> Result<Value, String> {
    if is_none(text) { Ok(Value::Null) } else { seconds(text) }
}

/// Parses a size into bytes, or `none`.
pub(crate) fn bytes_or_none(text: &str) -> Result<Value, String> {
    if is_none(text) {
        return Ok(Value::Null);
    }
    size::parse(text).map(Value::from)
}

/// Parses a whole number, or `none`.
pub(crate) fn number_or_none(text: &str) -> Result<Value, String> {
    if is_none(text) {
        return Ok(Value::Null);
    }
    text.parse::<u32>().map(Value::from).map_err(|_| "expected a whole number, or none".to_owned())
}

/// Parses a string, or `none`.
pub(crate) fn text_or_none(text: &str) -> Result<Value, String> {
    Ok(if is_none(text) { Value::Null } else { text.into() })
}

/// Parses a position in a partition. An offset becomes a number; the node checks anything else.
pub(crate) fn position(text: &str) -> Result<Value, String> {
    match text.trim() {
        "" => Err("expected earliest, latest, an offset, or an RFC 3339 time".to_owned()),
        text => Ok(text.parse::<u64>().map_or_else(|_| text.into(), Value::from)),
    }
}

/// Builds an object of the fields that were given.
pub(crate) fn object<const N: usize>(fields: [(&str, Option<Value>); N]) -> Map<String, Value> {
    fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}
