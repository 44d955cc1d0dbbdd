//! The running values of aggregate functions.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::family::{Family, are_mixed, mixed_error};
use super::list::List;
use super::plan::AggregateFunction;
use super::row_error::RowError;
use super::state::bounded_key;
use super::value::{Sum, Value, ValueError, sort_key};

/// The state of one aggregate function in one group.
///
/// This is a stored form: append new variants at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Accumulator {
    Count(i64),
    Distinct(BTreeSet<Bytes>),
    Sum(Total),
    Avg(Total),
    Min(Value),
    Max(Value),
    ExactSum(Box<Sum>),
    ExactAvg(Box<Sum>),
    /// The number of distinct values, which are rows of their own.
    DistinctCount(i64),
    /// The number of rows of a group that can lose them. It follows the aggregates.
    Rows(i64),
    /// It needs feature level 10.
    List(List),
}

/// Whether a row enters a group or leaves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sign {
    Add = 1,
    Retract = -1,
}

/// A sum whose integer part is exact, in whatever order its terms arrive.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Total {
    count: i64,
    integers: i128,
    /// The sum of the other terms, if there are any.
    floats: Option<f64>,
}

/// Checks that a function accepts an argument, so that adding it cannot fail.
pub(super) fn check_argument(
    function: AggregateFunction,
    value: &Value,
    is_exact: bool,
) -> Result<(), RowError> {
    match function {
        AggregateFunction::Sum | AggregateFunction::Avg if is_exact => {
            Sum::check(value).map_err(RowError::from)
        }
        AggregateFunction::Sum | AggregateFunction::Avg => {
            if matches!(value, Value::Null | Value::Int(_) | Value::Float(_)) {
                return Ok(());
            }
            Err(ValueError::NotSummable(value.type_name()).into())
        }
        AggregateFunction::CountDistinct => bounded_key(std::slice::from_ref(value)).map(drop),
        AggregateFunction::Count | AggregateFunction::Min | AggregateFunction::Max => Ok(()),
    }
}

impl Accumulator {
    pub(super) fn new(function: AggregateFunction) -> Self {
        match function {
            AggregateFunction::Count => Self::Count(0),
            AggregateFunction::CountDistinct => Self::Distinct(BTreeSet::new()),
            AggregateFunction::Sum => Self::Sum(Total::default()),
            AggregateFunction::Avg => Self::Avg(Total::default()),
            AggregateFunction::Min => Self::Min(Value::Null),
            AggregateFunction::Max => Self::Max(Value::Null),
        }
    }

    /// Adds or retracts a value. Only counts and exact sums can retract by themselves.
    ///
    /// Returns an error to report if `MIN` or `MAX` has left out this value, or its earlier ones.
    pub(super) fn update(&mut self, value: &Value, sign: Sign) -> Option<RowError> {
        if matches!(value, Value::Null) {
            return None;
        }
        match self {
            Self::Count(count) | Self::DistinctCount(count) | Self::Rows(count) => {
                *count += sign as i64
            }
            Self::ExactSum(sum) | Self::ExactAvg(sum) => match sign {
                Sign::Add => sum.add(value),
                Sign::Retract => sum.subtract(value),
            },
            Self::List(list) => list.update(value, sign),
            Self::Distinct(seen) => drop(seen.insert(sort_key(std::slice::from_ref(value)).into())),
            Self::Sum(total) | Self::Avg(total) => total.merge(&Total::of(value)),
            Self::Min(best) => return keep_best(best, value, Ordering::Less),
            Self::Max(best) => return keep_best(best, value, Ordering::Greater),
        }
        None
    }

    /// Adds the rows of another accumulator of the same function. Returns what [`Self::update`]
    /// does.
    pub(super) fn merge(&mut self, other: Self) -> Option<RowError> {
        match other {
            Self::Min(value) | Self::Max(value) => return self.update(&value, Sign::Add),
            Self::DistinctCount(_) | Self::Rows(_) => {
                unreachable!("only slices and sessions merge")
            }
            Self::ExactSum(more) | Self::ExactAvg(more) => {
                if let Self::ExactSum(sum) | Self::ExactAvg(sum) = self {
                    sum.merge(&more);
                }
            }
            Self::List(more) => {
                if let Self::List(list) = self {
                    list.merge(more);
                }
            }
            Self::Count(more) => {
                if let Self::Count(count) = self {
                    *count += more;
                }
            }
            Self::Distinct(mut more) => {
                if let Self::Distinct(seen) = self {
                    seen.append(&mut more);
                }
            }
            Self::Sum(more) | Self::Avg(more) => {
                if let Self::Sum(total) | Self::Avg(total) = self {
                    total.merge(&more);
                }
            }
        }
        None
    }

    pub(super) fn value(&self) -> Value {
        match self {
            Self::Count(count) | Self::DistinctCount(count) | Self::Rows(count) => {
                Value::Int(*count)
            }
            Self::List(list) => list.value(),
            Self::ExactSum(sum) => sum.total(),
            Self::ExactAvg(sum) => sum.average(),
            Self::Distinct(seen) => Value::Int(seen.len() as i64),
            Self::Sum(Total { count: 0, .. }) | Self::Avg(Total { count: 0, .. }) => Value::Null,
            Self::Sum(total) => match (total.floats, i64::try_from(total.integers)) {
                (None, Ok(sum)) => Value::Int(sum),
                _ => Value::float(total.as_float()),
            },
            Self::Avg(total) => Value::float(total.as_float() / total.count as f64),
            Self::Min(value) | Self::Max(value) => value.without_sort_prefix(),
        }
    }
}

/// Of values without a common order, keeps that of the first [`Family`]. The result thus does not
/// depend on the order of the rows, and a number replaces text that an older release has stored.
fn keep_best(best: &mut Value, value: &Value, better: Ordering) -> Option<RowError> {
    if are_mixed(value, best) {
        let mut left_out = value.clone();
        if Family::of(value) < Family::of(best) {
            std::mem::swap(best, &mut left_out);
        }
        let function = if better == Ordering::Less { "MIN" } else { "MAX" };
        return Some(mixed_error(function, &left_out, best));
    }
    if matches!(best, Value::Null) || value.total_cmp(best) == better {
        best.clone_from(value);
    }
    None
}

impl Total {
    fn of(value: &Value) -> Self {
        match *value {
            Value::Int(term) => Self { count: 1, integers: term.into(), floats: None },
            Value::Float(term) => Self { count: 1, integers: 0, floats: Some(term) },
            _ => Self::default(),
        }
    }

    fn merge(&mut self, other: &Self) {
        self.count += other.count;
        self.integers += other.integers;
        if let Some(more) = other.floats {
            *self.floats.get_or_insert(0.0) += more;
        }
    }

    fn as_float(&self) -> f64 {
        self.integers as f64 + self.floats.unwrap_or(0.0)
    }
}
