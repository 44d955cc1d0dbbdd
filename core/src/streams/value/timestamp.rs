//! Dates and timestamps: their text, and their arithmetic in the calendar and in time zones.

use jiff::civil::{self, DateTime};
use jiff::tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Span};
use serde::{Deserialize, Serialize};

use super::error::ValueError;
use super::interval::{DAY, Interval, SECOND, clock_text};
use crate::streams::expression::parse_time;
use crate::streams::row_type::DataType;

const EPOCH: DateTime = civil::datetime(1970, 1, 1, 0, 0, 0, 0);
/// The days of the years 1 to 9999, whose text sorts as they do.
const DAYS: std::ops::RangeInclusive<i64> = -719_162..=2_932_896;
const OUT_OF_RANGE: ValueError = ValueError::OutOfRange(DataType::Timestamp);
/// The length of `1970-01-01`.
pub(crate) const DATE_BYTES: usize = 10;

/// A timestamp. This is a stored form: add no fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timestamp {
    /// Microseconds since 1970. The smallest and the largest value are infinite.
    pub micros: i64,
    /// Whether this is an instant, and not the reading of a clock in no particular zone.
    pub has_zone: bool,
    /// Whether its JSON is RFC 3339 text, as in the message that it came from, or milliseconds.
    pub is_text: bool,
}

impl Timestamp {
    pub(crate) fn new(micros: i64, has_zone: bool) -> Self {
        Self { micros, has_zone, is_text: false }
    }

    /// Parses RFC 3339 text as [`parse_time`] does. The name of a zone may replace the offset.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        match text {
            "infinity" => return Some(Self::new(i64::MAX, true)),
            "-infinity" => return Some(Self::new(i64::MIN, true)),
            _ => {}
        }
        if text.as_bytes().get(4) != Some(&b'-') {
            return None;
        }
        match text.rsplit_once(' ') {
            Some((local, name)) if name.starts_with(char::is_alphabetic) => {
                let local = Self::parse_plain(local).filter(|local| !local.has_zone)?;
                local.at_zone(&time_zone(name)?).ok()
            }
            Some((local, offset)) if offset.starts_with(['+', '-']) => {
                Self::parse_plain(&[local, offset].concat())
            }
            _ => Self::parse_plain(text),
        }
    }

    fn parse_plain(text: &str) -> Option<Self> {
        let millis = parse_time(text)?;
        let fraction = text.split_once('.').map_or("", |(_, fraction)| fraction);
        let digits = fraction.bytes().take_while(u8::is_ascii_digit).skip(3).chain([b'0'; 6]);
        let nanos = digits.take(6).fold(0_i32, |sum, digit| sum * 10 + i32::from(digit - b'0'));
        let micros = (f64::from(nanos) / 1e3).round_ties_even() as i64;
        Some(Self::new(millis * 1000 + micros, text[DATE_BYTES..].contains(['Z', 'z', '+', '-'])))
    }

    /// The start of a day.
    pub(crate) fn of_date(days: i32) -> Self {
        Self::new(i64::from(days).saturating_mul(DAY), false)
    }

    /// The day, in UTC for an instant.
    pub(crate) fn date(self) -> Result<i32, ValueError> {
        match self.micros {
            i64::MIN => Ok(i32::MIN),
            i64::MAX => Ok(i32::MAX),
            micros => checked_date(micros.div_euclid(DAY)),
        }
    }

    /// The microseconds, unless the timestamp is infinite.
    pub(crate) fn finite(self) -> Result<i64, ValueError> {
        if matches!(self.micros, i64::MIN | i64::MAX) { Err(OUT_OF_RANGE) } else { Ok(self.micros) }
    }

    /// Adds the months, which end at the last day of a shorter month, and then the rest.
    pub(crate) fn plus(self, interval: Interval) -> Result<Self, ValueError> {
        let Ok(micros) = self.finite() else { return Ok(self) };
        let mut micros = i128::from(micros);
        if interval.months != 0 {
            let start = self.civil()?;
            let months = Span::new().try_months(interval.months);
            let moved = months.and_then(|months| start.checked_add(months));
            micros = moved.map_err(|_| OUT_OF_RANGE)?.duration_since(EPOCH).as_micros();
        }
        micros += Interval { months: 0, ..interval }.length();
        Ok(Self::new(micros.try_into().map_err(|_| OUT_OF_RANGE)?, self.has_zone))
    }

    /// Converts an instant to the local time of a zone, or a local time to an instant.
    pub(crate) fn at_zone(self, zone: &TimeZone) -> Result<Self, ValueError> {
        let Ok(micros) = self.finite() else { return Ok(self) };
        let shift = if self.has_zone {
            let instant = jiff::Timestamp::from_second(micros.div_euclid(SECOND));
            zone.to_offset(instant.map_err(|_| OUT_OF_RANGE)?).seconds()
        } else {
            // Like PostgreSQL, take the later instant for a time that is skipped or repeated.
            let (AmbiguousOffset::Unambiguous { offset }
            | AmbiguousOffset::Gap { before: offset, .. }
            | AmbiguousOffset::Fold { after: offset, .. }) =
                zone.to_ambiguous_timestamp(self.civil()?).offset();
            -offset.seconds()
        };
        Ok(Self::new(micros + i64::from(shift) * SECOND, !self.has_zone))
    }

    /// Writes the date, `separator`, the time of day and `suffix`. Returns `None` outside the years
    /// 1 to 9999.
    pub(crate) fn text(self, separator: char, suffix: &str) -> Option<String> {
        let date = date_text(self.date().ok()?);
        let Ok(micros) = self.finite() else { return Some(date) };
        Some(format!("{date}{separator}{}{suffix}", clock_text(micros.rem_euclid(DAY))))
    }

    fn civil(self) -> Result<DateTime, ValueError> {
        EPOCH.checked_add(SignedDuration::from_micros(self.micros)).map_err(|_| OUT_OF_RANGE)
    }
}

/// Checks the range of a number of days since 1970.
pub(crate) fn checked_date(days: i64) -> Result<i32, ValueError> {
    if DAYS.contains(&days) { Ok(days as i32) } else { Err(ValueError::OutOfRange(DataType::Date)) }
}

pub(super) fn date_text(days: i32) -> String {
    match Timestamp::of_date(days).civil() {
        Ok(start) => start.date().to_string(),
        Err(_) => if days < 0 { "-infinity" } else { "infinity" }.to_owned(),
    }
}

/// Finds a zone in the compiled-in IANA database.
pub(crate) fn time_zone(name: &str) -> Option<TimeZone> {
    // PostgreSQL reads these as fixed offsets, but the database gives them summer time.
    let is_ambiguous =
        ["CET", "EET", "MET", "WET"].iter().any(|one| one.eq_ignore_ascii_case(name));
    TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !is_ambiguous && !zone.is_unknown())
}
