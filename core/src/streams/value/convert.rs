//! Converts values between types as PostgreSQL does, and reads typed values from JSON.

use std::borrow::Cow;
use std::fmt::{Display, LowerExp};

use serde_json::value::RawValue;

use super::Value;
use super::decimal::Decimal;
use super::error::ValueError;
use super::interval::{DAY, Interval, clock_text, parse_clock};
use super::timestamp::{DATE_BYTES, Timestamp, date_text};
use crate::streams::row_type::DataType;

/// An untyped number with a larger exponent stays floating-point, and is not spelled out.
const EXACT_EXPONENT_MAX: u16 = 40;

impl Value {
    /// Like [`Self::from_json`], but a number with a fraction, or beyond 64 bits, is a decimal.
    pub(crate) fn from_exact_json(text: &str) -> Option<Self> {
        match text.as_bytes().first()? {
            b'-' | b'0'..=b'9' => Self::parse_number(text),
            _ => Self::from_json(text),
        }
    }

    /// Parses a number, exactly unless it has a very large exponent.
    #[must_use]
    pub fn parse_number(text: &str) -> Option<Self> {
        if let Ok(integer) = text.parse() {
            return Some(Self::Int(integer));
        }
        let exponent =
            text.split_once(['e', 'E']).map_or(Ok(0), |(_, digits)| digits.parse::<i16>());
        if exponent.ok()?.unsigned_abs() > EXACT_EXPONENT_MAX {
            return parse_float(text).map(Self::Float);
        }
        Decimal::parse(text).map(Self::Decimal)
    }

    /// Reads one valid JSON value as a value of a column. Unlike a cast, this never rounds an exact
    /// number, and a time keeps its notation.
    ///
    /// # Errors
    ///
    /// The JSON is not a value of the type.
    pub fn read(json: &str, data_type: DataType) -> Result<Self, String> {
        Self::read_as(json, data_type).map_err(String::from)
    }

    /// Like [`Self::read`], with a typed error.
    pub(crate) fn read_as(json: &str, data_type: DataType) -> Result<Self, ValueError> {
        let value = match data_type {
            DataType::Double => Self::from_json(json),
            _ => Self::from_exact_json(json),
        };
        let Some(value) = value else { return Err(ValueError::UnreadableJson) };
        let is_text = matches!(value, Self::Text(_));
        let converted = match (data_type, &value) {
            (DataType::Any | DataType::Json | DataType::Other, _)
            | (DataType::Payload | DataType::Headers, _)
            | (DataType::NumberArray | DataType::TextArray, _)
            | (DataType::Text | DataType::Char, Self::Text(_)) => return Ok(value),
            // The column may have been widened since the job was created.
            (target, Self::Int(_)) if target.is_integer() => return Ok(value),
            (target, Self::Decimal(number)) if target.is_integer() => {
                Self::Int(number.to_integer().ok_or_else(|| value.inconvertible(target))?)
            }
            (DataType::Decimal(Some((_, scale))), _) => {
                match value.cast(DataType::Decimal(None))? {
                    Self::Decimal(number) if number.scale() < scale.into() => {
                        Self::Decimal(number.round(scale.into()))
                    }
                    other => other,
                }
            }
            _ => value.cast(data_type)?,
        };
        Ok(match converted {
            Self::Timestamp(time) => Self::Timestamp(Timestamp { is_text, ..time }),
            Self::Interval(interval) => Self::Interval(Interval { is_text, ..interval }),
            other => other,
        })
    }

    /// Returns the text that a cast gives in PostgreSQL, with the time zone set to UTC.
    #[must_use]
    pub fn to_sql_text(&self) -> String {
        match self {
            Self::Float(number) if number.is_finite() => float_text(*number, f64::DIGITS),
            Self::Real(number) if number.is_finite() => float_text(*number, f32::DIGITS),
            Self::Date(days) => date_text(*days),
            Self::Timestamp(time) => {
                let text = time.text(' ', if time.has_zone { "+00" } else { "" });
                text.unwrap_or_else(|| self.to_text())
            }
            Self::Interval(interval) => interval.to_string(),
            _ => self.to_text(),
        }
    }

