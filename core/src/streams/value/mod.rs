//! The values of SQL expressions. Each value carries its type, because a column may have none.

mod array;
mod canonical;
mod convert;
mod decimal;
mod error;
mod interval;
mod json_order;
mod key;
mod sum;
mod tagged;
mod timestamp;

use serde::{Deserialize, Serialize};

pub(crate) use self::array::parse_array;
pub(crate) use self::canonical::canonical_json;
pub use self::decimal::{DECIMAL_DIGITS_MAX, Decimal};
pub(crate) use self::error::ValueError;
pub use self::interval::Interval;
pub(crate) use self::interval::{DAY, HOUR, MINUTE, SECOND};
pub use self::key::sort_key;
pub(crate) use self::key::{key_length, text_of_key};
pub(crate) use self::sum::Sum;
pub use self::tagged::Tagged;
pub use self::timestamp::Timestamp;
pub(crate) use self::timestamp::{checked_date, time_zone};
use super::document::write_one_line;

/// The value of a column or an expression. Plans from before feature level 9 produce only the first
/// six variants, and have a time as an `Int` of milliseconds since the Unix epoch.
///
/// This is a stored form: append new variants at the end.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Value {
    /// SQL's NULL, JSON's `null`, or a missing field.
    #[default]
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// A floating-point number. Only a typed plan can have one that is not finite.
    Float(f64),
    /// Text.
    Text(String),
    /// The text of a JSON object or array.
    Json(String),
    /// An exact number.
    Decimal(Decimal),
    /// A finite floating-point number of 32 bits.
    Real(f32),
    /// The days since 1970-01-01. The smallest and the largest value are infinite.
    Date(i32),
    /// A timestamp, with or without a time zone.
    Timestamp(Timestamp),
    /// A length of time.
    Interval(Interval),
    /// Any other value, with the tags of its document.
    Tagged(Box<Tagged>),
}

/// 2⁶³, the first floating-point number above every `i64`.
const INT_LIMIT: f64 = 9_223_372_036_854_775_808.0;

impl Value {
    /// Returns the number, or NULL if it is infinite or not a number.
    #[must_use]
    pub fn float(number: f64) -> Self {
        if number.is_finite() { Self::Float(number) } else { Self::Null }
    }

    /// Converts the text of one valid JSON value. Returns `None` for a number out of range, or a
    /// string that is not Unicode.
    #[must_use]
    pub fn from_json(text: &str) -> Option<Self> {
        Some(match text.as_bytes().first()? {
            b'n' => Self::Null,
            b't' => Self::Bool(true),
            b'f' => Self::Bool(false),
            b'"' => Self::Text(serde_json::from_str(text).ok()?),
            b'{' | b'[' => Self::Json(text.to_owned()),
            _ => match text.parse() {
                Ok(integer) => Self::Int(integer),
                Err(_) => Self::Float(text.parse().ok().filter(|real: &f64| real.is_finite())?),
            },
        })
    }

    /// Appends the value as JSON, without line breaks or tags.
    pub fn write_json(&self, out: &mut Vec<u8>) {
        if let Some(text) = self.json_string() {
            return Self::Text(text).write_json(out);
        }
        let written = match self {
            Self::Null => serde_json::to_writer(out, &()),
            Self::Bool(flag) => serde_json::to_writer(out, flag),
            Self::Int(number) => serde_json::to_writer(out, number),
            Self::Float(number) => serde_json::to_writer(out, number),
            Self::Text(text) => serde_json::to_writer(out, text),
            Self::Json(json) => return write_one_line(json, out),
            Self::Decimal(number) => return out.extend_from_slice(number.to_string().as_bytes()),
            Self::Real(number) => serde_json::to_writer(out, number),
            Self::Date(_) => unreachable!("a date is a string"),
            Self::Tagged(_) => return self.plain().write_json(out),
            Self::Timestamp(time) => return Self::of_micros(time.micros.into()).write_json(out),
            Self::Interval(interval) => return Self::of_micros(interval.length()).write_json(out),
        };
        written.expect("writing to memory does not fail");
    }

    /// Returns the value as JSON, but a string without its quotes and escapes.
    #[must_use]
    pub fn to_text(&self) -> String {
        if let Self::Text(text) = self.plain() {
            return text.clone();
        }
        if let Some(text) = self.json_string() {
            return text;
        }
        self.to_json()
    }

    /// Returns the value as JSON.
    #[must_use]
    pub fn to_json(&self) -> String {
        let mut json = Vec::new();
        self.write_json(&mut json);
        String::from_utf8(json).expect("JSON is UTF-8")
    }

