//! Durations: the text of intervals and of options.

use sprawl_core::streams::plan::TIME_MAX;
use sprawl_server_formats::duration::parse_interval_millis;

/// The units in which durations are written, with their milliseconds. The longest comes first.
const TIME_UNITS: [(&str, i64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// Parses numbers with units, such as `1h30m` or `1.5 seconds`, as milliseconds.
pub(crate) fn parse_duration(text: &str) -> Result<i64, &'static str> {
    let total = parse_interval_millis(text)?;
    if total > TIME_MAX as f64 {
        return Err("it is too long");
    }
    if (total - total.round()).abs() > 1e-4 {
        return Err("it is not a whole number of milliseconds");
    }
    Ok(total.round() as i64)
}

/// Writes milliseconds in the largest unit that divides them.
pub(crate) fn format_duration(milliseconds: i64) -> String {
    let divides = |(_, length): &&(_, i64)| milliseconds != 0 && milliseconds % length == 0;
    let unit = TIME_UNITS.iter().find(divides);
    unit.map_or("0s".to_owned(), |(name, length)| format!("{}{name}", milliseconds / length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unit_is_accepted_in_either_case() {
        for (names, millis) in [
            ("w week weeks", 604_800_000),
            ("d day days", 86_400_000),
            ("h hr hrs hour hours", 3_600_000),
            ("m min mins minute minutes", 60_000),
            ("s sec secs second seconds", 1_000),
            ("ms msec millis millisecond milliseconds", 1),
        ] {
            for name in names.split(' ') {
                for text in [format!("5{name}"), format!(" 5. {} ", name.to_uppercase())] {
                    assert_eq!(parse_duration(&text), Ok(5 * millis), "{text}");
                }
            }
        }
    }

    #[test]
    fn terms_add_up_in_any_order_to_whole_milliseconds() {
        for (text, millis) in [
            ("30m1h", Some(5_400_000)),
            ("1s 1s .5s", Some(2_500)),
            ("0.5ms 0.5ms", Some(1)),
            ("1.1h", Some(3_960_000)),
            ("9007199254740991ms", Some(TIME_MAX - 1)),
            ("PT10S", Some(10_000)),
            ("2000us", Some(2)),
            ("1us", None),
            ("5", None),
            ("P1M", None),
            ("", None),
        ] {
            assert_eq!(parse_duration(text).ok(), millis, "{text}");
        }
    }
}
