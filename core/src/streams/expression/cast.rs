//! Converts values between types, for plans from before feature level 9.

use serde_json::value::RawValue;

use super::calendar::parse_time;
use super::form::CastTarget;
use crate::streams::row_error::RowError;
use crate::streams::value::{Value, ValueError};

/// Converts a value. NULL stays NULL.
pub(super) fn convert(value: &Value, target: CastTarget) -> Result<Value, RowError> {
    let converted = match (target, value) {
        (_, Value::Null) => Some(Value::Null),
        (CastTarget::Timestamp, _) => return time(value).map(Value::Int),
        (CastTarget::Text, _) => Some(Value::Text(value.to_text())),
        (CastTarget::Bool, _) => boolean(value).map(Value::Bool),
        (CastTarget::Int, _) => integer(value).map(Value::Int),
        (CastTarget::Float, _) => real(value).map(Value::Float),
        (CastTarget::Json, Value::Text(text)) => {
            let json = serde_json::from_str::<&RawValue>(text);
            json.ok().and_then(|json| Value::from_json(json.get()))
        }
        (CastTarget::Json, _) => Some(value.clone()),
    };
    converted.ok_or_else(|| ValueError::UntypedConversion(value.describe(), target.name()).into())
}

/// Converts a number or RFC 3339 text to milliseconds since the Unix epoch.
pub(super) fn time(value: &Value) -> Result<i64, RowError> {
    let time = match value {
        Value::Int(time) => Some(*time),
        Value::Float(time) => whole(time.floor()),
        Value::Text(text) => parse_time(text),
        _ => None,
    };
    time.ok_or_else(|| RowError::InvalidTime(value.describe()))
}

fn boolean(value: &Value) -> Option<bool> {
    let Value::Text(text) = value else { return real(value).map(|number| number != 0.0) };
    let is_any = |words: [&str; 4]| words.iter().any(|word| text.trim().eq_ignore_ascii_case(word));
    if is_any(["true", "t", "yes", "1"]) {
        return Some(true);
    }
    is_any(["false", "f", "no", "0"]).then_some(false)
}

fn integer(value: &Value) -> Option<i64> {
    let exact = match value {
        Value::Int(number) => Some(*number),
        Value::Text(text) => text.trim().parse().ok(),
        _ => None,
    };
    exact.or_else(|| whole(real(value)?.trunc()))
}

fn real(value: &Value) -> Option<f64> {
    match value {
        Value::Bool(flag) => Some(f64::from(*flag)),
        Value::Int(number) => Some(*number as f64),
        Value::Float(number) => Some(*number),
        Value::Text(text) => text.trim().parse().ok().filter(|real: &f64| real.is_finite()),
        _ => None,
    }
}

fn whole(number: f64) -> Option<i64> {
    if let Value::Int(number) = Value::Float(number).normalized() { Some(number) } else { None }
}
