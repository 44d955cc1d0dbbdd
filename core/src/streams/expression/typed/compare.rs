//! Compares two values, or fails if their types have no common order.

use std::cmp::Ordering;

use crate::streams::row_type::DataType;
use crate::streams::value::{Timestamp, Value, ValueError, canonical_json};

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
            let is_same = left == right || canonical_json(left)? == canonical_json(right)?;
            Some(true.cmp(&is_same))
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

/// Fails if the `order` of two values of rows holds only because text was read as a time. Joins,
/// groups and sorting take it as text, and would silently disagree.
pub(crate) fn check_unambiguous(
    left: &Value,
    right: &Value,
    order: Ordering,
    tests_equality: bool,
) -> Result<(), ValueError> {
    let is_ambiguous = match (left, right) {
        _ if tests_equality && order.is_ne() => false,
        (Value::Text(left), Value::Text(right)) => left.cmp(right) != order,
        (Value::Text(_), other) | (other, Value::Text(_)) => tests_equality && other.is_number(),
        _ => false,
    };
    if is_ambiguous {
        return Err(ValueError::AmbiguousTimes(left.describe(), right.describe()));
    }
    Ok(())
}
