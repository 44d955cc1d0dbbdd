//! The order of all values, and the bytes that sort in that order.

use std::cmp::Ordering;

use bigdecimal::RoundingMode;

use super::Value;
use super::decimal::Decimal;
use super::timestamp::date_text;

const NULL: u8 = 0;
const BOOLEAN: u8 = 1;
const NUMBER: u8 = 2;
const TEXT: u8 = 3;
const JSON: u8 = 4;
/// The remainder of a number that equals its nearest floating-point number.
const NO_REMAINDER: u16 = 0x8000;
/// 2⁵³, from which floating-point numbers skip integers.
const SPARSE: f64 = 9_007_199_254_740_992.0;

impl Value {
    /// Orders any two values: NULL, booleans, numbers, text, JSON. Numbers compare exactly, whether
    /// they are integers or not. A timestamp or an interval counts as its milliseconds, and a date
    /// as its text.
    #[must_use]
    pub fn total_cmp(&self, other: &Self) -> Ordering {
        match (self.plain(), other.plain()) {
            (Self::Null, Self::Null) => Ordering::Equal,
            (Self::Null, _) => Ordering::Less,
            (_, Self::Null) => Ordering::Greater,
            (Self::Bool(left), Self::Bool(right)) => left.cmp(right),
            (Self::Int(left), Self::Int(right)) => left.cmp(right),
            (Self::Float(left), Self::Float(right)) => float_key(*left).cmp(&float_key(*right)),
            (Self::Int(left), Self::Float(right)) => integer_key(*left).cmp(&float_key(*right)),
            (Self::Float(left), Self::Int(right)) => float_key(*left).cmp(&integer_key(*right)),
            (Self::Decimal(left), Self::Decimal(right)) => left.cmp(right),
            (Self::Decimal(left), Self::Int(right)) => left.cmp(&Decimal::new(*right, 0)),
            (Self::Int(left), Self::Decimal(right)) => Decimal::new(*left, 0).cmp(right),
            (Self::Date(left), Self::Date(right)) => left.cmp(right),
            (Self::Timestamp(left), Self::Timestamp(right)) => left.micros.cmp(&right.micros),
            (Self::Text(left), Self::Text(right)) | (Self::Json(left), Self::Json(right)) => {
                left.cmp(right)
            }
            _ => self.rank().cmp(&other.rank()).then_with(|| {
                sort_key(std::slice::from_ref(self)).cmp(&sort_key(std::slice::from_ref(other)))
            }),
        }
    }

    /// Appends bytes that sort as [`Self::total_cmp`] does. None starts with 0xFF, and one value's
    /// bytes are a prefix of another's only if 0xFF follows. This is a stored form.
    pub(crate) fn write_key(&self, out: &mut Vec<u8>) {
        match self {
            Self::Timestamp(time) => return Self::of_micros(time.micros.into()).write_key(out),
            Self::Interval(interval) => return Self::of_micros(interval.length()).write_key(out),
            Self::Tagged(_) => return self.plain().write_key(out),
            _ => out.push(self.rank()),
        }
        match self {
            Self::Null | Self::Timestamp(_) | Self::Interval(_) | Self::Tagged(_) => {}
            Self::Bool(flag) => out.push(u8::from(*flag)),
            Self::Int(number) => write_number(integer_key(*number), out),
            Self::Float(number) => write_number(float_key(*number), out),
            Self::Real(number) => write_number(float_key((*number).into()), out),
            Self::Decimal(number) => write_decimal(number, out),
            Self::Date(days) => write_text(&date_text(*days), out),
            Self::Text(text) | Self::Json(text) => write_text(text, out),
        }
    }

    fn rank(&self) -> u8 {
        match self {
            Self::Null => NULL,
            Self::Bool(_) => BOOLEAN,
            Self::Int(_) | Self::Float(_) | Self::Real(_) | Self::Decimal(_) => NUMBER,
            Self::Timestamp(_) | Self::Interval(_) => NUMBER,
            Self::Text(_) | Self::Date(_) => TEXT,
            Self::Json(_) => JSON,
            Self::Tagged(_) => self.plain().rank(),
        }
    }
}

/// Returns the sort key of several values.
#[must_use]
pub fn sort_key(values: &[Value]) -> Vec<u8> {
    let mut key = Vec::with_capacity(16 * values.len());
    values.iter().for_each(|value| value.write_key(&mut key));
    key
}

