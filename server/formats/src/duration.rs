//! Parsing and formatting of durations (`90`, `1h30m`, `PT10S`) and times (RFC 3339 or a date), for
//! flags, environment variables, configuration files and requests.

use std::num::NonZero;
use std::time::Duration;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sprawl_core::time::WallTime;
use time::OffsetDateTime;
use time::format_description::well_known::iso8601::{Config, EncodedConfig, TimePrecision};
use time::format_description::well_known::{Iso8601, Rfc3339};

/// The longest accepted duration: 100 years, so that sums of durations cannot overflow.
pub const SPAN_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

const SECOND_NANOS: u64 = 1_000_000_000;
const MINUTE_NANOS: u64 = 60 * SECOND_NANOS;
/// The spellings of each unit, and its length in nanoseconds.
const UNITS: [(&[&str], u64); 8] = [
    (&["w", "week", "weeks"], 7 * 24 * 60 * MINUTE_NANOS),
    (&["d", "day", "days"], 24 * 60 * MINUTE_NANOS),
    (&["h", "hr", "hrs", "hour", "hours"], 60 * MINUTE_NANOS),
    (&["m", "min", "mins", "minute", "minutes"], MINUTE_NANOS),
    (&["s", "sec", "secs", "second", "seconds"], SECOND_NANOS),
    (&["ms", "msec", "millis", "millisecond", "milliseconds"], 1_000_000),
    (&["us", "µs", "μs"], 1_000),
    (&["ns"], 1),
];
/// Units without a fixed length.
const CALENDAR_UNITS: [&str; 6] = ["y", "year", "years", "mo", "month", "months"];

const DURATION_FORMATS: &str =
    "expected a number of seconds, or a value such as 250ms, 10s, 1h30m, 7d or PT10S";
const NO_FIXED_LENGTH: &str = "months and years have no fixed length; write days, such as 30d";
const UNIT_ORDER: &str = "write each unit once, from the largest to the smallest, as in 1h30m";
const TOO_LONG: &str = "the maximum is 100 years";

/// Error for an invalid duration. Holds the input and the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid duration '{0}': {1}")]
pub struct InvalidDuration(String, &'static str);

/// Parses a duration: a number of seconds, numbers with units in descending order (`1h30m`, `2
/// days`), or ISO 8601 without years and months (`PT10S`, `P1DT12H`).
///
/// # Errors
///
/// Fails for any other input, for negative numbers and for durations above [`SPAN_MAX`].
pub fn parse(text: &str) -> Result<Duration, InvalidDuration> {
    let numbers = text.trim().split(char::is_alphabetic).filter(|part| !part.is_empty());
    let span = match split_term(text.trim()) {
        _ if text.contains(',') => {
            Err("a comma is ambiguous; write 1.5h or 1500s, without separators")
        }
        Some((seconds, "", "")) => term(seconds, SECOND_NANOS),
        Some((_, "M", _)) => {
            Err("M may mean minutes or months; write m for minutes, or days as 30d")
        }
        // Bounds the memory that the terms of a request take.
        _ if numbers.count() > UNITS.len() => Err(DURATION_FORMATS),
        _ => terms(text, DURATION_FORMATS).and_then(|terms| sum_descending(&terms)),
    };
    let span = span.and_then(|span| if span > SPAN_MAX { Err(TOO_LONG) } else { Ok(span) });
    span.map_err(|why| InvalidDuration(text.chars().take(32).collect(), why))
}

/// Parses a SQL interval as milliseconds. It has the spellings of [`parse`], but every number needs
/// a unit, units come in any order, `M` is minutes, and there is no maximum.
///
/// # Errors
///
/// The reason, which does not repeat `text`.
pub fn parse_interval_millis(text: &str) -> Result<f64, &'static str> {
    let terms = terms(text, "the number or the unit is missing or unknown")?;
    Ok(terms.iter().map(|&(number, nanos)| number * (nanos as f64 / 1e6)).sum())
}

/// A number, and the length of its unit in nanoseconds.
type Term = (f64, u64);

/// Reads the terms of a plain or ISO 8601 duration. `malformed` is the reason for a syntax error.
fn terms(text: &str, malformed: &'static str) -> Result<Vec<Term>, &'static str> {
    let Some(iso) = text.trim().strip_prefix(['P', 'p']) else {
        return read_terms(text.trim(), |_| true, malformed);
    };
    let (days, clock) = match iso.split_once(['T', 't']) {
        Some((days, clock)) => (days, Some(clock)),
        None => (iso, None),
    };
    if days.contains(['M', 'm']) {
        return Err(NO_FIXED_LENGTH);
    }
    let mut terms = match (days, clock) {
        ("", Some(_)) => Vec::new(),
        _ => read_terms(days, |unit| matches!(unit, "w" | "d"), malformed)?,
    };
    if let Some(clock) = clock {
        terms.extend(read_terms(clock, |unit| matches!(unit, "h" | "m" | "s"), malformed)?);
    }
    Ok(terms)
}

/// Reads one or more numbers with units.
fn read_terms(
    mut text: &str,
    allowed: fn(&str) -> bool,
    malformed: &'static str,
) -> Result<Vec<Term>, &'static str> {
    let mut terms = Vec::new();
    loop {
        let (number, unit, rest) = split_term(text).ok_or(malformed)?;
        let unit = unit.to_ascii_lowercase();
        if CALENDAR_UNITS.contains(&unit.as_str()) {
            return Err(NO_FIXED_LENGTH);
        }
        let found = UNITS.iter().find(|(names, _)| names.contains(&unit.as_str()));
        match found {
            Some((_, length)) if allowed(&unit) => terms.push((number, *length)),
            Some(_) | None => return Err(malformed),
        }
        if rest.is_empty() {
            return Ok(terms);
        }
        text = rest;
    }
}

