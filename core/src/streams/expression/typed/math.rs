//! Mathematical functions. An undefined result is an error.

use bigdecimal::RoundingMode;

use super::arithmetic::{finite, negate};
use crate::streams::expression::Function;
use crate::streams::value::{Decimal, Value, ValueError};

type Outcome = Result<Value, ValueError>;

pub(super) fn absolute(value: &Value) -> Outcome {
    let is_negative = match value {
        Value::Decimal(number) => number.sign() < 0,
        other => other.to_float()?.is_sign_negative(),
    };
    if is_negative { negate(value) } else { Ok(value.clone()) }
}

/// Applies SIGN, ROUND, CEIL, FLOOR or TRUNC. An integer yields a decimal, which prints as an
/// integer, but divides with a fraction as PostgreSQL's result does.
pub(super) fn round(function: Function, value: &Value, places: Option<i64>) -> Outcome {
    let is_float = matches!(value, Value::Float(_) | Value::Real(_));
    let (mode, whole): (_, fn(f64) -> f64) = match function {
        Function::Sign => return Ok(Value::Decimal(Decimal::new(value.to_decimal()?.sign(), 0))),
        Function::Ceil => (RoundingMode::Ceiling, f64::ceil),
        Function::Floor => (RoundingMode::Floor, f64::floor),
        Function::Trunc => (RoundingMode::Down, f64::trunc),
        _ => (RoundingMode::HalfUp, f64::round_ties_even),
    };
    match (is_float, places) {
        (true, None) => Ok(Value::Float(whole(value.to_float()?))),
        (true, Some(places)) => {
            let shortest = Decimal::parse(&value.to_sql_text()).ok_or(ValueError::NotFinite)?;
            finite(shortest.round_by(places, mode).to_float())
        }
        (false, _) => {
            value.to_decimal()?.round_by(places.unwrap_or(0), mode).bounded().map(Value::Decimal)
        }
    }
}

pub(super) fn power(base: &Value, exponent: &Value) -> Outcome {
    let is_decimal = matches!(
        (base, exponent),
        (Value::Decimal(_), Value::Decimal(_) | Value::Int(_)) | (Value::Int(_), Value::Decimal(_))
    );
    if is_decimal
        && let Some(whole) = exponent.millis()
        && let Some(exact) = base.to_decimal()?.power(whole)
    {
        return exact?.bounded().map(Value::Decimal);
    }
    approximate(base.to_float()?.powf(exponent.to_float()?), is_decimal)
}

/// Applies SQRT, EXP or a logarithm.
pub(super) fn transcendental(function: Function, value: &Value) -> Outcome {
    let apply = match (function, value) {
        (Function::Sqrt, Value::Decimal(number)) if number.sign() >= 0 => {
            return Ok(Value::Decimal(number.square_root()));
        }
        (Function::Sqrt, _) => f64::sqrt,
        (Function::Exp, _) => f64::exp,
        (Function::Ln, _) => f64::ln,
        (Function::Log2, _) => f64::log2,
        _ => f64::log10,
    };
    approximate(apply(value.to_float()?), matches!(value, Value::Decimal(_)))
}

/// Computes a variance. The sums are exact, so their difference loses no digits.
pub(super) fn variance(count: i64, sum: &Value, squares: &Value, correction: i64) -> Outcome {
    if count <= correction {
        return Ok(Value::Null);
    }
    let sum = sum.to_decimal()?;
    let rows = Decimal::new(count, 0);
    let spread = squares.to_decimal()?.times(&rows).plus(&sum.times(&sum).negated());
    if spread.sign() == 0 {
        return Ok(Value::Decimal(Decimal::new(0, 0)));
    }
    spread.divided(&rows.times(&Decimal::new(count - correction, 0))).map(Value::Decimal)
}

fn approximate(result: f64, is_decimal: bool) -> Outcome {
    if !is_decimal {
        return finite(result);
    }
    Decimal::parse(&format!("{result:e}")).map(Value::Decimal).ok_or(ValueError::NotFinite)
}
