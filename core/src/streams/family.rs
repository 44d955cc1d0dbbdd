//! The families of types whose values have a common order.
//!
//! Keys of the state sort all values, also those of different families. That order means nothing to
//! a user, so no result may depend on it: every number would be less than the text `unavailable`.

use super::row_error::RowError;
use super::value::{Value, ValueError};

/// A family of types. Where `MIN` or `MAX` meets several, the first of these counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Family {
    /// Numbers, and the timestamps and intervals that sort as their milliseconds.
    Number,
    Boolean,
    /// Text, and the values that sort as their text, such as dates.
    Text,
    Json,
}

impl Family {
    /// Returns the family of a value; `None` for NULL.
    pub(super) fn of(value: &Value) -> Option<Self> {
        match value.plain() {
            Value::Null => None,
            Value::Timestamp(_) | Value::Interval(_) => Some(Self::Number),
            Value::Bool(_) => Some(Self::Boolean),
            Value::Json(_) => Some(Self::Json),
            number if number.is_number() => Some(Self::Number),
            _ => Some(Self::Text),
        }
    }
}

/// Whether two values have no common order. NULL has a place beside any value.
pub(super) fn are_mixed(left: &Value, right: &Value) -> bool {
    Family::of(left).zip(Family::of(right)).is_some_and(|(left, right)| left != right)
}

/// The error of an operation that would have to compare such values.
pub(super) fn mixed_error(operation: &'static str, left: &Value, right: &Value) -> RowError {
    RowError::from(ValueError::Comparison(left.describe(), right.describe()))
        .in_operation(operation)
}