/// Adds up terms, each with a smaller unit than the one before.
fn sum_descending(terms: &[Term]) -> Result<Duration, &'static str> {
    if !terms.is_sorted_by(|first, second| first.1 > second.1) {
        return Err(UNIT_ORDER);
    }
    terms.iter().try_fold(Duration::ZERO, |sum, &(number, nanos)| {
        Ok(sum.saturating_add(term(number, nanos)?))
    })
}

/// Splits a text into its first number, the letters after it, and the rest.
fn split_term(text: &str) -> Option<(f64, &str, &str)> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let number = &text[..end];
    let rest = text[end..].trim_start();
    let (unit, rest) = rest.split_at(rest.find(|c: char| !c.is_alphabetic()).unwrap_or(rest.len()));
    Some((number.parse().ok()?, unit, rest.trim_start()))
}

fn term(number: f64, unit_nanos: u64) -> Result<Duration, &'static str> {
    // Both factors are exact, so that whole numbers of any unit give exact results.
    let seconds = if unit_nanos < SECOND_NANOS {
        number / (SECOND_NANOS / unit_nanos) as f64
    } else {
        number * (unit_nanos / SECOND_NANOS) as f64
    };
    Duration::try_from_secs_f64(seconds).map_err(|_| TOO_LONG)
}

/// A duration in JSON. Deserializes from a number of seconds or a string, and serializes as
/// seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span(pub Duration);

impl Serialize for Span {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_f64(self.0.as_secs_f64())
    }
}

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(SpanVisitor)
    }
}

struct SpanVisitor;

impl Visitor<'_> for SpanVisitor {
    type Value = Span;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a number of seconds, or a string such as 250ms, 10s or 1h30m")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Span, E> {
        parse(text).map(Span).map_err(E::custom)
    }

    fn visit_u64<E: de::Error>(self, seconds: u64) -> Result<Span, E> {
        self.visit_str(&seconds.to_string())
    }

    fn visit_i64<E: de::Error>(self, seconds: i64) -> Result<Span, E> {
        self.visit_str(&seconds.to_string())
    }

    fn visit_f64<E: de::Error>(self, seconds: f64) -> Result<Span, E> {
        self.visit_str(&seconds.to_string())
    }
}

const TIME_FORMATS: &str =
    "expected RFC 3339, such as 2026-11-21T07:00:00Z, or a date, such as 2026-11-21";

/// Error for an invalid time. Holds the input and the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid time '{0}': {1}")]
pub struct InvalidTime(String, &'static str);

/// Parses a time with millisecond precision. Times before 1970 are clamped to the Unix epoch.
///
/// Accepts RFC 3339, also without seconds or with an offset such as `+0100` or `UTC`, and a date
/// alone, which means midnight UTC. An offset without a sign is positive, because a query string
/// decodes `+` as a space.
///
/// # Errors
///
/// Fails for any other input, including a time of day without a time zone.
pub fn parse_time(text: &str) -> Result<WallTime, InvalidTime> {
    let bad = |why| InvalidTime(text.chars().take(40).collect(), why);
    let (date, rest) = text.trim().split_at_checked(10).ok_or_else(|| bad(TIME_FORMATS))?;
    let rest = if rest.is_empty() { "T00:00Z" } else { rest };
    let rest = rest.strip_prefix(['T', 't', ' ']).ok_or_else(|| bad(TIME_FORMATS))?;
    let end = rest.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c));
    let (clock, zone) = rest.split_at(end.unwrap_or(rest.len()));
    let seconds = if clock.len() == "00:00".len() { ":00" } else { "" };
    let full = format!("{date}T{}{seconds}{}", clock.replace(',', "."), offset(zone.trim_start()));
    let moment = OffsetDateTime::parse(&full, &Rfc3339).map_err(|_| bad(TIME_FORMATS))?;
    if zone.is_empty() {
        return Err(bad("no time zone; add Z for UTC, or an offset such as +01:00"));
    }
    let millis = moment.unix_timestamp_nanos() / 1_000_000;
    Ok(WallTime(u64::try_from(millis).unwrap_or(0)))
}

