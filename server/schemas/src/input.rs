//! The values that the Avro and Protobuf encoders read. Numbers stay text, so no digit is lost.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use bigdecimal::{BigDecimal, ToPrimitive};
use jiff::civil::{Date, DateTime};
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde_json::value::RawValue;
use sprawl_core::streams::{BRANCH, BRANCH_VALUE, Part, Tag};

use crate::error::Violation;

/// The maximum length of a number, and the maximum magnitude of its exponent.
const DIGITS_MAX: u64 = 2100;
pub(crate) const EPOCH: DateTime = jiff::civil::datetime(1970, 1, 1, 0, 0, 0, 0);

/// One valid JSON value, with its tags.
#[derive(Clone, Copy)]
pub(crate) struct Input<'a>(Part<'a>);

impl<'a> Input<'a> {
    pub(crate) fn of(value: Part<'a>) -> Result<Self, Violation> {
        let valid: &RawValue = serde_json::from_str(value.json()).map_err(|_| expected("JSON"))?;
        Ok(Self(value.within(valid.get())))
    }

    pub(crate) fn parse(json: &'a str) -> Result<Self, Violation> {
        Self::of(Part::plain(json))
    }

    pub(crate) fn json(self) -> &'a str {
        self.0.json()
    }

    pub(crate) fn is_null(self) -> bool {
        self.json() == "null"
    }

    /// Returns the branch that a tag or an object names, and the value without the wrapper that
    /// names it. A record has no wrapper, and keeps its member [`BRANCH`].
    pub(crate) fn branch(self) -> Option<(String, Self)> {
        if let Some(Tag::Branch(name)) = self.0.tag() {
            return Some((name.clone(), self));
        }
        if !self.json().starts_with('{') || !self.json().contains(BRANCH) {
            return None;
        }
        let members = self.members().ok()?;
        let name = members.get(BRANCH)?.string().ok()?;
        let wrapped = members.get(BRANCH_VALUE).filter(|_| members.len() == 2);
        Some((name, wrapped.copied().unwrap_or(self)))
    }

    pub(crate) fn boolean(self) -> Result<bool, Violation> {
        self.read("a boolean")
    }

    pub(crate) fn items(self) -> Result<Vec<Self>, Violation> {
        Ok(self.0.items().map_err(|_| expected("an array"))?.into_iter().map(Self).collect())
    }

    pub(crate) fn members(self) -> Result<BTreeMap<String, Self>, Violation> {
        let members: Vec<_> = self.0.members().map_err(|_| expected("an object"))?;
        Ok(members.into_iter().map(|(name, value)| (name, Self(value))).collect())
    }

    pub(crate) fn string(self) -> Result<String, Violation> {
        self.read("a string")
    }

    /// A string, or the JSON of any other value but null.
    pub(crate) fn text(self) -> Result<String, Violation> {
        match self.json().as_bytes()[0] {
            b'"' | b'n' => self.string(),
            b'{' | b'[' => Ok(self.0.explicit_json().into_owned()),
            _ => Ok(self.json().to_owned()),
        }
    }

    pub(crate) fn bytes(self) -> Result<Vec<u8>, Violation> {
        BASE64_STANDARD.decode(self.string()?).map_err(|_| expected("base64 text"))
    }

    pub(crate) fn decimal(self) -> Result<BigDecimal, Violation> {
        let number = (self.json().len() as u64 <= DIGITS_MAX).then(|| self.json().parse().ok());
        let is_bounded =
            |one: &BigDecimal| one.fractional_digit_count().unsigned_abs() <= DIGITS_MAX;
        number.flatten().filter(is_bounded).ok_or_else(|| expected("a number"))
    }

    pub(crate) fn integer<T: TryFrom<i128>>(self) -> Result<T, Violation> {
        let whole = || self.decimal().ok().filter(BigDecimal::is_integer)?.to_i128();
        in_range(self.json().parse().ok().or_else(whole).ok_or_else(|| expected("an integer"))?)
    }

    pub(crate) fn double(self) -> Result<f64, Violation> {
        match self.json() {
            "\"NaN\"" => Ok(f64::NAN),
            "\"Infinity\"" => Ok(f64::INFINITY),
            "\"-Infinity\"" => Ok(f64::NEG_INFINITY),
            json => json
                .parse()
                .ok()
                .filter(|one: &f64| one.is_finite())
                .ok_or_else(|| expected("a number")),
        }
    }

    pub(crate) fn float(self) -> Result<f32, Violation> {
        let wide = self.double()?;
        let fits = (wide as f32).is_finite() == wide.is_finite();
        if fits { Ok(wide as f32) } else { Err(expected("a number that fits a float")) }
    }

    pub(crate) fn date(self) -> Result<Date, Violation> {
        self.string().ok().and_then(|text| text.parse().ok()).ok_or_else(|| expected("a date"))
    }

    /// The nanoseconds since the Unix epoch, from milliseconds or from RFC 3339 text.
    pub(crate) fn nanos(self) -> Result<i128, Violation> {
        let nanos = match self.string() {
            Ok(text) => (text.parse().map(Timestamp::as_duration))
                .or_else(|_| {
                    text.trim_end_matches('Z').parse().map(|one| EPOCH.duration_until(one))
                })
                .ok()
                .map(|since: SignedDuration| since.as_nanos()),
            Err(_) => self
                .decimal()
                .ok()
                .and_then(|millis| millis.with_scale(6).as_bigint_and_scale().0.to_i128()),
        };
        nanos.ok_or_else(|| expected("a time"))
    }

    fn read<T: Deserialize<'a>>(self, kind: &str) -> Result<T, Violation> {
        serde_json::from_str(self.json()).map_err(|_| expected(kind))
    }
}

pub(crate) fn expected(kind: &str) -> Violation {
    Violation::new(format_args!("expected {kind}"))
}

pub(crate) fn in_range<T: TryFrom<i128>>(number: i128) -> Result<T, Violation> {
    number.try_into().map_err(|_| Violation::new("the number is out of range"))
}

/// Removes the member that names a record's branch. Fails if it names another type.
pub(crate) fn take_branch(
    members: &mut BTreeMap<String, Input<'_>>,
    is_own_name: impl Fn(&str) -> bool,
) -> Result<(), Violation> {
    let Some(name) = members.remove(BRANCH) else { return Ok(()) };
    let name = name.string()?;
    if is_own_name(&name) {
        return Ok(());
    }
    Err(Violation::new(format_args!("the schema has no type {name:?} here")))
}

/// Returns a name without its namespace or package.
pub(crate) fn unqualified(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(_, last)| last)
}

/// Fails if members are left that no field has taken, because writing would lose them.
pub(crate) fn check_used(members: &BTreeMap<String, Input<'_>>) -> Result<(), Violation> {
    match members.iter().find(|(_, value)| !value.is_null()) {
        Some((name, _)) => Err(Violation::new("the schema has no such field").in_field(name)),
        None => Ok(()),
    }
}
