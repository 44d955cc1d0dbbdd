//! Applies a built-in function to the values of its arguments.

use std::borrow::Cow;

use super::form::Function;
use super::{calendar, cast, json, like, numbers, text};
use crate::streams::row_error::RowError;
use crate::streams::value::Value;

/// Calls a function. `charge` counts the bytes that it scans beyond one pass over its arguments,
/// and fails past the limit. The caller adds the function's name to an error.
pub(super) fn call(
    function: Function,
    arguments: &[Cow<'_, Value>],
    charge: &mut dyn FnMut(usize) -> Result<(), RowError>,
) -> Result<Value, RowError> {
    let all = || arguments.iter().map(|argument| &**argument);
    let present = || all().filter(|value| !matches!(value, Value::Null));
    match (function, arguments) {
        (Function::NullIf, [left, right]) if left.total_cmp(right).is_eq() => Ok(Value::Null),
        (Function::NullIf, [left, _]) => Ok(Value::clone(left)),
        (Function::Greatest, _) => {
            Ok(present().max_by(|a, b| a.total_cmp(b)).cloned().unwrap_or_default())
        }
        (Function::Least, _) => {
            Ok(present().min_by(|a, b| a.total_cmp(b)).cloned().unwrap_or_default())
        }
        (Function::TypeOf, [value]) => Ok(Value::Text(type_of(value).to_owned())),
        (Function::Concat, _) => text::join("", present()),
        (Function::ConcatWith, [separator, ..]) if **separator != Value::Null => {
            text::join(text::expect(separator)?, present().skip(1))
        }
        (Function::JsonArray, _) => json::array(all()),
        (Function::JsonObject, _) => json::object(arguments),
        _ if present().count() < arguments.len() => Ok(Value::Null),
        (Function::Append, _) => text::join("", all()),
        (Function::Member, [value, path @ ..]) => json::follow(value, path, charge),
        (Function::MemberText, [value, path @ ..]) => {
            Ok(match json::follow(value, path, charge)? {
                Value::Json(json) => Value::Text(json),
                scalar => scalar,
            })
        }
        (Function::JsonArrayLength, [array]) => json::array_length(array),
        (Function::Like | Function::ILike, [value, pattern, escape @ ..]) => {
            let value = text::expect(value)?;
            let pattern = text::expect(pattern)?;
            let escape = escape.first().map(|escape| text::expect(escape)).transpose()?;
            like::matches(value, pattern, escape, function == Function::ILike, charge)
                .map(Value::Bool)
        }
        (Function::DateTrunc(field), [time]) => {
            calendar::truncate(cast::time(time)?, field).map(Value::Int)
        }
        (Function::Extract(field), [time]) => {
            Ok(Value::Int(calendar::extract(cast::time(time)?, field)))
        }
        (Function::FormatTimestamp, [time, format @ ..]) => {
            let format = format.first().map(|format| text::expect(format)).transpose()?;
            text::bounded(calendar::format(cast::time(time)?, format)?)
        }
        (_, [first, rest @ ..]) => match numbers::call(function, first, rest) {
            Some(result) => result,
            None => text::call(function, text::expect(first)?, rest),
        },
        (_, []) => Err(RowError::NoArgument),
    }
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Int(_) => "integer",
        Value::Decimal(number) if number.scale() == 0 => "integer",
        Value::Float(_) | Value::Real(_) | Value::Decimal(_) => "float",
        Value::Date(_) => "date",
        Value::Timestamp(_) => "timestamp",
        Value::Interval(_) => "interval",
        Value::Text(_) => "text",
        Value::Json(json) if json.starts_with('[') => "array",
        Value::Json(_) => "object",
        Value::Tagged(_) => type_of(value.plain()),
    }
}
