//! Reads and builds JSON objects and arrays. Reading scans the text, and builds no tree.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::text::{check_size, expect};
use crate::streams::document::{DocumentWriter, Part};
use crate::streams::row_error::RowError;
use crate::streams::value::{Value, ValueError};

/// Follows field names and array indexes into a value. Anything that is not there is NULL.
pub(super) fn follow(
    value: &Value,
    path: &[Cow<'_, Value>],
    charge: &mut dyn FnMut(usize) -> Result<(), RowError>,
) -> Result<Value, RowError> {
    let Some(member) = locate(value, path, charge)? else { return Ok(Value::Null) };
    Ok(Value::from_json(member.json()).ok_or(RowError::UnreadableMember)?.with_tags_of(member))
}

/// Like [`follow`], but returns the member's JSON, or `None` if it is missing.
pub(super) fn locate<'a>(
    value: &'a Value,
    path: &[Cow<'_, Value>],
    charge: &mut dyn FnMut(usize) -> Result<(), RowError>,
) -> Result<Option<Part<'a>>, RowError> {
    let Some(whole) = value.container() else { return Ok(None) };
    let mut json = whole.json();
    for (depth, step) in path.iter().enumerate() {
        if depth > 0 {
            charge(json.len())?;
        }
        // EXTRACT and ROUND yield decimals.
        let whole = if let Value::Decimal(number) = &**step { number.to_integer() } else { None };
        let found = match whole.map(Value::Int).as_ref().unwrap_or(step) {
            Value::Text(name) if json.starts_with('{') => find(json, Step::Field(name))?,
            Value::Int(index) if json.starts_with('[') => {
                let index = if *index < 0 { count(json)? + index } else { *index };
                find(json, Step::Index(index))?
            }
            Value::Text(_) | Value::Int(_) => None,
            other => return Err(other.is_not("a name or an index").into()),
        };
        let Some(found) = found else { return Ok(None) };
        json = found.get();
    }
    Ok(Some(whole.within(json)))
}

/// Returns the number of elements of an array.
pub(super) fn array_length(value: &Value) -> Result<Value, RowError> {
    match value {
        Value::Json(json) if json.starts_with('[') => count(json).map(Value::Int),
        Value::Json(_) => Err(ValueError::Expected("an array", "an object").into()),
        other => Err(other.is_not("an array").into()),
    }
}

/// Builds an array.
pub(super) fn array<'a>(elements: impl Iterator<Item = &'a Value>) -> Result<Value, RowError> {
    build(*b"[]", elements.map(|element| (b',', element)))
}

/// Builds an object from alternating names and values.
pub(super) fn object(arguments: &[Cow<'_, Value>]) -> Result<Value, RowError> {
    let pairs = arguments.as_chunks().0;
    for [name, _] in pairs {
        expect(name.plain())?;
    }
    build(*b"{}", pairs.iter().flat_map(|[name, value]| [(b',', name.plain()), (b':', &**value)]))
}

/// Writes values between brackets, each but the first after its separator.
fn build<'a>(
    [open, close]: [u8; 2],
    values: impl Iterator<Item = (u8, &'a Value)>,
) -> Result<Value, RowError> {
    let mut out = DocumentWriter::default();
    out.text().push(open);
    for (index, (separator, value)) in values.enumerate() {
        out.text().extend((index > 0).then_some(separator));
        value.write_to(&mut out);
        check_size(out.bytes() + 1)?;
    }
    out.text().push(close);
    Ok(Value::of_container(out.finish()))
}

fn count(array: &str) -> Result<i64, RowError> {
    let elements: Vec<IgnoredAny> =
        serde_json::from_str(array).map_err(RowError::InvalidJsonValue)?;
    Ok(elements.len() as i64)
}

fn find<'a>(json: &'a str, step: Step<'_>) -> Result<Option<&'a RawValue>, RowError> {
    serde_json::Deserializer::from_str(json)
        .deserialize_any(step)
        .map_err(RowError::InvalidJsonValue)
}

/// The member to find. Of two fields with one name, the last counts.
#[derive(Clone, Copy, PartialEq)]
enum Step<'a> {
    Field(&'a str),
    Index(i64),
}

impl<'de> Visitor<'de> for Step<'_> {
    type Value = Option<&'de RawValue>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some((name, value)) = fields.next_entry::<&RawValue, &RawValue>()? {
            if unquote(name.get()).is_some_and(|name| self == Step::Field(&name)) {
                found = Some(value);
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        let mut index = 0;
        while let Some(element) = elements.next_element::<&RawValue>()? {
            if self == Step::Index(index) {
                found = Some(element);
            }
            index += 1;
        }
        Ok(found)
    }
}

/// Decodes a field name. It is borrowed unless it has escapes.
fn unquote(quoted: &str) -> Option<Cow<'_, str>> {
    if quoted.contains('\\') {
        return serde_json::from_str(quoted).ok().map(Cow::Owned);
    }
    quoted.strip_prefix('"')?.strip_suffix('"').map(Cow::Borrowed)
}