    /// Converts the value. NULL stays NULL.
    pub(crate) fn cast(&self, target: DataType) -> Result<Self, ValueError> {
        use DataType as T;
        let converted = match (target, self) {
            (_, Self::Null) => Some(Self::Null),
            (T::Text | T::Char | T::Other, _) => Some(Self::Text(self.to_sql_text())),
            (_, Self::Text(text)) => match parse(text.trim(), target) {
                Some(parsed) if target.is_number() || target.is_time() => {
                    return parsed.cast(target);
                }
                parsed => parsed,
            },
            (T::Any | T::Json, _) | (T::Bool, Self::Bool(_)) => Some(self.clone()),
            (_, Self::Bool(flag)) if target.is_number() => {
                return Self::Int((*flag).into()).cast(target);
            }
            (_, Self::Bool(_) | Self::Json(_)) => None,
            (T::Bool, _) => Some(Self::Bool(self.to_float()? != 0.0)),
            (T::Date, _) => Some(Self::Date(self.to_timestamp()?.date()?)),
            (T::Timestamp | T::TimestampTz, _) => {
                let micros = self.to_timestamp()?.micros;
                Some(Self::Timestamp(Timestamp::new(micros, target == T::TimestampTz)))
            }
            (T::Time, _) => {
                Some(Self::Text(clock_text(self.to_timestamp()?.finite()?.rem_euclid(DAY))))
            }
            (T::Interval, Self::Interval(_)) => Some(self.clone()),
            (T::Interval, _) => {
                Some(Self::Interval(Interval::of_micros(self.to_micros()?.into())?))
            }
            (T::Uuid | T::NumberArray | T::TextArray, _) => None,
            _ => {
                return self.to_number()?.cast_number(target).ok_or(ValueError::OutOfRange(target));
            }
        };
        converted.ok_or_else(|| self.inconvertible(target))
    }

    /// A number as it is, and a time or an interval as its milliseconds.
    pub(crate) fn to_number(&self) -> Result<Cow<'_, Self>, ValueError> {
        let micros = match self {
            _ if self.is_number() => return Ok(Cow::Borrowed(self)),
            Self::Date(_) | Self::Timestamp(_) => self.to_timestamp()?.finite()?.into(),
            Self::Interval(interval) => interval.length(),
            other => return Err(other.is_not("a number")),
        };
        Ok(Cow::Owned(Self::of_micros(micros)))
    }

    pub(crate) fn to_float(&self) -> Result<f64, ValueError> {
        match self {
            Self::Int(number) => Ok(*number as f64),
            Self::Float(number) => Ok(*number),
            Self::Real(number) => Ok((*number).into()),
            Self::Decimal(number) => Ok(number.to_float()),
            other => other.to_number()?.to_float(),
        }
    }

    /// A floating-point number keeps the digits that its type guarantees.
    pub(crate) fn to_decimal(&self) -> Result<Cow<'_, Decimal>, ValueError> {
        let digits = match self {
            Self::Decimal(number) => return Ok(Cow::Borrowed(number)),
            Self::Int(number) => return Ok(Cow::Owned(Decimal::new(*number, 0))),
            Self::Float(number) => format!("{number:.14e}"),
            Self::Real(number) => format!("{number:.5e}"),
            other => return Ok(Cow::Owned(other.to_number()?.to_decimal()?.into_owned())),
        };
        Ok(Cow::Owned(Decimal::parse(&digits).ok_or(ValueError::NotFinite)?.trimmed()))
    }

    /// Converts a date, text, or milliseconds since the Unix epoch.
    pub(crate) fn to_timestamp(&self) -> Result<Timestamp, ValueError> {
        let time = match self {
            Self::Timestamp(time) => Some(*time),
            Self::Date(days) => Some(Timestamp::of_date(*days)),
            Self::Text(text) => Timestamp::parse(text),
            _ if self.is_number() => Some(Timestamp::new(self.to_micros()?, true)),
            _ => None,
        };
        time.ok_or_else(|| self.inconvertible(DataType::Timestamp))
    }

    /// Parses a date or a timestamp, whichever the text spells.
    pub(crate) fn parse_time(text: &str) -> Option<Self> {
        let time = Timestamp::parse(text)?;
        let is_date = text.len() == DATE_BYTES;
        if is_date { time.date().ok().map(Self::Date) } else { Some(Self::Timestamp(time)) }
    }

    /// Converts a number of milliseconds.
    fn to_micros(&self) -> Result<i64, ValueError> {
        let micros = match self {
            Self::Int(millis) => millis.checked_mul(1000),
            Self::Float(millis) => Self::Float((millis * 1e3).round()).millis(),
            other => other.to_decimal()?.times(&Decimal::new(1000, 0)).round(0).to_integer(),
        };
        micros.ok_or(ValueError::OutOfRange(DataType::Timestamp))
    }

    /// Converts a number to a numeric type. Returns `None` if it is out of range.
    fn cast_number(&self, target: DataType) -> Option<Self> {
        let integer = || match self {
            Self::Int(number) => Some(*number),
            Self::Decimal(number) => number.round(0).to_integer(),
            other => Self::Float(other.to_float().ok()?.round_ties_even()).millis(),
        };
        match target {
            DataType::SmallInt => integer().filter(|n| i16::try_from(*n).is_ok()).map(Self::Int),
            DataType::Int => integer().filter(|n| i32::try_from(*n).is_ok()).map(Self::Int),
            DataType::BigInt => integer().map(Self::Int),
            _ if !self.is_finite() => self.to_float().ok().map(Self::Float),
            DataType::Decimal(None) => Some(Self::Decimal(self.to_decimal().ok()?.into_owned())),
            DataType::Decimal(Some((precision, scale))) => {
                let rounded = self.to_decimal().ok()?.round(scale.into());
                let fits = rounded.whole_digits() + rounded.scale() <= precision.into();
                fits.then_some(Self::Decimal(rounded))
            }
            DataType::Real => {
                let wide = self.to_float().ok()?;
                let fits = (wide as f32).is_finite() && (wide == 0.0 || wide as f32 != 0.0);
                fits.then_some(Self::Real(wide as f32))
            }
            _ => self.to_float().ok().filter(|number| number.is_finite()).map(Self::Float),
        }
    }

    fn inconvertible(&self, target: DataType) -> ValueError {
        ValueError::Conversion(self.describe(), target)
    }
}

