//! Functions on text. Positions count characters, from 1.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::form::Function;
use super::numbers::integer;
use crate::streams::limit_error::LimitError;
use crate::streams::row_error::RowError;
use crate::streams::value::Value;

/// The maximum size of the text or JSON that a function returns, in bytes.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// Calls a function whose first argument is `text`, and whose other arguments are not NULL.
pub(super) fn call(
    function: Function,
    text: &str,
    rest: &[Cow<'_, Value>],
) -> Result<Value, RowError> {
    let length = || text.chars().count() as i64;
    let result = match (function, rest) {
        (Function::Length, []) => return Ok(Value::Int(length())),
        (Function::OctetLength, []) => return Ok(Value::Int(text.len() as i64)),
        (Function::StartsWith, [part]) => return Ok(Value::Bool(text.starts_with(expect(part)?))),
        (Function::EndsWith, [part]) => return Ok(Value::Bool(text.ends_with(expect(part)?))),
        (Function::Position, [part]) => {
            let position = text.find(expect(part)?).map_or(0, |at| text[..at].chars().count() + 1);
            return Ok(Value::Int(position as i64));
        }
        (Function::Lower, []) => text.to_lowercase(),
        (Function::Upper, []) => text.to_uppercase(),
        (Function::Reverse, []) => text.chars().rev().collect(),
        (Function::Trim | Function::TrimStart | Function::TrimEnd, _) => {
            trim(function, text, optional(rest)?).to_owned()
        }
        (Function::Substring, [start, count @ ..]) => {
            let count = count.first().map(|count| integer(count)).transpose()?;
            substring(text, integer(start)?, count)
        }
        (Function::Left, [count]) => match integer(count)? {
            count @ 0.. => slice(text, 0, count),
            count => slice(text, 0, length() + count),
        },
        (Function::Right, [count]) => match integer(count)? {
            count @ 0.. => slice(text, length() - count, i64::MAX),
            count => slice(text, count.saturating_neg(), i64::MAX),
        },
        (Function::PadStart | Function::PadEnd, [width, fill @ ..]) => {
            let width = integer(width)?.max(0);
            let kept = slice(text, 0, width);
            let padding = pad(width - length(), optional(fill)?)?;
            if function == Function::PadStart { padding + &kept } else { kept + &padding }
        }
        (Function::Replace, [old, new]) => match expect(old)? {
            "" => text.to_owned(),
            old => return concatenate(expect(new)?, text.split(old)),
        },
        (Function::SplitPart, [separator, number]) => {
            split_part(text, expect(separator)?, integer(number)?)?.to_owned()
        }
        _ => return Err(RowError::ArgumentCount),
    };
    bounded(result)
}

/// Returns an argument that must be text.
pub(super) fn expect(value: &Value) -> Result<&str, RowError> {
    match value {
        Value::Text(text) => Ok(text),
        other => Err(other.is_not("text").into()),
    }
}

/// Joins values of any type as text.
pub(super) fn join<'a>(
    separator: &str,
    values: impl Iterator<Item = &'a Value>,
) -> Result<Value, RowError> {
    let parts = values.map(|value| match value {
        Value::Text(text) => Cow::Borrowed(text.as_str()),
        other => Cow::Owned(other.to_text()),
    });
    concatenate(separator, parts)
}

/// Returns a function's result, unless it is too long.
pub(super) fn bounded(text: String) -> Result<Value, RowError> {
    check_size(text.len()).map(|()| Value::Text(text))
}

/// Fails if a result of this many bytes is too long.
pub(super) fn check_size(bytes: usize) -> Result<(), RowError> {
    if bytes > TEXT_BYTES_MAX {
        return Err(LimitError::Text { mib_max: TEXT_BYTES_MAX >> 20 }.into());
    }
    Ok(())
}

pub(super) fn concatenate(
    separator: &str,
    parts: impl Iterator<Item = impl AsRef<str>>,
) -> Result<Value, RowError> {
    let mut result = String::new();
    for (index, part) in parts.enumerate() {
        let separator = if index == 0 { "" } else { separator };
        check_size(result.len() + separator.len() + part.as_ref().len())?;
        result.extend([separator, part.as_ref()]);
    }
    Ok(Value::Text(result))
}

/// Returns an optional last argument that is a space by default.
fn optional<'a>(rest: &'a [Cow<'_, Value>]) -> Result<&'a str, RowError> {
    rest.first().map_or(Ok(" "), |value| expect(value))
}

fn trim<'a>(function: Function, mut text: &'a str, characters: &str) -> &'a str {
    let characters: BTreeSet<char> = characters.chars().collect();
    if function != Function::TrimEnd {
        text = text.trim_start_matches(|c| characters.contains(&c));
    }
    if function != Function::TrimStart {
        text = text.trim_end_matches(|c| characters.contains(&c));
    }
    text
}

/// Returns the characters at the indexes `from..to`, which count from 0 and may be out of range.
pub(super) fn slice(text: &str, from: i64, to: i64) -> String {
    let index = |index: i64| usize::try_from(index.max(0)).unwrap_or(usize::MAX);
    text.chars().take(index(to)).skip(index(from)).collect()
}

/// A negative start counts from the end, and a negative count takes the characters before it.
fn substring(text: &str, start: i64, count: Option<i64>) -> String {
    let first = if start < 0 { text.chars().count() as i64 + start } else { start - 1 };
    let other = count.map_or(i64::MAX, |count| first.saturating_add(count));
    slice(text, first.min(other), first.max(other))
}

fn pad(missing: i64, fill: &str) -> Result<String, RowError> {
    let missing = usize::try_from(missing.max(0)).unwrap_or(usize::MAX);
    check_size(missing)?;
    Ok(fill.chars().cycle().take(missing).collect())
}

fn split_part<'a>(text: &'a str, separator: &str, number: i64) -> Result<&'a str, RowError> {
    let Some(index) = number.unsigned_abs().checked_sub(1) else {
        return Err(RowError::PartZero);
    };
    let index = usize::try_from(index).unwrap_or(usize::MAX);
    let part = match (separator, number) {
        ("", _) => (index == 0).then_some(text),
        (_, 1..) => text.split(separator).nth(index),
        _ => text.rsplit(separator).nth(index),
    };
    Ok(part.unwrap_or(""))
}
