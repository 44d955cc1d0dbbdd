//! Durations and sizes: the text of intervals and of options.

use sprawl_core::streams::plan::TIME_MAX;

/// The spellings of each unit of time, and its length in milliseconds. The longest comes first.
const TIME_UNITS: [(&[&str], i64); 6] = [
    (&["w", "week", "weeks"], 604_800_000),
    (&["d", "day", "days"], 86_400_000),
    (&["h", "hr", "hour", "hours"], 3_600_000),
    (&["m", "min", "minute", "minutes"], 60_000),
    (&["s", "sec", "second", "seconds"], 1_000),
    (&["ms", "millisecond", "milliseconds"], 1),
];
const SIZE_UNITS: [(&[&str], i64); 7] = [
    (&["", "b"], 1),
    (&["kb"], 1_000),
    (&["mb"], 1_000_000),
    (&["gb"], 1_000_000_000),
    (&["kib"], 1 << 10),
    (&["mib"], 1 << 20),
    (&["gib"], 1 << 30),
];

/// Parses numbers with units, such as `1h30m` or `1.5 seconds`, as milliseconds.
pub(crate) fn parse_duration(text: &str) -> Result<i64, &'static str> {
    let (mut total, mut rest) = (0.0, text.trim());
    loop {
        let (number, unit, after) = split_term(rest).ok_or("expected a number and a unit")?;
        if ["mo", "month", "months", "y", "year", "years"].contains(&unit.as_str()) {
            return Err("months and years have no fixed length");
        }
        total += number * scale(&TIME_UNITS, &unit).ok_or("the unit is missing or unknown")?;
        rest = after;
        if rest.is_empty() {
            break;
        }
    }
    if total > TIME_MAX as f64 {
        return Err("it is too long");
    }
    if (total - total.round()).abs() > 1e-4 {
        return Err("it is not a whole number of milliseconds");
    }
    Ok(total.round() as i64)
}

/// Parses a size, such as `8MiB`, as bytes.
pub(crate) fn parse_size(text: &str) -> Option<u64> {
    let (number, unit, "") = split_term(text.trim())? else { return None };
    Some((number * scale(&SIZE_UNITS, &unit)?) as u64)
}

/// Writes milliseconds in the largest unit that divides them.
pub(crate) fn format_duration(milliseconds: i64) -> String {
    let divides = |(_, length): &&(_, i64)| milliseconds != 0 && milliseconds % length == 0;
    let unit = TIME_UNITS[1..].iter().find(divides);
    unit.map_or("0s".to_owned(), |(names, length)| format!("{}{}", milliseconds / length, names[0]))
}

/// Splits off a number and its unit in lower case.
fn split_term(text: &str) -> Option<(f64, String, &str)> {
    let after_number = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    let number = text[..text.len() - after_number.len()].parse().ok()?;
    let unit = after_number.trim_start();
    let rest = unit.trim_start_matches(|c: char| c.is_ascii_alphabetic());
    Some((number, unit[..unit.len() - rest.len()].to_ascii_lowercase(), rest.trim_start()))
}

fn scale(units: &[(&[&str], i64)], name: &str) -> Option<f64> {
    units.iter().find(|(names, _)| names.contains(&name)).map(|(_, scale)| *scale as f64)
}
