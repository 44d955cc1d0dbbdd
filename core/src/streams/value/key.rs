//! The order of all values, and the bytes that sort in that order.

use std::cmp::Ordering;

use bigdecimal::RoundingMode;

use super::Value;
use super::decimal::Decimal;
use super::timestamp::date_text;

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
        match (self, other) {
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
            _ => out.push(self.rank()),
        }
        match self {
            Self::Null | Self::Timestamp(_) | Self::Interval(_) => {}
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
            Self::Null => 0,
            Self::Bool(_) => 1,
            Self::Int(_) | Self::Float(_) | Self::Real(_) | Self::Decimal(_) => NUMBER,
            Self::Timestamp(_) | Self::Interval(_) => NUMBER,
            Self::Text(_) | Self::Date(_) => TEXT,
            Self::Json(_) => JSON,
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