/// Converts a time zone suffix to RFC 3339 syntax. The result is not validated.
fn offset(zone: &str) -> String {
    if ["", "z", "utc", "gmt"].iter().any(|name| zone.eq_ignore_ascii_case(name)) {
        return "Z".to_owned();
    }
    let sign = if zone.starts_with('-') { '-' } else { '+' };
    let digits = zone.strip_prefix(['+', '-']).unwrap_or(zone);
    match digits.split_at_checked(2) {
        Some((hours, "")) => format!("{sign}{hours}:00"),
        Some((hours, rest)) => format!("{sign}{hours}:{}", rest.strip_prefix(':').unwrap_or(rest)),
        None => zone.to_owned(),
    }
}

/// RFC 3339 with exactly three fractional digits.
const MILLIS: EncodedConfig = Config::DEFAULT
    .set_time_precision(TimePrecision::Second { decimal_digits: NonZero::new(3) })
    .encode();

/// Formats a time as RFC 3339 in UTC with milliseconds. The strings sort in time order.
#[must_use]
pub fn rfc3339(moment: WallTime) -> String {
    let nanos = i128::from(moment.0) * 1_000_000;
    let moment = OffsetDateTime::from_unix_timestamp_nanos(nanos);
    // RFC 3339 ends at the year 9999. A later time is invalid and gives an empty string.
    moment.ok().and_then(|moment| moment.format(&Iso8601::<MILLIS>).ok()).unwrap_or_default()
}

/// Returns the current wall-clock time.
#[must_use]
pub fn wall_now() -> WallTime {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    WallTime(u64::try_from(since.unwrap_or_default().as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_common_duration_formats() {
        for (text, millis) in [
            ("0", 0),
            ("10", 10_000),
            ("1.5", 1_500),
            ("250ms", 250),
            ("10s", 10_000),
            ("5m", 300_000),
            ("2h", 7_200_000),
            ("7d", 604_800_000),
            ("1w", 604_800_000),
            ("1 s", 1_000),
            ("2H", 7_200_000),
            ("1h30m", 5_400_000),
            ("1H30M", 5_400_000),
            ("1h 30min 0.5s", 5_400_500),
            ("2 days", 172_800_000),
            ("2000us", 2),
            (" 0w 0d 0h 0m 1s 1ms 1000us 0ns ", 1_002),
            ("PT10S", 10_000),
            ("PT5M", 300_000),
            ("pt0.25s", 250),
            ("P1DT1H", 90_000_000),
            ("P1W", 604_800_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "s", "-1", "1e3", "ten", "1.2.3s", "1h30", "1 2", "P", "PT", "P1H", "PT1"]
        {
            assert_eq!(parse(text).map_err(|error| error.1), Err(DURATION_FORMATS), "{text}");
        }
    }

    #[test]
    fn ambiguous_durations_name_the_cause() {
        for (text, cause) in [
            ("5M", "minutes or months"),
            ("P1M", "no fixed length"),
            ("P1Y", "no fixed length"),
            ("1 year", "no fixed length"),
            ("1,5h", "comma"),
            ("30m1h", "largest to the smallest"),
            ("99999999999999h", "100 years"),
            ("36500d1s", "100 years"),
        ] {
            let error = parse(text).expect_err(text).to_string();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn parses_common_time_formats() {
        for text in [
            "2026-01-01",
            "2026-01-01T00:00:00Z",
            "2026-01-01t00:00:00.000z",
            "2026-01-01T00:00Z",
            "2026-01-01 00:00:00 UTC",
            "2026-01-01T01:00:00+01:00",
            "2026-01-01T01:00:00 01:00",
            "2026-01-01 01:00:00 +0100",
            "2026-01-01 01:00:00+01",
            "2025-12-31T18:30:00-05:30",
        ] {
            assert_eq!(parse_time(text), Ok(WallTime(1_767_225_600_000)), "{text}");
        }
        for text in ["2026-01-01T01:00:00", "2026-01-01 01:00"] {
            assert!(parse_time(text).expect_err(text).1.contains("no time zone"), "{text}");
        }
        for text in ["", "now", "01/02/2026", "2026-02-30", "2026-01-01T01:00 PM", "2026-01-0é"] {
            assert_eq!(parse_time(text).map_err(|error| error.1), Err(TIME_FORMATS), "{text}");
        }
    }

    #[test]
    fn json_duration_is_number_or_string() {
        let read = |text| serde_json::from_str::<Span>(text).map(|span| span.0.as_millis()).ok();
        assert_eq!(read("2"), Some(2_000));
        assert_eq!(read("0.25"), Some(250));
        assert_eq!(read("\"1500ms\""), Some(1_500));
        assert_eq!(read("-1"), None);
        assert_eq!(read("[]"), None);
        let written = serde_json::to_string(&Span(Duration::from_millis(1_500)));
        assert_eq!(written.ok().as_deref(), Some("1.5"));
    }

    #[test]
    fn formats_times_as_rfc_3339() {
        assert_eq!(rfc3339(WallTime(0)), "1970-01-01T00:00:00.000Z");
        assert_eq!(rfc3339(WallTime(1_700_000_000_120)), "2023-11-14T22:13:20.120Z");
        assert_eq!(rfc3339(WallTime(1_700_000_000_123)), "2023-11-14T22:13:20.123Z");
        assert_eq!(rfc3339(WallTime(u64::MAX)), "");
    }
}
