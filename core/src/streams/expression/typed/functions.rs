//! Applies an operation to the values of its arguments.

use std::borrow::Cow;
use std::cmp::Ordering;

use md5::{Digest as _, Md5};

use super::arithmetic::negate;
use super::compare::compare;
use super::{Charge, RegexCache, jsonb, math, times};
use crate::streams::expression::numbers::integer;
use crate::streams::expression::text::{self, expect};
use crate::streams::expression::{Function, Operation, calendar, functions, json, like};
use crate::streams::row_error::RowError;
use crate::streams::row_type::DataType;
use crate::streams::value::{Value, ValueError, parse_array};

/// The work that an exact power or root counts as.
const POWER_WORK: usize = 20_000;

/// Applies an operation that needs all of its arguments.
pub(crate) fn call(
    operation: Operation,
    arguments: &[Cow<'_, Value>],
    regexes: &RegexCache,
    charge: Charge<'_>,
) -> Result<Value, RowError> {
    let present = || arguments.iter().map(|one| &**one).filter(|one| **one != Value::Null);
    Ok(match (operation, arguments) {
        (Operation::Function(Function::Greatest), _) => extreme(present(), Ordering::Greater)?,
        (Operation::Function(Function::Least), _) => extreme(present(), Ordering::Less)?,
        (Operation::Function(Function::Concat), _) => {
            text::concatenate("", present().map(output_text))?
        }
        (Operation::Function(Function::ConcatWith), [separator, ..])
            if **separator != Value::Null =>
        {
            text::concatenate(expect(separator)?, present().skip(1).map(output_text))?
        }
        _ if present().count() < arguments.len() => Value::Null,
        (Operation::Shortest, [number]) => Value::clone(number).normalized(),
        (Operation::Merge, [left, right]) => jsonb::merge(left, right)?,
        (Operation::Contains, [left, right]) => Value::Bool(jsonb::contains(left, right, charge)?),
        (Operation::Md5, [text]) => {
            let digest: [u8; 16] = Md5::digest(expect(text)?.as_bytes()).into();
            Value::Text(format!("{:032x}", u128::from_be_bytes(digest)))
        }
        (Operation::DateBin, [stride, time, origin]) => times::bin(stride, time, origin)?,
        (Operation::ArrayToString, [array, separator]) => {
            let elements = array.array_elements()?;
            let texts = elements.iter().filter(|one| **one != Value::Null).map(output_text);
            text::concatenate(expect(separator)?, texts)?
        }
        (Operation::Variance, [count, sum, squares, correction]) => {
            math::variance(integer(count)?, sum, squares, integer(correction)?)?
        }
        (Operation::Negate, [value]) => negate(value)?,
        (Operation::AtTimeZone, [time, zone]) => times::at_zone(time, zone)?,
        (Operation::Regex(function), [text, pattern, rest @ ..]) => {
            let rest = rest.iter().map(|one| expect(one)).collect::<Result<Vec<_>, _>>()?;
            regexes.call(function, expect(text)?, expect(pattern)?, &rest, charge)?
        }
        (Operation::ToArray(data_type), [array]) => match &**array {
            Value::Text(text) => {
                json::array(parse_array(text, data_type == DataType::NumberArray)?.iter())?
            }
            other => other.clone(),
        },
        (Operation::JsonText, [value]) => Value::Text(value.to_json()),
        (Operation::JsonText, [value, path @ ..]) => {
            let member = json::locate(value, path, charge)?;
            member.map_or(Value::Null, |member| Value::Text(member.json().into()))
        }
        (Operation::EnumRank, [label, labels]) => {
            let index = labels.array_elements()?.iter().position(|known| *known == **label);
            let unknown = || RowError::UnknownLabel(label.describe());
            Value::Int(index.ok_or_else(unknown)? as i64 + 1)
        }
        (Operation::Element, [array, number]) | (Operation::EnumLabel, [number, array]) => {
            let index = usize::try_from(integer(number)?.saturating_sub(1)).unwrap_or(usize::MAX);
            array.array_elements()?.into_iter().nth(index).unwrap_or_default()
        }
        (Operation::Function(function), _) => strict(function, arguments, charge)?,
        _ => return Err(ValueError::Undefined("the number of arguments is wrong").into()),
    })
}

/// Calls a function whose arguments are not NULL.
fn strict(
    function: Function,
    arguments: &[Cow<'_, Value>],
    charge: Charge<'_>,
) -> Result<Value, RowError> {
    use Function as F;
    let whole = |rest: &[Cow<'_, Value>]| rest.first().map(|one| integer(one)).transpose();
    if matches!(function, F::Power | F::Sqrt) {
        let decimals = arguments.iter().filter(|one| matches!(***one, Value::Decimal(_)));
        charge(decimals.count() * POWER_WORK)?;
    }
    Ok(match (function, arguments) {
        (F::Append, _) if arguments.iter().all(|one| matches!(**one, Value::Json(_))) => {
            return Err(ValueError::Undefined("cast both values to JSONB to merge them").into());
        }
        (F::Append, _) => text::concatenate("", arguments.iter().map(|one| one.to_sql_text()))?,
        (F::Member | F::MemberText, [value, path @ ..]) => match json::locate(value, path, charge)?
        {
            Some(member) if function == F::Member => Value::of_part(member)?,
            Some(member) => Value::read_as(member.json(), DataType::Text)?,
            None => Value::Null,
        },
        (F::Like | F::ILike, [value, pattern, escape @ ..]) => {
            let escape = escape.first().map_or(Ok("\\"), |escape| expect(escape))?;
            let escape = Some(escape).filter(|escape| !escape.is_empty());
            let value = expect(value)?;
            let pattern = expect(pattern)?;
            Value::Bool(like::matches(value, pattern, escape, function == F::ILike, charge)?)
        }
        (F::Lower, [value]) => {
            text::bounded(expect(value)?.chars().flat_map(|c| c.to_lowercase().next()).collect())?
        }
        (F::Upper, [value]) => text::bounded(expect(value)?.chars().map(upper_case).collect())?,
        (F::Substring, [value, start, count @ ..]) => {
            let first = integer(start)?.saturating_sub(1);
            let end = match whole(count)? {
                Some(..0) => return Err(ValueError::Undefined("the length is negative").into()),
                count => count.map_or(i64::MAX, |count| first.saturating_add(count)),
            };
            Value::Text(text::slice(expect(value)?, first, end))
        }
        (F::Abs, [value]) => math::absolute(value)?,
        (F::Sign | F::Round | F::Ceil | F::Floor | F::Trunc, [value, places @ ..]) => {
            math::round(function, value, whole(places)?)?
        }
        (F::Power, [base, exponent]) => math::power(base, exponent)?,
        (F::Sqrt | F::Exp | F::Ln | F::Log10 | F::Log2, [value]) => {
            math::transcendental(function, value)?
        }
        (F::Extract(field), [time]) => times::extract(time, field)?,
        (F::DateTrunc(unit), [time, zone @ ..]) => {
            times::truncate(time, unit, zone.first().map(|zone| &**zone))?
        }
        (F::FormatTimestamp, [time, format @ ..]) => {
            let format = format.first().map(|format| expect(format)).transpose()?;
            let millis = time.to_timestamp()?.finite()?.div_euclid(1000);
            text::bounded(calendar::format(millis, format)?)?
        }
        _ => functions::call(function, arguments, charge)?,
    })
}

/// Orders text and JSON as `MIN` and `MAX` do. Text is a time only beside a date or a timestamp.
fn extreme<'a>(
    values: impl Iterator<Item = &'a Value>,
    better: Ordering,
) -> Result<Value, RowError> {
    let values = values.map(|one| one.clone().sortable()).collect::<Result<Vec<_>, _>>()?;
    let has_time = values.iter().any(|one| matches!(one, Value::Date(_) | Value::Timestamp(_)));
    let Some((mut best, rest)) = values.split_first() else { return Ok(Value::Null) };
    for next in rest {
        let order = match (next, best) {
            _ if has_time => compare(next, best, false)?,
            (Value::Text(_), Value::Text(_)) | (Value::Json(_), Value::Json(_)) => {
                next.total_cmp(best)
            }
            (Value::Text(_), _) | (_, Value::Text(_)) => {
                return Err(ValueError::Comparison(next.describe(), best.describe()).into());
            }
            _ => compare(next, best, false)?,
        };
        if order == better {
            best = next;
        }
    }
    Ok(best.without_sort_prefix())
}

/// The text that PostgreSQL shows for a value. It differs from a cast only for booleans.
fn output_text(value: &Value) -> Cow<'_, str> {
    match value {
        Value::Text(text) => text.into(),
        Value::Bool(flag) => if *flag { "t" } else { "f" }.into(),
        other => other.to_sql_text().into(),
    }
}

/// A letter such as `ß`, whose capital is several letters, stays as it is.
fn upper_case(letter: char) -> char {
    let mut capital = letter.to_uppercase();
    match (capital.next(), capital.next()) {
        (Some(only), None) => only,
        _ => letter,
    }
}
