//! Intervals, with PostgreSQL's three independent parts, input and output.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::error::ValueError;
use crate::streams::row_type::DataType;

/// Lengths in microseconds.
pub(crate) const SECOND: i64 = 1_000_000;
pub(crate) const MINUTE: i64 = 60 * SECOND;
pub(crate) const HOUR: i64 = 60 * MINUTE;
pub(crate) const DAY: i64 = 24 * HOUR;
const DAYS_PER_MONTH: i32 = 30;
const OUT_OF_RANGE: ValueError = ValueError::OutOfRange(DataType::Interval);
/// The names of each unit, with its months, days and microseconds.
const UNITS: [(&[&str], [i64; 3]); 9] = [
    (&["y", "yr", "yrs", "year", "years"], [12, 0, 0]),
    (&["mon", "mons", "month", "months"], [1, 0, 0]),
    (&["w", "week", "weeks"], [0, 7, 0]),
    (&["d", "day", "days"], [0, 1, 0]),
    (&["h", "hr", "hrs", "hour", "hours"], [0, 0, HOUR]),
    (&["m", "min", "mins", "minute", "minutes"], [0, 0, MINUTE]),
    (&["s", "sec", "secs", "second", "seconds"], [0, 0, SECOND]),
    (&["ms", "msec", "msecs", "millis", "millisecond", "milliseconds"], [0, 0, 1000]),
    (&["us", "usec", "usecs", "microsecond", "microseconds"], [0, 0, 1]),
];

/// A length of time. This is a stored form: add no fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interval {
    /// The months.
    pub months: i32,
    /// The days.
    pub days: i32,
    /// The microseconds.
    pub micros: i64,
    /// Whether its JSON is text, as in the message that it came from, even without months.
    pub is_text: bool,
}

impl Interval {
    /// Splits microseconds into days and the rest, as the difference of two timestamps does.
    pub(crate) fn of_micros(micros: i128) -> Result<Self, ValueError> {
        Self::of_parts([0, micros / i128::from(DAY), micros % i128::from(DAY)])
    }

    pub(crate) fn of_parts([months, days, micros]: [i128; 3]) -> Result<Self, ValueError> {
        match (months.try_into(), days.try_into(), micros.try_into()) {
            (Ok(months), Ok(days), Ok(micros)) => Ok(Self { months, days, micros, is_text: false }),
            _ => Err(OUT_OF_RANGE),
        }
    }

