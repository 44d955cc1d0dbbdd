//! The types of fields that their JSON does not show, such as a time of day that is a count of
//! microseconds.

use std::collections::BTreeMap;

use bigdecimal::BigDecimal;
use jiff::SignedDuration;
use jiff::civil::Time;
use serde::{Deserialize, Serialize};

use crate::input::{EPOCH, Input};
use crate::output::Output;

/// The notation of each top-level field that has one, by name. That of an array is its items'.
pub type Notations = BTreeMap<String, Notation>;

/// The unit in which a column of numbers counts the time of a top-level field, by name.
pub type NumberUnits = BTreeMap<String, TimeUnit>;

const NANOS_PER_SECOND: u128 = 1_000_000_000;
pub(crate) const NANOS_PER_DAY: i128 = 86_400_000_000_000;
/// The counts that Debezium writes for PostgreSQL's infinite timestamps, whatever their unit.
const DEBEZIUM_INFINITY: i64 = 9_223_372_036_825_200_000;
const DEBEZIUM_MINUS_INFINITY: i64 = -9_223_372_036_832_400_000;

/// The meaning of a field's JSON. It is stored by the names of its variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notation {
    /// Days since the Unix epoch.
    Date,
    /// A count since midnight.
    TimeOfDay(TimeUnit),
    /// A count since the start of 1970, in no zone.
    LocalTimestamp(TimeUnit),
    /// Milliseconds since the Unix epoch, which the decoder has converted from this unit.
    Timestamp(TimeUnit),
    /// A length of time.
    Duration(TimeUnit),
    /// RFC 3339 text.
    ZonedTimestamp,
    /// An object with a `scale`, and the bytes of the unscaled `value`.
    VariableScaleDecimal,
    /// A string that holds a JSON document.
    JsonText,
    /// Base64 text.
    Bytes,
    /// An integer that may need all of 64 bits.
    Unsigned,
}

/// The unit of a count. It is stored by the names of its variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimeUnit {
    /// Milliseconds.
    Millis,
    /// Microseconds.
    Micros,
    /// Nanoseconds.
    Nanos,
}

impl TimeUnit {
    pub(crate) fn nanos(self) -> i128 {
        match self {
            Self::Millis => 1_000_000,
            Self::Micros => 1_000,
            Self::Nanos => 1,
        }
    }
}

impl Notation {
    /// Looks up the name of a type of Debezium or Kafka Connect.
    pub(crate) fn of_connect_name(name: &str) -> Option<Self> {
        use TimeUnit::{Micros, Millis, Nanos};
        let mut packages =
            ["io.debezium.time.", "io.debezium.data.", "org.apache.kafka.connect.data."].iter();
        Some(match packages.find_map(|package| name.strip_prefix(*package))? {
            "Date" => Self::Date,
            "Time" => Self::TimeOfDay(Millis),
            "MicroTime" => Self::TimeOfDay(Micros),
            "NanoTime" => Self::TimeOfDay(Nanos),
            "Timestamp" => Self::LocalTimestamp(Millis),
            "MicroTimestamp" => Self::LocalTimestamp(Micros),
            "NanoTimestamp" => Self::LocalTimestamp(Nanos),
            "MicroDuration" => Self::Duration(Micros),
            "NanoDuration" => Self::Duration(Nanos),
            "ZonedTimestamp" => Self::ZonedTimestamp,
            "VariableScaleDecimal" => Self::VariableScaleDecimal,
            "Json" => Self::JsonText,
            _ => return None,
        })
    }

    /// Returns whether the JSON is an integer that stands for a date, a time or a duration.
    pub fn is_count(self) -> bool {
        matches!(
            self,
            Self::Date | Self::TimeOfDay(_) | Self::LocalTimestamp(_) | Self::Duration(_)
        )
    }

    /// Returns the unit in which a message stores the time.
    pub fn stored_unit(self) -> Option<TimeUnit> {
        match self {
            Self::TimeOfDay(unit) | Self::LocalTimestamp(unit) => Some(unit),
            Self::Timestamp(unit) | Self::Duration(unit) => Some(unit),
            _ => None,
        }
    }

    /// Returns the unit of the number in the time's JSON.
    pub fn json_unit(self) -> Option<TimeUnit> {
        if let Self::Timestamp(_) = self { Some(TimeUnit::Millis) } else { self.stored_unit() }
    }

    /// Converts the JSON of a time to another unit. Returns `None` if it is not such a number.
    pub fn number_in(self, unit: TimeUnit, json: &str) -> Option<String> {
        let number = Input::parse(json).ok()?.decimal().ok()?;
        let nanos = number * BigDecimal::from(self.json_unit()?.nanos());
        Some((nanos / BigDecimal::from(unit.nanos())).normalized().to_plain_string())
    }

