//! Constants, and the names of types and of the fields of a time.

use sprawl_core::cluster::metadata::View;
use sprawl_core::streams::expression::{CastTarget, Operator, TimeField};
use sprawl_core::streams::{Environment, Expr, NoExtensions, Value};
use sqlparser::ast::{self, DataType, ExactNumberInfo, Interval};
use sqlparser::tokenizer::Location;

use crate::error::{Result, error, quoted, refuse, suggest};
use crate::units::parse_duration;

const TIME_FIELDS: [(&str, TimeField); 13] = [
    ("year", TimeField::Year),
    ("quarter", TimeField::Quarter),
    ("month", TimeField::Month),
    ("week", TimeField::Week),
    ("day", TimeField::Day),
    ("hour", TimeField::Hour),
    ("minute", TimeField::Minute),
    ("second", TimeField::Second),
    ("millisecond", TimeField::Millisecond),
    ("dow", TimeField::DayOfWeek),
    ("isodow", TimeField::IsoDayOfWeek),
    ("doy", TimeField::DayOfYear),
    ("epoch", TimeField::Epoch),
];
/// The number of the first `TIME_FIELDS` that are units of `DATE_TRUNC`.
const UNIT_COUNT: usize = 9;

/// Computes an expression that consists of literals, arithmetic and casts.
pub(crate) fn constant(expr: &Expr) -> Option<Value> {
    let is_cheap = |node: &Expr| {
        matches!(
            node,
            Expr::Literal(_) | Expr::Operator(Operator::Arithmetic(_) | Operator::Cast(_), _)
        )
    };
    expr.nodes().all(is_cheap).then_some(())?;
    expr.evaluate(&[], &Environment::new(&View::default(), &NoExtensions)).ok()
}

pub(super) fn value(literal: &ast::Value, at: Location) -> Result<Value> {
    match literal {
        ast::Value::Null => Ok(Value::Null),
        ast::Value::Boolean(flag) => Ok(Value::Bool(*flag)),
        ast::Value::SingleQuotedString(text) => Ok(Value::Text(text.clone())),
        ast::Value::Number(digits, false) => {
            let real = || digits.parse().ok().filter(|real: &f64| real.is_finite());
            digits.parse().ok().map(Value::Int).or_else(|| real().map(Value::Float)).ok_or_else(
                || {
                    let message = format!("the number {} is out of range", quoted(digits));
                    error(at, message, "numbers are 64-bit integers or floating-point numbers")
                },
            )
        }
        other => {
            let message = format!("the literal {} is not supported", quoted(&other.to_string()));
            refuse(at, message, "write a number, 'text', TRUE, FALSE or NULL")
        }
    }
}

/// Converts an interval to milliseconds.
pub(super) fn interval(interval: &Interval, at: Location) -> Result<i64> {
    const HINT: &str = "write INTERVAL '5' MINUTE or INTERVAL '1 hour 30 minutes', in units from \
                        milliseconds to weeks";
    let Interval { value, leading_field, leading_precision, last_field, .. } = interval;
    let is_plain = leading_precision.is_none()
        && last_field.is_none()
        && interval.fractional_seconds_precision.is_none();
    let literal =
        if let ast::Expr::Value(literal) = &**value { Some(&literal.value) } else { None };
    let Some(ast::Value::SingleQuotedString(text) | ast::Value::Number(text, false)) =
        literal.filter(|_| is_plain)
    else {
        return refuse(at, "this form of INTERVAL is not supported", HINT);
    };
    let text = leading_field.as_ref().map_or(text.clone(), |unit| format!("{text} {unit}"));
    let (sign, length) = text.trim().strip_prefix('-').map_or((1, &*text), |rest| (-1, rest));
    match parse_duration(length) {
        Ok(milliseconds) => Ok(sign * milliseconds),
        Err(reason) => refuse(at, format!("invalid interval {}: {reason}", quoted(&text)), HINT),
    }
}

pub(super) fn cast_target(data_type: &DataType, at: Location) -> Result<CastTarget> {
    use DataType as T;
    use ExactNumberInfo::None as Any;
    Ok(match data_type {
        T::Bool | T::Boolean => CastTarget::Bool,
        T::Int(None) | T::Integer(None) | T::BigInt(None) | T::SmallInt(None) => CastTarget::Int,
        T::Int4(None) | T::Int8(None) => CastTarget::Int,
        T::Float(Any) | T::Double(Any) | T::DoublePrecision | T::Real | T::Float8 => {
            CastTarget::Float
        }
        T::Text | T::Varchar(None) | T::String(None) => CastTarget::Text,
        T::Timestamp(None | Some(3), _) => CastTarget::Timestamp,
        T::JSON | T::JSONB => CastTarget::Json,
        other => {
            let message = format!("the type {} is not supported", quoted(&other.to_string()));
            let hint = "the types are BOOLEAN, BIGINT, DOUBLE, TEXT, TIMESTAMP and JSON; see also \
                        ROUND, LEFT and DATE_TRUNC";
            return refuse(at, message, hint);
        }
    })
}

/// Looks up a field of `EXTRACT`, or a unit of `DATE_TRUNC`.
pub(super) fn time_field(name: &str, is_unit: bool, at: Location) -> Result<TimeField> {
    let fields = &TIME_FIELDS[..if is_unit { UNIT_COUNT } else { TIME_FIELDS.len() }];
    let lower = name.trim_matches('\'').to_ascii_lowercase();
    let singular = lower.strip_suffix('s').unwrap_or(&lower);
    if let Some((_, field)) = fields.iter().find(|(name, _)| *name == singular) {
        return Ok(*field);
    }
    let names: Vec<_> = fields.iter().map(|(name, _)| *name).collect();
    let hint = suggest(singular, names.iter().copied(), &format!("use {}", names.join(", ")));
    refuse(at, format!("{} is not a supported part of a time", quoted(name)), hint)
}
