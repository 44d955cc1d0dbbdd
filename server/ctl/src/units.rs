//! Formats measurements for people. An unknown value is a dash.

use serde_json::Value;

/// The units above the second, with their lengths in seconds.
const TIME_UNITS: [(&str, f64); 3] = [("d", 86_400.0), ("h", 3_600.0), ("m", 60.0)];

/// Formats a number with at least three significant digits, without trailing zeros.
pub(crate) fn number(value: f64) -> String {
    let decimals = match value.abs() {
        0.0 | 100.0..1e15 => return format!("{:.0}", value + 0.0),
        10.0..100.0 => 1,
        1.0..10.0 => 2,
        0.1..1.0 => 3,
        0.001..0.1 => 5,
        _ => return format!("{value:.2e}"),
    };
    format!("{value:.decimals$}").trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Formats a count or a rate.
pub(crate) fn amount(value: Option<f64>) -> String {
    known(value, number)
}

/// Formats a value from 0 to 100.
pub(crate) fn percent(value: Option<f64>) -> String {
    known(value, |percent| format!("{percent:.1}%"))
}

/// Formats a value from 0 to 1 as a percentage.
pub(crate) fn share(value: Option<f64>) -> String {
    known(value, |share| format!("{:.0}%", 100.0 * share))
}

/// Formats bytes per second in the largest binary unit that fits.
pub(crate) fn byte_rate(value: Option<f64>) -> String {
    known(value, |rate| format!("{}/s", size(rate)))
}

/// Formats bytes in the largest binary unit that fits.
pub(crate) fn size(bytes: f64) -> String {
    let units = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match units.into_iter().find(|(_, size)| bytes.abs() >= f64::from(*size)) {
        Some((unit, size)) => format!("{:.1} {unit}", bytes / f64::from(size)),
        None => format!("{bytes:.0} B"),
    }
}

/// Formats a number of seconds in the largest unit that fits.
pub(crate) fn span(seconds: f64) -> String {
    let (unit, size) =
        TIME_UNITS.into_iter().find(|(_, size)| seconds >= *size).unwrap_or(("s", 1.0));
    format!("{}{unit}", number(seconds / size))
}

/// Formats a setting of a topic or a consumer without rounding, if it is a duration or a size.
pub(crate) fn setting(name: &str, value: &Value) -> Option<String> {
    match name {
        "retention" | "ttl" | "ack_wait" | "expires" | "group_expires" | "session_timeout" => {
            exact_span(value)
        }
        "backoff" => {
            let steps: Vec<String> = value.as_array()?.iter().filter_map(exact_span).collect();
            (!steps.is_empty()).then(|| steps.join(","))
        }
        "retention_bytes" | "max_message_bytes" => {
            value.as_u64().map(sprawl_server_formats::size::render)
        }
        _ => None,
    }
}

/// Formats a number of seconds in the largest unit that divides it.
fn exact_span(seconds: &Value) -> Option<String> {
    let seconds = seconds.as_f64()?;
    let divides = |(_, size): &(&str, f64)| seconds > 0.0 && seconds % size == 0.0;
    let (unit, size) = TIME_UNITS.into_iter().find(divides).unwrap_or(("s", 1.0));
    Some(format!("{}{unit}", seconds / size))
}

/// Formats a number with `format`, and an unknown one as a dash.
pub(crate) fn known(value: Option<f64>, format: impl Fn(f64) -> String) -> String {
    value.map_or_else(|| "-".to_owned(), format)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measurements_are_short() {
        let numbers = [-0.0, 0.00002, 0.0625, 1.5, 10.0, 99.99, 1200.4, -3.0].map(number);
        assert_eq!(numbers, ["0", "2.00e-5", "0.0625", "1.5", "10", "100", "1200", "-3"]);
        assert_eq!([0.25, 300.0, 5_400.0].map(span), ["0.25s", "5m", "1.5h"]);
        let rates = [Some(12.0), Some(1536.0), None].map(byte_rate);
        assert_eq!(rates, ["12 B/s", "1.5 KiB/s", "-"]);
    }
}