    /// Returns PostgreSQL's name for the type.
    pub fn sql_type(self) -> &'static str {
        match self {
            Self::Date => "date",
            Self::TimeOfDay(_) => "time without time zone",
            Self::LocalTimestamp(_) => "timestamp without time zone",
            Self::Duration(_) => "interval",
            Self::Timestamp(_) | Self::ZonedTimestamp => "timestamp with time zone",
            Self::VariableScaleDecimal => "numeric",
            Self::JsonText => "json",
            Self::Bytes => "bytea",
            Self::Unsigned => "numeric(20,0)",
        }
    }

    /// Rewrites a value as JSON that needs no notation: a count as the text of its date, time or
    /// duration, a decimal as a number, and a document as itself. Returns `None` if the value is
    /// not in this notation, or is out of range.
    pub fn typed_json(self, json: &str) -> Option<String> {
        let value = Input::parse(json).ok()?;
        let count = || json.parse::<i64>().ok();
        let text = match self {
            Self::Date => after_epoch(i128::from(count()?) * NANOS_PER_DAY)?.date().to_string(),
            Self::TimeOfDay(unit) | Self::Duration(unit) => {
                clock_text(i128::from(count()?) * unit.nanos())
            }
            Self::LocalTimestamp(unit) => match count()? {
                DEBEZIUM_INFINITY => "infinity".to_owned(),
                DEBEZIUM_MINUS_INFINITY => "-infinity".to_owned(),
                count => after_epoch(i128::from(count) * unit.nanos())?.to_string(),
            },
            Self::VariableScaleDecimal => {
                let members = value.members().ok()?;
                let unscaled = members.get("value")?.bytes().ok()?;
                let mut output = Output::for_body(&unscaled);
                output.decimal(&unscaled, members.get("scale")?.integer().ok()?);
                // The digits of a very long decimal come out as base64.
                let number = output.finish().ok()?.into_json();
                return (!number.starts_with('"')).then(|| number.into_owned());
            }
            Self::JsonText => {
                let document = value.string().ok()?;
                return Some(Input::parse(&document).ok()?.json().to_owned());
            }
            Self::Timestamp(_) | Self::ZonedTimestamp | Self::Bytes | Self::Unsigned => {
                return Some(json.to_owned());
            }
        };
        Some(format!("\"{text}\""))
    }

    /// Converts the text of a date or a time to its count. Returns `None` for any other text, and
    /// if the count would lose digits.
    pub fn count_of(self, text: &str) -> Option<i64> {
        let since_epoch = || {
            let json = serde_json::Value::from(text).to_string();
            Input::parse(&json).ok()?.nanos().ok()
        };
        let exact = |nanos: i128, unit: i128| {
            if nanos % unit == 0 { i64::try_from(nanos / unit).ok() } else { None }
        };
        match self {
            Self::Date => exact(since_epoch()?, NANOS_PER_DAY),
            Self::TimeOfDay(unit) if text == "24:00:00" => exact(NANOS_PER_DAY, unit.nanos()),
            Self::TimeOfDay(unit) | Self::Duration(unit) => {
                let time: Time = text.parse().ok()?;
                exact(time.duration_since(Time::midnight()).as_nanos(), unit.nanos())
            }
            Self::LocalTimestamp(_) if text == "infinity" => Some(DEBEZIUM_INFINITY),
            Self::LocalTimestamp(_) if text == "-infinity" => Some(DEBEZIUM_MINUS_INFINITY),
            Self::LocalTimestamp(unit) => exact(since_epoch()?, unit.nanos()),
            Self::Timestamp(_)
            | Self::ZonedTimestamp
            | Self::VariableScaleDecimal
            | Self::JsonText
            | Self::Bytes
            | Self::Unsigned => None,
        }
    }
}

fn after_epoch(nanos: i128) -> Option<jiff::civil::DateTime> {
    let seconds = i64::try_from(nanos.div_euclid(1_000_000_000)).ok()?;
    let fraction = i64::try_from(nanos.rem_euclid(1_000_000_000)).ok()?;
    let whole = EPOCH.checked_add(SignedDuration::from_secs(seconds)).ok()?;
    whole.checked_add(SignedDuration::from_nanos(fraction)).ok()
}

/// Writes `HH:MM:SS` with any fraction. MySQL's times can be negative, and longer than a day.
fn clock_text(nanos: i128) -> String {
    let sign = if nanos < 0 { "-" } else { "" };
    let seconds = nanos.unsigned_abs() / NANOS_PER_SECOND;
    let fraction = format!(".{:09}", nanos.unsigned_abs() % NANOS_PER_SECOND);
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    format!("{sign}{:02}:{:02}:{:02}{fraction}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}
