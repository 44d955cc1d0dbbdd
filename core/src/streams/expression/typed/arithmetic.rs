//! Arithmetic on numbers, times and intervals.

use std::borrow::Cow;

use crate::streams::expression::Arithmetic::{self, Add, Divide, Multiply, Remainder, Subtract};
use crate::streams::row_type::DataType;
use crate::streams::value::{Interval, Value, ValueError, checked_date};

type Outcome = Result<Value, ValueError>;

/// Applies an arithmetic operator.
pub(crate) fn arithmetic(operator: Arithmetic, left: &Value, right: &Value) -> Outcome {
    match (left, right) {
        (Value::Int(left), Value::Int(right)) => integers(operator, *left, *right),
        (Value::Null, _) | (_, Value::Null) => Ok(Value::Null),
        (Value::Int(_) | Value::Decimal(_), Value::Int(_) | Value::Decimal(_)) => {
            let left = left.to_decimal()?;
            let right = right.to_decimal()?;
            let result = match operator {
                Add => left.plus(&right),
                Subtract => left.plus(&right.negated()),
                Multiply => left.times(&right),
                Divide => left.divided(&right)?,
                Remainder => left.remainder(&right)?,
            };
            result.bounded().map(Value::Decimal)
        }
        (Value::Real(left), Value::Real(right)) => {
            floats(operator, (*left).into(), (*right).into())?.cast(DataType::Real)
        }
        _ if left.is_number() && right.is_number() => {
            floats(operator, left.to_float()?, right.to_float()?)
        }
        _ => times(operator, &*time_operand(left, right)?, &*time_operand(right, left)?),
    }
}

/// The value that a quoted constant stands for in arithmetic.
pub(crate) fn literal_operand(text: &str) -> Option<Value> {
    (Value::parse_number(text.trim()).or_else(|| Value::parse_time(text)))
        .or_else(|| Interval::parse(text).map(Value::Interval))
}

pub(super) fn negate(value: &Value) -> Outcome {
    match value {
        Value::Float(number) => Ok(Value::Float(-number)),
        Value::Real(number) => Ok(Value::Real(-number)),
        Value::Interval(interval) => interval.negated().map(Value::Interval),
        other => arithmetic(Subtract, &Value::Int(0), &*other.to_number()?),
    }
}

pub(super) fn finite(number: f64) -> Outcome {
    if number.is_finite() { Ok(Value::Float(number)) } else { Err(ValueError::NotFinite) }
}

fn integers(operator: Arithmetic, left: i64, right: i64) -> Outcome {
    let result = match operator {
        Divide | Remainder if right == 0 => return Err(ValueError::DivisionByZero),
        Add => left.checked_add(right),
        Subtract => left.checked_sub(right),
        Multiply => left.checked_mul(right),
        Divide => left.checked_div(right),
        Remainder => Some(left.wrapping_rem(right)),
    };
    result.map(Value::Int).ok_or(ValueError::OutOfRange(DataType::BigInt))
}

fn floats(operator: Arithmetic, left: f64, right: f64) -> Outcome {
    let result = match operator {
        Divide | Remainder if right == 0.0 => return Err(ValueError::DivisionByZero),
        Add => left + right,
        Subtract => left - right,
        Multiply => left * right,
        Divide => left / right,
        Remainder => left % right,
    };
    if matches!(operator, Multiply | Divide) && result == 0.0 && left != 0.0 && right != 0.0 {
        return Err(ValueError::OutOfRange(DataType::Double));
    }
    finite(result)
}

/// Reads untyped text as the time that it spells.
fn time_operand<'a>(value: &'a Value, other: &Value) -> Result<Cow<'a, Value>, ValueError> {
    let Value::Text(text) = value else { return Ok(Cow::Borrowed(value)) };
    match Value::parse_time(text) {
        // The planner has taken such a number in the bounds of a join as milliseconds, not days.
        Some(Value::Date(_)) if other.is_number() => {
            Err(ValueError::Undefined("cast the text to DATE before adding days to it"))
        }
        time => time.map(Cow::Owned).ok_or_else(|| value.is_not("a number")),
    }
}

fn times(operator: Arithmetic, left: &Value, right: &Value) -> Outcome {
    let days = |date: &i32| checked_date((*date).into()).map(i64::from);
    match (left, operator, right) {
        (Value::Date(left), Subtract, Value::Date(right)) => {
            Ok(Value::Int(days(left)? - days(right)?))
        }
        (_, Subtract, Value::Date(_) | Value::Timestamp(_)) => {
            let left = left.to_timestamp()?.finite()?;
            let right = right.to_timestamp()?.finite()?;
            Interval::of_micros(i128::from(left) - i128::from(right)).map(Value::Interval)
        }
        (_, Subtract, _) => times(Add, left, &negate(right)?),
        (Value::Interval(left), Add, Value::Interval(right)) => {
            left.plus(*right).map(Value::Interval)
        }
        (Value::Date(date), Add, count) | (count, Add, Value::Date(date)) if count.is_number() => {
            let count = count.millis().ok_or_else(|| count.is_not("a whole number of days"))?;
            checked_date(days(date)?.saturating_add(count)).map(Value::Date)
        }
        (time, Add, Value::Interval(interval)) | (Value::Interval(interval), Add, time) => {
            time.to_timestamp()?.plus(*interval).map(Value::Timestamp)
        }
        (time @ Value::Timestamp(_), Add, millis) | (millis, Add, time @ Value::Timestamp(_))
            if millis.is_number() =>
        {
            times(Add, time, &millis.cast(DataType::Interval)?)
        }
        (Value::Interval(interval), Multiply, factor)
        | (factor, Multiply, Value::Interval(interval))
            if factor.is_number() =>
        {
            let factor = factor.to_float()?;
            interval.scaled(|part| part * factor).map(Value::Interval)
        }
        (Value::Interval(interval), Divide, divisor) if divisor.is_number() => {
            match divisor.to_float()? {
                0.0 => Err(ValueError::DivisionByZero),
                divisor => interval.scaled(|part| part / divisor).map(Value::Interval),
            }
        }
        _ => arithmetic(operator, &*left.to_number()?, &*right.to_number()?),
    }
}
