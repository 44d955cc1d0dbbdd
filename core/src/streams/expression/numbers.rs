//! Arithmetic and mathematical functions. A result that is not a finite number is NULL.

use std::borrow::Cow;

use super::form::{Arithmetic, Function};
use crate::streams::row_error::RowError;
use crate::streams::value::Value;

/// Applies an arithmetic operator.
pub(super) fn arithmetic(
    operator: Arithmetic,
    left: &Value,
    right: &Value,
) -> Result<Value, RowError> {
    if let (Value::Int(left), Value::Int(right)) = (left, right) {
        let exact = match operator {
            Arithmetic::Add => left.checked_add(*right),
            Arithmetic::Subtract => left.checked_sub(*right),
            Arithmetic::Multiply => left.checked_mul(*right),
            Arithmetic::Divide => left.checked_div(*right),
            Arithmetic::Remainder => remainder(*left, *right),
        };
        if let Some(exact) = exact {
            return Ok(Value::Int(exact));
        }
    }
    if matches!(left, Value::Null) || matches!(right, Value::Null) {
        return Ok(Value::Null);
    }
    let operand = |value| real(value).map_err(|reason| reason.in_operation(operator.symbol()));
    let x = operand(left)?;
    let y = operand(right)?;
    Ok(Value::float(match operator {
        Arithmetic::Add => x + y,
        Arithmetic::Subtract => x - y,
        Arithmetic::Multiply => x * y,
        Arithmetic::Divide => x / y,
        Arithmetic::Remainder => {
            let whole =
                |value: &Value, real| if let Value::Int(n) = value { *n } else { real as i64 };
            remainder(whole(left, x), whole(right, y)).map_or(f64::NAN, |rest| rest as f64)
        }
    }))
}

/// Calls a mathematical function whose arguments are not NULL. Returns `None` for other functions.
pub(super) fn call(
    function: Function,
    first: &Value,
    rest: &[Cow<'_, Value>],
) -> Option<Result<Value, RowError>> {
    let unary = |apply: fn(f64) -> f64| real(first).map(|x| Value::float(apply(x)));
    let binary = |apply: fn(f64, f64) -> f64, y| Ok(Value::float(apply(real(first)?, real(y)?)));
    Some(match (function, first, rest.first().map(|second| &**second)) {
        (Function::Abs, Value::Int(n), _) if *n != i64::MIN => Ok(Value::Int(n.abs())),
        (Function::Abs, ..) => unary(f64::abs),
        (Function::Sign, ..) => {
            real(first).map(|x| Value::Int(i64::from(x > 0.0) - i64::from(x < 0.0)))
        }
        (Function::Round, _, digits) => {
            digits.map_or(Ok(0), integer).and_then(|digits| round(first, digits))
        }
        (Function::Ceil | Function::Floor | Function::Trunc, Value::Int(n), _) => {
            Ok(Value::Int(*n))
        }
        (Function::Ceil, ..) => unary(f64::ceil),
        (Function::Floor, ..) => unary(f64::floor),
        (Function::Trunc, ..) => unary(f64::trunc),
        (Function::Mod, Value::Int(x), Some(Value::Int(y))) => {
            Ok(remainder(*x, *y).map_or(Value::Null, Value::Int))
        }
        (Function::Mod, _, Some(y)) => binary(|x, y| x % y, y),
        (Function::Power, _, Some(y)) => binary(f64::powf, y),
        (Function::Sqrt, ..) => unary(f64::sqrt),
        (Function::Exp, ..) => unary(f64::exp),
        (Function::Ln, ..) => unary(f64::ln),
        (Function::Log10, ..) => unary(f64::log10),
        (Function::Log2, ..) => unary(f64::log2),
        _ => return None,
    })
}

/// Returns an argument that must be a whole number.
pub(super) fn integer(value: &Value) -> Result<i64, RowError> {
    match value {
        Value::Int(number) => Ok(*number),
        Value::Float(number) if number.fract() == 0.0 => Ok(*number as i64),
        other => other.millis().ok_or_else(|| other.is_not("an integer").into()),
    }
}

fn real(value: &Value) -> Result<f64, RowError> {
    match value {
        Value::Int(number) => Ok(*number as f64),
        Value::Float(number) => Ok(*number),
        other => Err(other.is_not("a number").into()),
    }
}

fn remainder(left: i64, right: i64) -> Option<i64> {
    (right != 0).then(|| left.wrapping_rem(right))
}

/// Rounds to a number of decimal places, which may be negative. A half rounds away from zero.
fn round(value: &Value, digits: i64) -> Result<Value, RowError> {
    let places = digits.unsigned_abs().min(f64::MAX_10_EXP as u64) as u32;
    if let Value::Int(number) = *value {
        // Every integer is below half of 10²⁰.
        let unit = if digits < 0 { 10_i128.pow(places.min(20)) } else { 1 };
        let rounded = (i128::from(number) + i128::from(number.signum()) * unit / 2) / unit * unit;
        return Ok(i64::try_from(rounded).map_or(Value::Float(rounded as f64), Value::Int));
    }
    let number = real(value)?;
    let scale = 10_f64.powf(f64::from(places));
    if digits < 0 {
        return Ok(Value::float((number / scale).round() * scale));
    }
    // From 2⁵³ on, the scaled number has no fraction to round.
    let is_exact = (number * scale).abs() >= (1_u64 << f64::MANTISSA_DIGITS) as f64;
    Ok(Value::float(if is_exact { number } else { (number * scale).round() / scale }))
}