/// Parses text as a value of the target's family of types.
fn parse(text: &str, target: DataType) -> Option<Value> {
    use DataType as T;
    match target {
        T::Bool => parse_boolean(&text.to_ascii_lowercase()).map(Value::Bool),
        T::SmallInt | T::Int | T::BigInt => text.parse().ok().map(Value::Int),
        T::Decimal(_) => Decimal::parse(text)
            .map(Value::Decimal)
            .or_else(|| parse_float(text).filter(|number| !number.is_finite()).map(Value::Float)),
        T::Real | T::Double => parse_float(text).map(Value::Float),
        // The date is the one that is written, whatever the offset.
        T::Date => Timestamp::parse(text)
            .and_then(|_| Value::parse_time(text.get(..DATE_BYTES).unwrap_or(text))),
        T::Timestamp | T::TimestampTz => Timestamp::parse(text).map(Value::Timestamp),
        T::Interval => Interval::parse(text).map(Value::Interval),
        T::Time => parse_clock(text)
            .filter(|micros| (0..=DAY).contains(micros))
            .map(|micros| Value::Text(clock_text(micros))),
        T::Uuid => parse_uuid(text).map(Value::Text),
        T::Json => Value::from_exact_json(serde_json::from_str::<&RawValue>(text).ok()?.get()),
        T::Any | T::Text | T::Char | T::Other | T::NumberArray | T::TextArray => None,
        T::Payload | T::Headers => None,
    }
}

fn parse_boolean(text: &str) -> Option<bool> {
    let starts = |words: [&str; 4]| words.iter().any(|word| word.starts_with(text));
    let is_true = starts(["true", "yes", "on", "1"]);
    (is_true != starts(["false", "no", "off", "0"])).then_some(is_true)
}

/// Accepts `NaN` and `Infinity`, but no digits that overflow.
fn parse_float(text: &str) -> Option<f64> {
    let is_word = !text.contains(|c: char| c.is_ascii_digit());
    text.parse().ok().filter(|number: &f64| number.is_finite() || is_word)
}

fn parse_uuid(text: &str) -> Option<String> {
    let mut digits = text.trim_matches(['{', '}']).replace('-', "").to_ascii_lowercase();
    if digits.len() != 32 || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    for position in [20, 16, 12, 8] {
        digits.insert(position, '-');
    }
    Some(digits)
}

/// Writes the shortest digits, with an exponent if the number is below 0.0001 or has more whole
/// digits than its type guarantees.
fn float_text(number: impl Display + LowerExp, guaranteed_digits: u32) -> String {
    let scientific = format!("{number:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or_default();
    match exponent.parse::<i64>().unwrap_or(0) {
        exponent if (-4..i64::from(guaranteed_digits)).contains(&exponent) => number.to_string(),
        exponent => format!("{digits}e{exponent:+03}"),
    }
}
