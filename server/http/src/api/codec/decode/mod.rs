//! Decodes JSON from clients with bounded memory, whatever the shape of the request. A `tidy` test
//! checks that no other module decodes client JSON.

mod budget;
mod explain;
mod split;

use std::collections::BTreeMap;

use serde::de::{Error as _, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer as _};
use serde_json::value::RawValue;
use sprawl_server_formats::text;

use crate::message::TextOrInteger;
use crate::problem::{Kind, Problem};
pub(crate) use split::{object_lines, split_batch};

/// Maximum number of fields in a WebSocket frame.
const FRAME_FIELDS_MAX: usize = 64;

/// Decodes a body that is one JSON object of a known form. A byte order mark is skipped.
///
/// # Errors
///
/// 400 that names the encoding, or the field that is unknown, missing or of the wrong type; 422 if
/// the body has too many values.
pub fn parse<'de, T: Deserialize<'de>>(body: &'de [u8]) -> Result<T, Problem> {
    parse_with_raw_fields(body, &[])
}

/// Like [`parse`], for a body that may be omitted.
pub(crate) fn parse_or_default<'de, T>(body: &'de [u8]) -> Result<T, Problem>
where
    T: Default + Deserialize<'de>,
{
    if body.trim_ascii().is_empty() { Ok(T::default()) } else { parse(body) }
}

/// Like [`parse`], but puts no limit on the shape of `raw_fields`, which `T` must borrow as
/// [`RawValue`].
pub(crate) fn parse_with_raw_fields<'de, T: Deserialize<'de>>(
    body: &'de [u8],
    raw_fields: &[&str],
) -> Result<T, Problem> {
    let body = text::strip_bom(body);
    // Serde would accept an array as the struct's fields in order.
    if body.trim_ascii_start().starts_with(b"[") {
        let detail = "expected a JSON object, but the body is a JSON array";
        return Err(Problem::new(Kind::Malformed, detail));
    }
    budget::check(body, raw_fields)?;
    serde_json::from_slice(body).map_err(|error| {
        let mut again = serde_json::Deserializer::from_slice(body);
        let again: Result<T, _> = serde_path_to_error::deserialize(&mut again);
        let field = again.err().map(|error| error.path().to_string());
        let problem = explain::explain(body, 0, &error);
        match field.filter(|field| field != "." && error.is_data()) {
            Some(field) if !problem.names(&field) => problem.about(&field),
            Some(_) | None => problem,
        }
    })
}

/// Returns the content of a JSON string, or `None` for other values and for invalid escapes.
pub fn string(value: &RawValue) -> Option<String> {
    if !value.get().starts_with('"') {
        return None;
    }
    serde_json::from_str(value.get()).ok()
}

/// Returns the content of the string at the start of `json`, and the length of its JSON text.
pub(crate) fn leading_string(json: &[u8]) -> Option<(String, usize)> {
    let mut strings = serde_json::Deserializer::from_slice(json).into_iter::<String>();
    Some((strings.next()?.ok()?, strings.byte_offset()))
}

/// Returns a JSON string as a list of one, or the strings in a JSON array. Any other value, and an
/// array with too many values, gives an empty list.
#[cfg(not(madsim))]
pub fn strings(value: &RawValue) -> Vec<String> {
    let is_bounded = budget::check(value.get().as_bytes(), &[]).is_ok();
    let list = is_bounded.then(|| serde_json::from_str::<Vec<&RawValue>>(value.get()).ok());
    list.flatten().unwrap_or_else(|| vec![value]).into_iter().filter_map(string).collect()
}

/// Splits a WebSocket frame into its fields without decoding their values.
///
/// # Errors
///
/// 400 if the frame is not a JSON object, or has more than [`FRAME_FIELDS_MAX`] fields.
pub(crate) fn frame_fields(frame: &str) -> Result<BTreeMap<String, &RawValue>, Problem> {
    struct Fields;
    impl<'de> Visitor<'de> for Fields {
        type Value = BTreeMap<String, &'de RawValue>;
        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a JSON object")
        }
        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut fields = BTreeMap::new();
            while let Some((name, value)) = map.next_entry()? {
                fields.insert(name, value);
                if fields.len() > FRAME_FIELDS_MAX {
                    return Err(A::Error::custom(format!("more than {FRAME_FIELDS_MAX} fields")));
                }
            }
            Ok(fields)
        }
    }
    let mut json = serde_json::Deserializer::from_str(frame.trim_start_matches('\u{feff}'));
    let fields = json.deserialize_map(Fields).and_then(|fields| json.end().map(|()| fields));
    fields.map_err(|error| {
        Problem::new(Kind::Malformed, format!("the frame is not a JSON object: {error}"))
    })
}

/// Returns the `id` of a message, even if the JSON after it is invalid, and whether the input is a
/// valid object.
pub(crate) fn message_id(json: &[u8]) -> (Option<String>, bool) {
    struct IdVisitor<'a>(&'a mut Option<TextOrInteger>);
    impl<'de> Visitor<'de> for IdVisitor<'_> {
        type Value = ();
        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a JSON object")
        }
        fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
            while let Some(name) = fields.next_key::<String>()? {
                match &*name {
                    "id" => *self.0 = fields.next_value()?,
                    _ => drop(fields.next_value::<IgnoredAny>()?),
                }
            }
            Ok(())
        }
    }
    let mut id = None;
    let mut json = serde_json::Deserializer::from_slice(text::strip_bom(json));
    let read = json.deserialize_map(IdVisitor(&mut id));
    (id.map(|id| id.0), read.is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_extracted_from_an_invalid_message() {
        for (json, found) in [
            (r#"{"id":"a","payload":NaN}"#, (Some("a"), false)),
            (r#"{"payload":"x","id":"a"}"#, (Some("a"), true)),
            (r#"{"payload":"x"}"#, (None, true)),
            ("\u{feff}{\"id\":7}", (Some("7"), true)),
            (r#"{"id":[]}"#, (None, false)),
            ("[]", (None, false)),
        ] {
            let (id, is_object) = message_id(json.as_bytes());
            assert_eq!((id.as_deref(), is_object), found, "{json}");
        }
    }

    #[test]
    fn a_frame_has_a_limited_number_of_fields() {
        let frame = |count: usize| {
            let fields: Vec<String> = (0..count).map(|name| format!("\"{name}\":0")).collect();
            format!("\u{feff}{{{}}}", fields.join(","))
        };
        assert_eq!(frame_fields(&frame(64)).map(|fields| fields.len()), Ok(64));
        let problem = frame_fields(&frame(65)).expect_err("too many");
        assert!(problem.detail().contains("more than 64 fields"), "{problem:?}");
    }
}