    /// The name of the value's type, for errors.
    #[must_use]
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "NULL",
            Self::Bool(_) => "a boolean",
            Self::Int(_) => "an integer",
            Self::Float(_) | Self::Real(_) => "a floating-point number",
            Self::Decimal(_) => "a decimal number",
            Self::Date(_) => "a date",
            Self::Timestamp(_) => "a timestamp",
            Self::Interval(_) => "an interval",
            Self::Text(_) => "text",
            Self::Json(_) => "a JSON object or array",
            Self::Tagged(_) => self.plain().type_name(),
        }
    }

    /// The approximate size in memory, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let allocated = match self {
            Self::Text(text) | Self::Json(text) => text.len(),
            Self::Decimal(number) => number.bytes(),
            Self::Tagged(tagged) => tagged.bytes(),
            _ => 0,
        };
        size_of::<Self>() + allocated
    }

    /// Returns a number in its shortest form, so that equal keys print alike.
    pub(crate) fn normalized(self) -> Self {
        match self {
            Self::Tagged(_) => self.into_plain().normalized(),
            Self::Float(_) | Self::Real(_) => self.millis().map_or(self, Self::Int),
            Self::Decimal(number) => {
                number.to_integer().map_or_else(|| Self::Decimal(number.trimmed()), Self::Int)
            }
            other => other,
        }
    }

    /// A whole number, or the milliseconds of a time or of an interval without months, if they are
    /// whole.
    #[must_use]
    pub fn millis(&self) -> Option<i64> {
        match self {
            Self::Int(number) => Some(*number),
            Self::Float(number) => {
                let is_whole = number.fract() == 0.0 && (-INT_LIMIT..INT_LIMIT).contains(number);
                is_whole.then_some(*number as i64)
            }
            Self::Real(number) => Self::Float((*number).into()).millis(),
            Self::Decimal(number) => number.to_integer(),
            Self::Interval(interval) if interval.months != 0 => None,
            other => other.to_number().ok()?.millis(),
        }
    }

    /// The value that its JSON has in an untyped plan, which is what a custom function takes.
    pub(crate) fn untyped(self) -> Self {
        match self {
            Self::Decimal(_) | Self::Real(_) | Self::Date(_) | Self::Timestamp(_) => {}
            Self::Interval(_) => {}
            _ => return self,
        }
        self.json_string()
            .map(Self::Text)
            .or_else(|| Self::from_json(&self.to_text()))
            .unwrap_or(self)
    }

    pub(crate) fn is_number(&self) -> bool {
        matches!(self, Self::Int(_) | Self::Float(_) | Self::Real(_) | Self::Decimal(_))
    }

    fn is_finite(&self) -> bool {
        !matches!(self, Self::Float(number) if !number.is_finite())
    }

    /// Converts microseconds to a number of milliseconds.
    fn of_micros(micros: i128) -> Self {
        match i64::try_from(micros / 1000) {
            Ok(millis) if micros % 1000 == 0 => Self::Int(millis),
            _ => Self::Decimal(Decimal::new(micros, 3).trimmed()),
        }
    }

    /// The text of a value that is not text, but is a string in JSON.
    fn json_string(&self) -> Option<String> {
        match *self {
            Self::Float(f64::INFINITY) => Some("Infinity".to_owned()),
            Self::Float(f64::NEG_INFINITY) => Some("-Infinity".to_owned()),
            Self::Float(number) if number.is_nan() => Some("NaN".to_owned()),
            Self::Date(days) => Some(timestamp::date_text(days)),
            Self::Timestamp(time) if time.is_text || time.finite().is_err() => time.text('T', "Z"),
            Self::Interval(one) if one.is_text || one.months != 0 => Some(one.to_string()),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cmp::Ordering;

    use super::Value::{Bool, Float, Int, Json, Null, Text};
    use super::*;

    #[test]
    fn keys_sort_like_their_values() {
        let text = |text: &str| Text(text.to_owned());
        let numbers = [Float(-1e30), Int(i64::MIN), Int(i64::MIN + 1), Float(-0.5), Int(0)];
        let large = [Float(0.5), Int(1 << 53), Int((1 << 53) + 1), Int(i64::MAX), Float(INT_LIMIT)];
        let texts = [text(""), text("\0"), text("a"), text("a\0"), text("é"), Json("[]".into())];
        let sorted = [&[Null, Bool(false), Bool(true)][..], &numbers, &large, &texts].concat();
        for pair in sorted.windows(2) {
            assert_eq!(pair[0].total_cmp(&pair[1]), Ordering::Less, "{pair:?}");
            let low = sort_key(&pair[..1]);
            let high = sort_key(&pair[1..]);
            assert!(low < high && !high.starts_with(&low), "{pair:?}");
        }
        assert_eq!(sort_key(&[Int(0), Int(3)]), sort_key(&[Float(-0.0), Float(3.0)]));
    }

    #[test]
    fn keys_tell_apart_decimals_that_share_a_floating_point_number() {
        let ascending = "1e-900 0.09999999999999999999 0.1 0.10000000000000000001 \
            0.100000000000000000011 0.99999999999999999999 1 9007199254740991.4 9007199254740991.9 \
            9007199254740992 9007199254740992.5 9007199254740993 9223372036854775807 \
            9223372036854775807.5 9223372036854775808 9223372036854775808.5 18446744073709551614 \
            18446744073709551615 1e400 1e401";
        let positive = ascending.split(' ').map(|text| Decimal::parse(text).expect("a number"));
        let all = positive.clone().rev().map(|number| number.negated()).chain(positive);
        for pair in all.map(Value::Decimal).collect::<Vec<_>>().windows(2) {
            let low = sort_key(&[pair[0].clone(), Json("{}".into())]);
            assert!(low < sort_key(&[pair[1].clone(), Null]), "{pair:?}");
        }
        let exact = ["0.10", "3.00"].map(|text| Value::parse_number(text).expect("a number"));
        assert_eq!(sort_key(&exact), sort_key(&[Float(0.1), Int(3)]));
    }

    #[test]
    fn json_is_converted_in_both_directions() {
        for json in ["null", "true", "-7", "1.5", r#""a\"b""#, r#"{"a": [1]}"#] {
            let mut written = Vec::new();
            Value::from_json(json).expect("a value").write_json(&mut written);
            assert_eq!(written, json.as_bytes());
        }
        assert_eq!(Value::from_json("1e999"), None);
        assert_eq!(Json("[1,\r\n2]".into()).to_text(), "[1,2]");
    }
}