/// Returns the length of the key of one value, which may be inverted, at the start of `bytes`.
/// Returns `None` if they end too early.
pub(crate) fn key_length(bytes: &[u8]) -> Option<usize> {
    let mask = if *bytes.first()? > JSON { u8::MAX } else { 0 };
    let plain = |index: usize| bytes.get(index).map(|byte| byte ^ mask);
    // The digits of a negative decimal are inverted once more, so text can end with either byte.
    let end_of_text = |start: usize| {
        let length = bytes.get(start..)?.iter().position(|byte| matches!(*byte, 0 | u8::MAX))?;
        Some(start + length + 1)
    };
    match plain(0)? {
        NULL => Some(1),
        BOOLEAN => Some(2),
        NUMBER => {
            let end = 1 + size_of::<u64>() + size_of::<u16>();
            let remainder = u16::from_be_bytes([plain(end - 2)?, plain(end - 1)?]);
            // The digits that `write_decimal` adds follow their count, which is near 0x8000.
            if matches!(remainder, u16::MIN | u16::MAX) {
                end_of_text(end + 2)
            } else if plain(end) == Some(0xFF) && matches!(plain(end + 1), Some(0x7F | 0x80)) {
                end_of_text(end + 3)
            } else {
                Some(end)
            }
        }
        _ => end_of_text(1),
    }
}

/// Returns the text that has this key, if it is the key of one text.
pub(crate) fn text_of_key(key: &[u8]) -> Option<String> {
    let [TEXT, shifted @ .., 0] = key else { return None };
    String::from_utf8(shifted.iter().map(|byte| byte.wrapping_sub(1)).collect()).ok()
}

fn float_key(number: f64) -> NumberKey {
    // Adding zero turns a negative zero into zero.
    let bits = if number.is_nan() { u64::MAX } else { (number + 0.0).to_bits() };
    (if number < 0.0 { !bits } else { bits | 1 << 63 }, NO_REMAINDER)
}

/// The nearest floating-point number, and the distance from it.
fn integer_key(number: i64) -> NumberKey {
    let remainder = i128::from(number) - number as f64 as i128;
    (float_key(number as f64).0, (remainder + i128::from(NO_REMAINDER)) as u16)
}

/// The sortable bits of the nearest floating-point number, and the remainder beyond it.
type NumberKey = (u64, u16);

fn write_number(key: NumberKey, out: &mut Vec<u8>) {
    let (nearest, remainder) = key;
    out.extend_from_slice(&nearest.to_be_bytes());
    out.extend_from_slice(&remainder.to_be_bytes());
}

fn write_text(text: &str, out: &mut Vec<u8>) {
    // UTF-8 has no byte above 0xF4, so adding one frees zero as the terminator.
    out.extend(text.bytes().map(|byte| byte + 1));
    out.push(0);
}

/// A decimal has the key of the integer or floating-point number that prints alike. Any other
/// sorts beside its nearest such number, and then by its digits.
fn write_decimal(number: &Decimal, out: &mut Vec<u8>) {
    if let Some(integer) = number.to_integer() {
        return write_number(integer_key(integer), out);
    }
    let nearest = number.to_float().clamp(f64::MIN, f64::MAX);
    // A number just below the limit rounds up to it, so `nearest` alone cannot decide.
    let limit = || Decimal::new(SPARSE as i64, 0);
    let is_sparse = nearest.abs() >= SPARSE && (*number > limit() || number.negated() > limit());
    if is_sparse && let Some(floor) = number.round_by(0, RoundingMode::Floor).to_integer() {
        // No remainder is free between those of two integers.
        write_number(integer_key(floor), out);
        out.push(0xFF);
    } else {
        let neighbor = match is_sparse {
            true => Decimal::of_float(nearest),
            false => Decimal::parse(&format!("{nearest:e}")),
        };
        let remainder = match number.cmp(&neighbor.expect("the number is finite")) {
            Ordering::Less => u16::MIN,
            Ordering::Equal => return write_number(float_key(nearest), out),
            Ordering::Greater => u16::MAX,
        };
        write_number((float_key(nearest).0, remainder), out);
    }
    let start = out.len();
    out.extend_from_slice(&((number.whole_digits() + 0x8000) as u16).to_be_bytes());
    write_text(number.digits().trim_end_matches('0'), out);
    if number.sign() < 0 {
        out[start..].iter_mut().for_each(|byte| *byte = !*byte);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_has_its_length_whatever_follows() {
        let decimals = ["0.10000000000000000001", "-0.09999999999999999999", "9007199254740993.5"];
        let decimals = decimals.into_iter().chain(["-9007199254740993.5", "2.5"]);
        let decimals = decimals.map(|text| Value::Decimal(Decimal::parse(text).expect("a number")));
        let others = [Value::Null, Value::Bool(false), Value::Int(-1), Value::Text("é\0".into())];
        for value in decimals.chain(others) {
            let key = sort_key(std::slice::from_ref(&value));
            let inverted: Vec<u8> = key.iter().map(|byte| !byte).collect();
            for own in [&key, &inverted] {
                for rest in [&[][..], &[0, NUMBER], &[0, !NUMBER], &[1, NULL]] {
                    let bytes = [own.as_slice(), rest].concat();
                    assert_eq!(key_length(&bytes), Some(key.len()), "{value:?} in {bytes:?}");
                }
            }
        }
    }
}
