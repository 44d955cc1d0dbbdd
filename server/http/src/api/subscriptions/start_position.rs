//! Parses and formats positions: `from` of a subscription, and `to` of a reset.

use std::fmt;

use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::ids::Offset;
use sprawl_server_formats::duration;
use sprawl_server_service::messages::start_position::TIME_HINT;

use crate::problem::Problem;

/// The `from` field of a subscribe request, as text. Empty if the field has an unsupported JSON
/// type.
pub(crate) struct StartText(String);

impl<'de> Deserialize<'de> for StartText {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(StartVisitor).map(Self)
    }
}

struct StartVisitor;

impl<'de> Visitor<'de> for StartVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or a number")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<String, E> {
        Ok(String::new())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<String, A::Error> {
        IgnoredAny.visit_seq(list).map(|_| String::new())
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<String, A::Error> {
        IgnoredAny.visit_map(map).map(|_| String::new())
    }
}

impl StartText {
    /// Parses the start position of a subscription.
    ///
    /// # Errors
    ///
    /// 422, which lists the accepted formats.
    pub(crate) fn parse(self) -> Result<StartFrom, Problem> {
        self.parse_field("from")
    }

    /// Parses a position in the request field `field`.
    ///
    /// # Errors
    ///
    /// 422, which lists the accepted formats.
    pub(crate) fn parse_field(self, field: &str) -> Result<StartFrom, Problem> {
        let Self(text) = self;
        if text.eq_ignore_ascii_case("latest") {
            return Ok(StartFrom::Latest);
        }
        if text.eq_ignore_ascii_case("earliest") {
            return Ok(StartFrom::Earliest);
        }
        if let Ok(offset) = text.parse::<u64>() {
            let offset =
                Offset::try_from(offset).map_err(|error| Problem::invalid(field, error))?;
            return Ok(StartFrom::Offset(offset));
        }
        duration::parse_time(&text).map(StartFrom::Time).map_err(|error| {
            if text.starts_with(|first: char| first.is_ascii_digit()) {
                return Problem::invalid(field, format!("{error}; {TIME_HINT}"));
            }
            let why =
                format!("must be \"latest\", \"earliest\", an offset, or a time; {TIME_HINT}");
            Problem::invalid(field, why)
        })
    }
}

/// Formats a position in a form that [`StartText`] accepts.
pub(crate) fn format(position: StartFrom) -> String {
    match position {
        StartFrom::Latest => "latest".to_owned(),
        StartFrom::Earliest => "earliest".to_owned(),
        StartFrom::Offset(offset) => offset.to_string(),
        StartFrom::Time(time) => duration::rfc3339(time),
    }
}
