//! Exact numbers. The scale of each result is the one that PostgreSQL's `numeric` has.

use std::fmt;

use bigdecimal::num_bigint::BigInt;
use bigdecimal::{BigDecimal, RoundingMode, Signed, ToPrimitive, Zero};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::error::ValueError;
use crate::streams::row_type::DataType;

/// The maximum number of digits of a decimal on each side of its point.
pub const DECIMAL_DIGITS_MAX: i64 = 1000;
/// The number of significant digits that an inexact result has at least.
const SIGNIFICANT_DIGITS: i64 = 16;
const OUT_OF_RANGE: ValueError = ValueError::OutOfRange(DataType::Decimal(None));

/// An exact number. It keeps its scale, which is never negative, but compares by value.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Decimal(Box<BigDecimal>);

impl Decimal {
    /// Returns `units` divided by ten to the `scale`.
    pub(crate) fn new(units: impl Into<BigInt>, scale: i64) -> Self {
        Self(Box::new(BigDecimal::new(units.into(), scale)))
    }

    /// Parses digits with an optional sign, point and exponent.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (mantissa, exponent) = match text.split_once(['e', 'E']) {
            Some((mantissa, exponent)) => (mantissa, exponent.parse::<i16>().ok()?),
            None => (text, 0),
        };
        let unsigned = mantissa.strip_prefix(['-', '+']).unwrap_or(mantissa);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let digits = || whole.bytes().chain(fraction.bytes());
        let count = (whole.len() + fraction.len()) as i64;
        let scale = fraction.len() as i64 - i64::from(exponent);
        let is_bounded = count > 0 && scale.max(count - scale) <= DECIMAL_DIGITS_MAX;
        if !is_bounded || !digits().all(|digit| digit.is_ascii_digit()) {
            return None;
        }
        // Most numbers fit a machine word, which is several times faster than the general parser.
        let units: BigInt = match count {
            ..=19 => digits().fold(0_u64, |sum, digit| sum * 10 + u64::from(digit - b'0')).into(),
            _ => [whole, fraction].concat().parse().ok()?,
        };
        let number = Self::new(if mantissa.starts_with('-') { -units } else { units }, scale);
        Some(if scale < 0 { number.round(0) } else { number })
    }

    /// The exact value of a finite floating-point number.
    pub(crate) fn of_float(number: f64) -> Option<Self> {
        BigDecimal::try_from(number).ok().map(|exact| Self(Box::new(exact)))
    }

    pub(crate) fn scale(&self) -> i64 {
        self.0.fractional_digit_count()
    }

    /// The number of digits before the point; minus the number of zeros after it, below 0.1.
    pub(crate) fn whole_digits(&self) -> i64 {
        if self.0.is_zero() { -self.scale() } else { self.0.digits() as i64 - self.scale() }
    }

    /// The digits, without a sign or a point.
    pub(crate) fn digits(&self) -> String {
        self.0.as_bigint_and_scale().0.magnitude().to_string()
    }

    pub(crate) fn bytes(&self) -> usize {
        size_of::<BigDecimal>() + self.0.as_bigint_and_scale().0.bits() as usize / 8
    }

    pub(crate) fn sign(&self) -> i64 {
        i64::from(self.0.is_positive()) - i64::from(self.0.is_negative())
    }

    /// The value, if it is whole and fits.
    pub(crate) fn to_integer(&self) -> Option<i64> {
        if self.0.is_integer() { self.units(0).to_i64() } else { None }
    }

    /// The nearest floating-point number.
    pub(crate) fn to_float(&self) -> f64 {
        self.to_string().parse().expect("digits are a floating-point number")
    }

    /// Fails if the number has more digits than a decimal may have.
    pub(crate) fn bounded(self) -> Result<Self, ValueError> {
        let fits = self.scale().max(self.whole_digits()) <= DECIMAL_DIGITS_MAX;
        if fits { Ok(self) } else { Err(OUT_OF_RANGE) }
    }

    /// Rounds to a number of places, which may be negative. A half rounds away from zero.
    pub(crate) fn round(&self, places: i64) -> Self {
        self.round_by(places, RoundingMode::HalfUp)
    }

    pub(crate) fn round_by(&self, places: i64, mode: RoundingMode) -> Self {
        let places = places.clamp(-DECIMAL_DIGITS_MAX - 1, DECIMAL_DIGITS_MAX);
        let rounded = self.0.with_scale_round(places, mode);
        Self(Box::new(if places < 0 { rounded.with_scale(0) } else { rounded }))
    }

    /// The same value without zeros at the end of its fraction.
    pub(crate) fn trimmed(&self) -> Self {
        let scale = self.0.normalized().fractional_digit_count().max(0);
        Self::new(self.units(scale), scale)
    }

    pub(crate) fn negated(&self) -> Self {
        Self::new(-self.units(self.scale()), self.scale())
    }

    // The operators of `BigDecimal` take shortcuts for 0 and 1 that change the scale.
    pub(crate) fn plus(&self, other: &Self) -> Self {
        let scale = self.scale().max(other.scale());
        Self::new(self.units(scale) + other.units(scale), scale)
    }

    pub(crate) fn times(&self, other: &Self) -> Self {
        let left = self.scale();
        let right = other.scale();
        Self::new(self.units(left) * other.units(right), left + right)
    }

    pub(crate) fn remainder(&self, divisor: &Self) -> Result<Self, ValueError> {
        let scale = self.scale().max(divisor.scale());
        Ok(Self::new(self.units(scale) % divisor.nonzero()?.units(scale), scale))
    }

    pub(crate) fn divided(&self, divisor: &Self) -> Result<Self, ValueError> {
        let (left, left_group) = self.leading();
        let (right, right_group) = divisor.leading();
        let weight = left - right - i64::from(left_group <= right_group);
        let scale = (SIGNIFICANT_DIGITS - 4 * weight).max(self.scale()).max(divisor.scale());
        self.quotient(divisor, scale.min(DECIMAL_DIGITS_MAX))
    }

    /// The square root of a number that is not negative.
    pub(crate) fn square_root(&self) -> Self {
        let scale = (SIGNIFICANT_DIGITS - 2 * self.leading().0 - 1).max(self.scale());
        Self::new(self.units(2 * scale + 2).sqrt(), scale + 1).round(scale)
    }

    /// Raises the number to a whole power. Returns `None` if the exact result is too long.
    pub(crate) fn power(&self, exponent: i64) -> Option<Result<Self, ValueError>> {
        let count = u16::try_from(exponent.unsigned_abs()).ok()?;
        let length = (self.0.digits() as i64).max(self.scale()) * i64::from(count);
        if length > 4 * DECIMAL_DIGITS_MAX {
            return None;
        }
        let units = self.units(self.scale()).pow(count.into());
        let exact = Self::new(units, self.scale() * i64::from(count));
        let magnitude = self.to_float().abs().log10() * exponent as f64;
        let magnitude = if magnitude.is_finite() { magnitude as i64 } else { 0 };
        let scale = (SIGNIFICANT_DIGITS - magnitude).max(self.scale());
        Some(match exponent {
            0.. => Ok(exact.round(scale)),
            _ => Self::new(1, 0).quotient(&exact, scale),
        })
    }

    fn quotient(&self, divisor: &Self, scale: i64) -> Result<Self, ValueError> {
        let dividend = self.units(scale + 1 + divisor.scale());
        Ok(Self::new(dividend / divisor.nonzero()?.units(divisor.scale()), scale + 1).round(scale))
    }

    fn nonzero(&self) -> Result<&Self, ValueError> {
        if self.0.is_zero() { Err(ValueError::DivisionByZero) } else { Ok(self) }
    }

    /// The number times ten to the `scale`, without its fraction.
    fn units(&self, scale: i64) -> BigInt {
        self.0.with_scale(scale).into_bigint_and_scale().0
    }

    /// The position and the value of the first digit in base 10,000, from which PostgreSQL
    /// estimates the size of a result.
    fn leading(&self) -> (i64, BigInt) {
        let weight = if self.0.is_zero() { 0 } else { (self.whole_digits() - 1).div_euclid(4) };
        (weight, self.units(-4 * weight).abs())
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.write_plain_string(f)
    }
}

impl Serialize for Decimal {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        let (units, scale) = self.0.as_bigint_and_scale();
        (units.to_signed_bytes_le(), scale as i16).serialize(output)
    }
}

impl<'de> Deserialize<'de> for Decimal {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let (units, scale) = <(Vec<u8>, i16)>::deserialize(input)?;
        Ok(Self::new(BigInt::from_signed_bytes_le(&units), scale.into()))
    }
}