    /// Parses numbers with units and a clock time, as in `1 year -2 days 03:04:05`, or ISO 8601.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = text.trim().to_ascii_lowercase();
        if let Some(iso) = text.strip_prefix('p') {
            let (date, clock) = iso.split_once('t').unwrap_or((iso, ""));
            return Self::parse_terms(&(date.replace('m', "mon") + clock));
        }
        match text.strip_suffix(" ago") {
            Some(terms) => Self::parse_terms(terms)?.negated().ok(),
            None => Self::parse_terms(&text),
        }
    }

    fn parse_terms(mut text: &str) -> Option<Self> {
        let mut total = Self::default();
        loop {
            let rest = text.trim_start_matches(|c: char| c.is_ascii_digit() || "+-.:".contains(c));
            let number = &text[..text.len() - rest.len()];
            let rest = rest.trim_start();
            let after = rest.trim_start_matches(|c: char| c.is_ascii_alphabetic());
            let term = match &rest[..rest.len() - after.len()] {
                "" => Self { micros: parse_clock(number)?, ..Self::default() },
                name => {
                    let (_, unit) = UNITS.iter().find(|(names, _)| names.contains(&name))?;
                    Self::term(number, *unit)?
                }
            };
            total = total.plus(term).ok()?;
            text = after.trim_start();
            if text.is_empty() {
                return Some(total);
            }
        }
    }

    fn term(number: &str, unit: [i64; 3]) -> Option<Self> {
        let unit = unit.map(i128::from);
        if let Ok(count) = number.parse::<i64>() {
            return Self::of_parts(unit.map(|part| part * i128::from(count))).ok();
        }
        let count: f64 = number.parse().ok()?;
        // A fraction of a year is rounded to months.
        let round = if unit[0] > 1 { f64::round_ties_even } else { std::convert::identity };
        Self::of_parts(unit).ok()?.scaled(|part| round(part * count)).ok()
    }

    pub(crate) fn parts(self) -> [i128; 3] {
        [self.months.into(), self.days.into(), self.micros.into()]
    }

    /// The microseconds by which intervals compare. A month counts as 30 days.
    pub(crate) fn length(self) -> i128 {
        let [months, days, micros] = self.parts();
        (months * i128::from(DAYS_PER_MONTH) + days) * i128::from(DAY) + micros
    }

    pub(crate) fn plus(self, other: Self) -> Result<Self, ValueError> {
        Self::of_parts(std::array::from_fn(|part| self.parts()[part] + other.parts()[part]))
    }

    pub(crate) fn negated(self) -> Result<Self, ValueError> {
        Self::of_parts(self.parts().map(|part| -part))
    }

    /// Multiplies or divides each part. Fractions of months and days move to the smaller parts.
    pub(crate) fn scaled(self, scale: impl Fn(f64) -> f64) -> Result<Self, ValueError> {
        const DAY_SECONDS: f64 = (DAY / SECOND) as f64;
        let six_places = |number: f64| (number * 1e6).round_ties_even() / 1e6;
        let [months, days, micros] = self.parts().map(|part| scale(part as f64));
        let spare_days = six_places(months.fract() * f64::from(DAYS_PER_MONTH));
        let seconds = six_places((days.fract() + spare_days.fract()) * DAY_SECONDS);
        let days = days.trunc() + spare_days.trunc() + (seconds / DAY_SECONDS).trunc();
        let parts = [months, days, (micros + seconds % DAY_SECONDS * 1e6).round_ties_even()];
        if !parts.iter().all(|part| part.is_finite()) {
            return Err(OUT_OF_RANGE);
        }
        Self::of_parts(parts.map(|part| part as i128))
    }
}

impl fmt::Display for Interval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut terms = Vec::new();
        let mut plus = "";
        let counts = [(self.months / 12, "year"), (self.months % 12, "mon"), (self.days, "day")];
        for (count, unit) in counts.into_iter().filter(|(count, _)| *count != 0) {
            let sign = if count < 0 { "" } else { plus };
            terms.push(format!("{sign}{count} {unit}{}", if count == 1 { "" } else { "s" }));
            plus = if count < 0 { "+" } else { "" };
        }
        if self.micros != 0 || terms.is_empty() {
            let sign = if self.micros < 0 { "-" } else { plus };
            terms.push(format!("{sign}{}", clock_text(self.micros)));
        }
        f.write_str(&terms.join(" "))
    }
}

/// Writes the magnitude of microseconds as `HH:MM:SS`, with a fraction if there is one.
pub(super) fn clock_text(micros: i64) -> String {
    let parts = [micros / HOUR, micros % HOUR / MINUTE, micros % MINUTE / SECOND, micros % SECOND];
    let [hours, minutes, seconds, fraction] = parts.map(i64::abs);
    let text = format!("{hours:02}:{minutes:02}:{seconds:02}.{fraction:06}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Parses `[-]H:MM[:SS[.F]]` as microseconds.
pub(super) fn parse_clock(text: &str) -> Option<i64> {
    let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let (hours, rest) = text.split_once(':')?;
    let (minutes, seconds) = rest.split_once(':').unwrap_or((rest, "0"));
    let minutes = minutes.parse().ok().filter(|minutes: &i64| (0..60).contains(minutes))?;
    let seconds = seconds.parse().ok().filter(|seconds: &f64| (0.0..60.0).contains(seconds))?;
    let hours = i64::from(hours.parse::<u32>().ok()?).checked_mul(HOUR)?;
    Some(sign * hours.checked_add(minutes * MINUTE + (seconds * 1e6).round_ties_even() as i64)?)
}
