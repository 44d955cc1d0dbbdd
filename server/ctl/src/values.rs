//! Parsers that turn flag values into the JSON values of a request.

use anyhow::{Context as _, bail};
use serde_json::{Map, Value};
use sprawl_server_formats::{duration, size};

/// Whether the text is one of the words that remove a setting.
pub(crate) fn is_none(text: &str) -> bool {
    ["none", "never", "null"].iter().any(|word| text.trim().eq_ignore_ascii_case(word))
}

/// Parses a duration into seconds.
pub(crate) fn seconds(text: &str) -> anyhow::Result<Value> {
    let span = duration::parse(text)?;
    Ok(span.as_secs_f64().into())
}

/// Parses a duration into seconds, or `none`.
pub(crate) fn seconds_or_none(text: &str) -> anyhow::Result<Value> {
    if is_none(text) { Ok(Value::Null) } else { seconds(text) }
}

/// Parses a size into bytes, or `none`.
pub(crate) fn bytes_or_none(text: &str) -> anyhow::Result<Value> {
    if is_none(text) {
        return Ok(Value::Null);
    }
    size::parse(text).map(Value::from).map_err(anyhow::Error::msg)
}

/// Parses a whole number, or `none`.
pub(crate) fn number_or_none(text: &str) -> anyhow::Result<Value> {
    if is_none(text) {
        return Ok(Value::Null);
    }
    text.parse::<u32>().map(Value::from).context("expected a whole number, or none")
}

/// Parses a string, or `none`.
pub(crate) fn text_or_none(text: &str) -> anyhow::Result<Value> {
    Ok(if is_none(text) { Value::Null } else { text.into() })
}

/// Parses a position in a partition. An offset becomes a number; the node checks anything else.
pub(crate) fn position(text: &str) -> anyhow::Result<Value> {
    match text.trim() {
        "" => bail!("expected earliest, latest, an offset, or an RFC 3339 time"),
        text => Ok(text.parse::<u64>().map_or_else(|_| text.into(), Value::from)),
    }
}

/// Returns the values of a repeatable flag as a list, or `None` if it was not given.
pub(crate) fn non_empty(list: Vec<String>) -> Option<Value> {
    if list.is_empty() { None } else { Some(list.into()) }
}

/// Builds an object of the fields that were given.
pub(crate) fn object<const N: usize>(fields: [(&str, Option<Value>); N]) -> Map<String, Value> {
    fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}
