//! Compares two values, or fails if their types have no common order.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::streams::row_type::DataType;
use crate::streams::value::{Timestamp, Value, ValueError};

/// The maximum nesting of JSON values that are compared. Each level scans its text again.
const JSON_DEPTH_MAX: usize = 16;

/// Compares values. JSON can be compared only if the caller `tests_equality`.
pub(crate) fn compare(
    left: &Value,
    right: &Value,
    tests_equality: bool,
) -> Result<Ordering, ValueError> {
    use Value::{Bool, Date, Decimal, Int, Interval, Json, Null, Text};
    let order = match (left, right) {
        (Int(_) | Decimal(_), Int(_) | Decimal(_))
        | (Null, _)
        | (_, Null)
        | (Bool(_), Bool(_))
        | (Interval(_), Interval(_)) => Some(left.total_cmp(right)),
        // One side is untyped, and JSON has no other way to spell a time.
        (Text(left), Text(right)) => {
            let time = |text| Timestamp::parse(text)?.finite().ok();
            let times = time(right).and_then(|right| Some(time(left)?.cmp(&right)));
            Some(times.unwrap_or_else(|| left.cmp(right)))
        }
        (Json(left), Json(right)) if tests_equality => {
            is_same_json(left, right, 0).map(|is_same| true.cmp(&is_same))
        }
        (Date(_) | Value::Timestamp(_), _) | (_, Date(_) | Value::Timestamp(_)) => {
            let times = left.to_timestamp().ok().zip(right.to_timestamp().ok());
            let lengths = || Some(left.to_number().ok()?.total_cmp(&*right.to_number().ok()?));
            times.map(|(left, right)| left.micros.cmp(&right.micros)).or_else(lengths)
        }
        // The messages of one topic may spell a time as text or as milliseconds.
        (Text(_), _) | (_, Text(_)) => (left.to_timestamp().ok().zip(right.to_timestamp().ok()))
            .map(|(left, right)| left.micros.cmp(&right.micros)),
        _ => (left.to_float().ok().zip(right.to_float().ok()))
            .map(|(left, right)| Value::Float(left).total_cmp(&Value::Float(right))),
    };
    order.ok_or_else(|| ValueError::Comparison(left.describe(), right.describe()))
}

/// Converts a quoted constant to the type of the value that it is compared with.
pub(crate) fn literal_for(literal: &Value, other: &Value) -> Option<Value> {
    let Value::Text(text) = literal else { return None };
    match other {
        Value::Bool(_) => literal.cast(DataType::Bool).ok(),
        Value::Json(_) => literal.cast(DataType::Json).ok(),
        Value::Interval(_) => literal.cast(DataType::Interval).ok(),
        _ if other.is_number() => Value::parse_number(text.trim()),
        _ => None,
    }
}

/// Compares as `jsonb` does: white space, the order of members and the scale do not count.
fn is_same_json(left: &str, right: &str, depth: usize) -> Option<bool> {
    if left == right {
        return Some(true);
    }
    (depth < JSON_DEPTH_MAX).then_some(())?;
    let (left, right): (Vec<&RawValue>, Vec<&RawValue>) =
        match (left.as_bytes().first()?, right.as_bytes().first()?) {
            (b'[', b'[') => (serde_json::from_str(left).ok()?, serde_json::from_str(right).ok()?),
            (b'{', b'{') => {
                let members = |json| serde_json::from_str::<BTreeMap<String, &RawValue>>(json).ok();
                let (left, right) = (members(left)?, members(right)?);
                if !left.keys().eq(right.keys()) {
                    return Some(false);
                }
                (left.into_values().collect(), right.into_values().collect())
            }
            _ => {
                let (left, right) = (Value::from_exact_json(left)?, Value::from_exact_json(right)?);
                return Some(left.total_cmp(&right).is_eq());
            }
        };
    left.iter().zip(&right).try_fold(left.len() == right.len(), |is_same, (left, right)| {
        Some(is_same && is_same_json(left.get(), right.get(), depth + 1)?)
    })
}
