//! Constants, and the names of types and of the fields of a time.

use sprawl_core::cluster::metadata::View;
use sprawl_core::streams::expression::{Operation, Operator, TimeField};
use sprawl_core::streams::{
    DECIMAL_DIGITS_MAX, DataType as Type, Environment, Expr, NoExtensions, Value,
};
use sqlparser::ast::{self, DataType, ExactNumberInfo, Interval, TimezoneInfo};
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
const INTERVAL_HINT: &str = "write INTERVAL '5' MINUTE or INTERVAL '1 hour 30 minutes'";

/// Computes an expression that consists of literals, arithmetic and casts.
pub(crate) fn constant(expr: &Expr) -> Option<Value> {
    let is_cheap = |node: &Expr| {
        matches!(
            node,
            Expr::Literal(_)
                | Expr::Typed(
                    Operation::Operator(Operator::Arithmetic(_))
                        | Operation::Cast(_)
                        | Operation::Negate,
                    _
                )
        )
    };
    if !expr.nodes().all(is_cheap) {
        return None;
    }
    evaluate(expr).ok()
}

/// Computes an expression that reads no column.
pub(super) fn evaluate(expr: &Expr) -> std::result::Result<Value, String> {
    expr.evaluate(&[], &Environment::new(&View::default(), &NoExtensions))
}

/// Reads an interval as PostgreSQL does, or else as the duration of an option.
pub(super) fn interval(written: &Interval, at: Location) -> Result<Value> {
    let read =
        |value| evaluate(&Expr::Typed(Operation::Cast(Type::Interval), vec![Expr::Literal(value)]));
    read(Value::Text(interval_text(written, at)?)).or_else(|_| {
        read(Value::Int(milliseconds(written, at)?))
            .map_err(|reason| error(at, reason, INTERVAL_HINT))
    })
}

/// Looks up the type of a cast or of a declared column.
pub(super) fn data_type(written: &DataType, at: Location) -> Result<Type> {
    use DataType as T;
    use ExactNumberInfo::{None as Any, Precision, PrecisionAndScale};
    let decimal = |precision: u64, scale: i64| {
        let is_valid = (1..=DECIMAL_DIGITS_MAX as u64).contains(&precision);
        if !is_valid || !(0..=precision as i64).contains(&scale) {
            let hint =
                format!("the precision is 1 to {DECIMAL_DIGITS_MAX}, and the scale 0 to that");
            return refuse(at, "the precision or the scale is out of range", hint);
        }
        Ok(Type::Decimal(Some((precision as u16, scale as u16))))
    };
    Ok(match written {
        T::Bool | T::Boolean => Type::Bool,
        T::SmallInt(None) | T::Int2(None) => Type::SmallInt,
        T::Int(None) | T::Integer(None) | T::Int4(None) => Type::Int,
        T::BigInt(None) | T::Int8(None) => Type::BigInt,
        T::Decimal(size) | T::Numeric(size) | T::Dec(size) => match *size {
            Any => Type::Decimal(None),
            Precision(precision) => decimal(precision, 0)?,
            PrecisionAndScale(precision, scale) => decimal(precision, scale)?,
        },
        T::Real | T::Float4 => Type::Real,
        T::Float(Any) | T::Double(Any) | T::DoublePrecision | T::Float8 => Type::Double,
        T::Text | T::Varchar(_) | T::CharacterVarying(_) | T::String(None) => Type::Text,
        T::Uuid => Type::Uuid,
        T::Date => Type::Date,
        T::Time(None, TimezoneInfo::None | TimezoneInfo::WithoutTimeZone) => Type::Time,
        T::Timestamp(_, TimezoneInfo::None | TimezoneInfo::WithoutTimeZone) => Type::Timestamp,
        T::Timestamp(..) => Type::TimestampTz,
        T::Interval { fields: None, precision: None } => Type::Interval,
        T::JSON | T::JSONB => Type::Json,
        other => {
            let message = format!("the type {} is not supported", quoted(&other.to_string()));
            return refuse(at, message, "docs/reference/sql-types.md lists the types");
        }
    })
}

/// Reads a constant. A number with a fraction is a decimal.
pub(super) fn value(literal: &ast::Value, at: Location) -> Result<Value> {
    match literal {
        ast::Value::Null => Ok(Value::Null),
        ast::Value::Boolean(flag) => Ok(Value::Bool(*flag)),
        ast::Value::SingleQuotedString(text) => Ok(Value::Text(text.clone())),
        ast::Value::Number(digits, false) => {
            let real = || digits.parse().ok().filter(|real: &f64| real.is_finite());
            Value::parse_number(digits).or_else(|| real().map(Value::Float)).ok_or_else(|| {
                let message = format!("the number {} is out of range", quoted(digits));
                error(at, message, "numbers are 64-bit integers or floating-point numbers")
            })
        }
        other => {
            let message = format!("the literal {} is not supported", quoted(&other.to_string()));
            refuse(at, message, "write a number, 'text', TRUE, FALSE or NULL")
        }
    }
}

fn interval_text(interval: &Interval, at: Location) -> Result<String> {
    let Interval { value, leading_field, leading_precision, last_field, .. } = interval;
    let is_plain = leading_precision.is_none()
        && last_field.is_none()
        && interval.fractional_seconds_precision.is_none();
    let literal = if is_plain && let ast::Expr::Value(literal) = &**value {
        Some(&literal.value)
    } else {
        None
    };
    let Some(ast::Value::SingleQuotedString(text) | ast::Value::Number(text, false)) = literal
    else {
        return refuse(at, "this form of INTERVAL is not supported", INTERVAL_HINT);
    };
    Ok(leading_field.as_ref().map_or(text.clone(), |unit| format!("{text} {unit}")))
}

/// Converts an interval to milliseconds.
fn milliseconds(interval: &Interval, at: Location) -> Result<i64> {
    let text = interval_text(interval, at)?;
    let (sign, length) = text.trim().strip_prefix('-').map_or((1, &*text), |rest| (-1, rest));
    match parse_duration(length) {
        Ok(milliseconds) => Ok(sign * milliseconds),
        Err(reason) => {
            refuse(at, format!("invalid interval {}: {reason}", quoted(&text)), INTERVAL_HINT)
        }
    }
}

/// Looks up a field of `EXTRACT`, or a unit of `DATE_TRUNC`.
pub(super) fn time_field(name: &str, is_unit: bool, at: Location) -> Result<TimeField> {
    let fields = &TIME_FIELDS[..if is_unit { UNIT_COUNT } else { TIME_FIELDS.len() }];
    let lower = name.trim_matches('\'').to_ascii_lowercase();
    let singular = lower.strip_suffix('s').unwrap_or(&lower);
    if singular == "microsecond" {
        return Ok(TimeField::Microsecond);
    }
    if lower == "isoyear" && !is_unit {
        return Ok(TimeField::IsoYear);
    }
    if let Some((_, field)) = fields.iter().find(|(name, _)| *name == singular) {
        return Ok(*field);
    }
    let names: Vec<_> = fields.iter().map(|(name, _)| *name).collect();
    let hint = suggest(singular, names.iter().copied(), &format!("use {}", names.join(", ")));
    refuse(at, format!("{} is not a supported part of a time", quoted(name)), hint)
}
