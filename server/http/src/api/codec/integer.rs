//! Deserializes integers from JSON, where 6 and 6.0 are the same number.

use serde::de::{Error, Unexpected};
use serde::{Deserialize, Deserializer};

/// 2^53, the first integer that an `f64` cannot distinguish from its successor.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// A JSON number that is an exact `u64`.
pub(crate) struct JsonInteger(pub(crate) u64);

impl<'de> Deserialize<'de> for JsonInteger {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl serde::de::Visitor<'_> for Visitor {
            type Value = u64;
            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a whole number, not negative")
            }
            fn visit_u64<E: Error>(self, number: u64) -> Result<u64, E> {
                Ok(number)
            }
            fn visit_i64<E: Error>(self, number: i64) -> Result<u64, E> {
                u64::try_from(number)
                    .map_err(|_| E::invalid_value(Unexpected::Signed(number), &self))
            }
            fn visit_f64<E: Error>(self, number: f64) -> Result<u64, E> {
                if (0.0..EXACT_MAX).contains(&number) && number.fract() == 0.0 {
                    return Ok(number as u64);
                }
                Err(E::invalid_value(Unexpected::Float(number), &self))
            }
        }
        from.deserialize_any(Visitor).map(Self)
    }
}

/// A JSON number that is an exact `i32`.
pub(crate) struct JsonSigned(pub(crate) i32);

impl<'de> Deserialize<'de> for JsonSigned {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let number = f64::deserialize(from)?;
        if f64::from(number as i32) == number {
            return Ok(Self(number as i32));
        }
        Err(D::Error::invalid_value(Unexpected::Float(number), &"a whole number of 32 bits"))
    }
}

/// Deserializes an optional integer. `null` gives `None`.
pub(crate) fn optional<'de, T: TryFrom<u64>, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    let Some(JsonInteger(number)) = Option::deserialize(from)? else { return Ok(None) };
    let fits = T::try_from(number).map(Some);
    fits.map_err(|_| D::Error::custom(format!("{number} is too large")))
}

/// Deserializes an integer so that `null` (`Some(None)`) differs from an omitted field (`None`).
pub(crate) fn nullable<'de, T: TryFrom<u64>, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Option<T>>, D::Error> {
    optional(from).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Option<Option<u32>> {
        optional(&mut serde_json::Deserializer::from_str(text)).ok()
    }

    #[test]
    fn integers_parse_in_any_json_notation() {
        for (text, number) in [("6", Some(6)), ("6.0", Some(6)), ("60e-1", Some(6)), ("null", None)]
        {
            assert_eq!(read(text), Some(number), "{text}");
        }
        for text in ["-1", "6.5", "1e300", "4294967296", "\"6\"", "[]", "18446744073709551616"] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
