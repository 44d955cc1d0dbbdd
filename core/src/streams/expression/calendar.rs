//! The Gregorian calendar in UTC, without leap seconds. Times are milliseconds since the Unix
//! epoch.

use std::fmt::Write;

use time::format_description::well_known::Rfc3339;
use time::{Date, Duration, OffsetDateTime};

use super::form::TimeField;
use crate::streams::row_error::RowError;

const SECOND: i64 = 1000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
/// The number of days in 400 years, after which the calendar repeats.
const DAYS_PER_ERA: i64 = 146_097;
const RFC_3339: &str = "%Y-%m-%dT%H:%M:%S.%LZ";

/// Parses RFC 3339 text. A space may replace the `T`; the seconds, the time of day and the offset
/// from UTC are optional. Digits beyond the millisecond are dropped.
#[must_use]
pub fn parse_time(text: &str) -> Option<i64> {
    let (date, rest) = text.split_at_checked("1970-01-01".len())?;
    let rest = if rest.is_empty() { "00:00" } else { rest.strip_prefix(['T', 't', ' '])? };
    let (clock, zone) = rest.split_at(rest.find(['Z', 'z', '+', '-']).unwrap_or(rest.len()));
    let (minute, rest) = clock.split_at_checked("00:00".len())?;
    let (second, fraction) = if rest.is_empty() { (":00", "") } else { rest.split_at_checked(3)? };
    // `time` accepts a leap second only at the end of a month, and moves it backwards.
    let (second, leap) = if second == ":60" { (":59", SECOND) } else { (second, 0) };
    let [hours, colon, minutes] = match zone.split_at_checked("+00".len()) {
        Some((hours, "")) => [hours, ":", "00"],
        Some((hours, rest)) => [hours, ":", rest.strip_prefix(':').unwrap_or(rest)],
        None => [if zone.is_empty() { "Z" } else { zone }, "", ""],
    };
    let full = [date, "T", minute, second, fraction, hours, colon, minutes].concat();
    let moment = OffsetDateTime::parse(&full, &Rfc3339).ok()?;
    Some(moment.unix_timestamp() * SECOND + i64::from(moment.millisecond()) + leap)
}

/// Returns a field of a time.
pub(super) fn extract(time: i64, field: TimeField) -> i64 {
    let days = time.div_euclid(DAY);
    let date = date_in_first_era(days);
    match field {
        TimeField::Year => i64::from(date.year()) + 400 * days.div_euclid(DAYS_PER_ERA),
        TimeField::Quarter => u8::from(date.month()).div_ceil(3).into(),
        TimeField::Month => u8::from(date.month()).into(),
        TimeField::Week => date.iso_week().into(),
        TimeField::Day => date.day().into(),
        TimeField::Hour => time.rem_euclid(DAY) / HOUR,
        TimeField::Minute => time.rem_euclid(HOUR) / MINUTE,
        TimeField::Second => time.rem_euclid(MINUTE) / SECOND,
        TimeField::Millisecond => time.rem_euclid(SECOND),
        TimeField::DayOfWeek => date.weekday().number_days_from_sunday().into(),
        TimeField::IsoDayOfWeek => date.weekday().number_from_monday().into(),
        TimeField::DayOfYear => date.ordinal().into(),
        TimeField::Epoch => time.div_euclid(SECOND),
        TimeField::Microsecond => time.rem_euclid(SECOND) * 1000,
        TimeField::IsoYear => {
            i64::from(date.to_iso_week_date().0) + 400 * days.div_euclid(DAYS_PER_ERA)
        }
    }
}

/// Returns the start of the year, month or other unit that holds a time.
pub(super) fn truncate(time: i64, field: TimeField) -> Result<i64, RowError> {
    let days = time.div_euclid(DAY);
    let date = date_in_first_era(days);
    let start_of = |months: u8| {
        let month = date.month().nth_prev((u8::from(date.month()) - 1) % months);
        let first = Date::from_calendar_date(date.year(), month, 1).expect("a month has a day 1");
        days - (date - first).whole_days()
    };
    let (count, unit) = match field {
        TimeField::Year => (start_of(12), DAY),
        TimeField::Quarter => (start_of(3), DAY),
        TimeField::Month => (start_of(1), DAY),
        TimeField::Week => (days - i64::from(date.weekday().number_days_from_monday()), DAY),
        TimeField::Day | TimeField::DayOfWeek | TimeField::IsoDayOfWeek | TimeField::DayOfYear => {
            (days, DAY)
        }
        TimeField::Hour => (time.div_euclid(HOUR), HOUR),
        TimeField::Minute => (time.div_euclid(MINUTE), MINUTE),
        TimeField::Second | TimeField::Epoch => (time.div_euclid(SECOND), SECOND),
        TimeField::Millisecond | TimeField::Microsecond => (time, 1),
        TimeField::IsoYear => return Err(RowError::IsoYearAsUnit),
    };
    count.checked_mul(unit).ok_or(RowError::TimeOutOfRange)
}

/// Formats a time in the style of `strftime`, or by default as RFC 3339.
///
/// The formatter of `time` has neither `%L` nor all the years that a time can have.
pub(super) fn format(time: i64, format: Option<&str>) -> Result<String, RowError> {
    let mut text = String::new();
    let mut format = format.unwrap_or(RFC_3339).chars();
    while let Some(character) = format.next() {
        let specifier = if character == '%' { format.next() } else { Some('%') };
        let (field, width) = match specifier {
            Some('%') => {
                text.push(character);
                continue;
            }
            Some('Y') => (TimeField::Year, 4),
            Some('m') => (TimeField::Month, 2),
            Some('d') => (TimeField::Day, 2),
            Some('H') => (TimeField::Hour, 2),
            Some('M') => (TimeField::Minute, 2),
            Some('S') => (TimeField::Second, 2),
            Some('L') => (TimeField::Millisecond, 3),
            Some('j') => (TimeField::DayOfYear, 3),
            Some('V') => (TimeField::Week, 2),
            Some('u') => (TimeField::IsoDayOfWeek, 1),
            Some('w') => (TimeField::DayOfWeek, 1),
            Some('s') => (TimeField::Epoch, 1),
            _ => return Err(RowError::TimeFormat),
        };
        write!(text, "{:0width$}", extract(time, field)).expect("writing to memory does not fail");
    }
    Ok(text)
}

/// Returns the date from 1970 to 2369 that has the same month, day and weekday. SQL accepts any
/// `i64` as a time, but a [`Date`] ends at the year 9999.
fn date_in_first_era(days: i64) -> Date {
    OffsetDateTime::UNIX_EPOCH.date() + Duration::days(days.rem_euclid(DAYS_PER_ERA))
}
