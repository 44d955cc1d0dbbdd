//! Splits a CSV line into fields, and parses times and numbers as people write them.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail, ensure};
use sprawl_core::time::WallTime;
use sprawl_server_formats::duration::parse_time;

use crate::csv_rows::{Field, Splitter};

/// The separators in order of precedence. A comma is last, because it may be a decimal mark.
const SEPARATORS: [char; 4] = [';', '\t', '|', ','];
/// The number of characters of a field that an error quotes.
const QUOTED_CHARS_MAX: usize = 40;
/// The start of the year 2200. A later Unix time is a number of some other kind.
const UNIX_MILLIS_MAX: f64 = 7_258_118_400_000.0;

/// Splits lines, each at its own separator, because titles and comments may have other ones.
#[derive(Default)]
pub(super) struct LineSplitter {
    splitters: BTreeMap<char, Splitter>,
}

impl LineSplitter {
    /// Returns the trimmed, unquoted fields of a line, without the empty ones at its end.
    pub(super) fn split(&mut self, line: &str) -> anyhow::Result<Vec<String>> {
        let is_unquoted =
            |it: &char| line.trim().split('"').step_by(2).any(|part| part.contains(*it));
        let separator = SEPARATORS.into_iter().find(is_unquoted).unwrap_or(',');
        let splitter =
            self.splitters.entry(separator).or_insert_with(|| Splitter::new(separator, true));
        let unquote = |field: Field| field.text.trim_matches('\'').trim().to_owned();
        let mut fields: Vec<String> = splitter.first_row(line)?.into_iter().map(unquote).collect();
        while fields.pop_if(|field| field.is_empty()).is_some() {}
        Ok(fields)
    }
}

/// Quotes the start of a field for an error.
pub(super) fn quote(field: &str) -> String {
    format!("'{}'", field.chars().take(QUOTED_CHARS_MAX).collect::<String>())
}

/// Parses a date and time, which is UTC unless it has a zone, or a Unix time in seconds,
/// milliseconds, microseconds or nanoseconds.
pub(super) fn time(field: &str) -> anyhow::Result<WallTime> {
    let millis = match field.parse::<f64>() {
        Ok(seconds @ 0.0..1e11) => Some(seconds * 1e3),
        Ok(millis @ 1e11..1e14) => Some(millis),
        Ok(micros @ 1e14..1e17) => Some(micros / 1e3),
        Ok(nanos @ 1e17..) => Some(nanos / 1e6),
        Ok(_) | Err(_) => None,
    };
    if let Some(millis) = millis.filter(|millis| *millis < UNIX_MILLIS_MAX) {
        return Ok(WallTime(millis.round() as u64));
    }
    let text = field.replace('/', "-");
    let Ok(time) = parse_time(&text).or_else(|_| parse_time(&format!("{text}Z"))) else {
        bail!(
            "{} is not a timestamp; use 2014-04-10 00:04:00, RFC 3339 or Unix time",
            quote(field)
        );
    };
    ensure!(text.as_str() >= "1970", "{} is before 1970", quote(field));
    Ok(time)
}

/// Whether a number is more likely a spreadsheet's day count or `YYYYMMDD` than a time in 1970.
pub(super) fn is_numeric_date(field: &str) -> bool {
    matches!(field.parse::<f64>(), Ok(25_569.0..73_051.0 | 19_700_101.0..21_000_101.0))
}

/// Returns the decimal mark of a number, if it has one that cannot be a thousands separator.
pub(super) fn decimal_mark(field: &str) -> Option<char> {
    let mark = field.chars().rfind(|character| ['.', ','].contains(character))?;
    (!is_grouped(field, mark)).then_some(mark)
}

/// Whether the text is an integer with `separator` between groups of three digits.
fn is_grouped(text: &str, separator: char) -> bool {
    let is_digits = |group: &str| group.bytes().all(|byte| byte.is_ascii_digit());
    let mut groups = text.trim_start_matches(['-', '+']).split(separator);
    let first = groups.next().unwrap_or_default();
    let starts_well = (1..=3).contains(&first.len()) && is_digits(first) && !first.starts_with('0');
    starts_well && groups.all(|group| group.len() == 3 && is_digits(group))
}

/// Parses a finite number. `mark` is the decimal mark of the file, if any number reveals it.
pub(super) fn number(field: &str, mark: Option<char>) -> anyhow::Result<f64> {
    ensure!(!field.is_empty(), "the value is missing; fill it in or remove the row");
    ensure!(
        mark.is_some() || field.matches(',').count() != 1,
        "the comma in {} may mark decimals or thousands; write 1234.5",
        quote(field)
    );
    let (whole, fraction) = match field.split_once(mark.unwrap_or('.')) {
        Some((whole, fraction)) => (whole, format!(".{fraction}")),
        None => (field, String::new()),
    };
    let separators = [',', '.', ' ', '\'', '\u{a0}', '\u{202f}'];
    let whole = match separators.into_iter().find(|it| whole.contains(*it)) {
        Some(separator) if is_grouped(whole, separator) => whole.replace(separator, ""),
        Some(_) | None => whole.to_owned(),
    };
    let has_other_mark = whole.contains('.');
    let value = format!("{whole}{fraction}").parse::<f64>().ok();
    let value = value.filter(|value| value.is_finite());
    let value = value.with_context(|| format!("{} is not a finite number", quote(field)))?;
    ensure!(!has_other_mark, "{} has a decimal point, but other rows have a comma", quote(field));
    Ok(value)
}
