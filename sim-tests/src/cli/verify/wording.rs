//! Formats chances, amounts and names for the report.

/// The most items that a list names.
const NAMED_MAX: usize = 6;

/// Formats a fraction. One that is not zero never shows as zero.
pub(super) fn percent(fraction: f64) -> String {
    format!("{} %", number(100.0 * fraction))
}

/// Formats a number with at least three significant digits, without trailing zeros.
pub(super) fn number(value: f64) -> String {
    if value <= 0.0 {
        return "0".to_owned();
    }
    if value < 0.001 {
        return format!("{value:.2e}");
    }
    if value >= 100.0 {
        return format!("{value:.0}");
    }
    let decimals = (2.0 - value.log10().floor()) as usize;
    format!("{value:.decimals$}").trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Formats a count with a noun whose plural ends in `s`.
pub(super) fn count(amount: usize, noun: &str) -> String {
    let ending = if amount == 1 { "" } else { "s" };
    format!("{amount} {noun}{ending}")
}

/// Formats bytes in the largest binary unit that fits.
pub(super) fn size(bytes: u64) -> String {
    for (unit, bits) in [("TiB", 40_u32), ("GiB", 30), ("MiB", 20), ("KiB", 10)] {
        let unit_bytes = 1_u64 << bits;
        if bytes >= unit_bytes {
            return format!("{:.1} {unit}", bytes as f64 / unit_bytes as f64);
        }
    }
    format!("{bytes} B")
}

/// Escapes a text from outside, so that it cannot control a terminal or start a line.
pub(super) fn plain(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        match character {
            '\'' | '"' | '\\' => escaped.push(character),
            _ => escaped.extend(character.escape_debug()),
        }
    }
    escaped
}

/// Joins the first items as [`plain`] text, and counts the others.
pub(super) fn list(items: &[String]) -> String {
    let named = plain(&items[..items.len().min(NAMED_MAX)].join(", "));
    match items.len().saturating_sub(NAMED_MAX) {
        0 => named,
        others => format!("{named} and {others} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_chance_is_not_shown_as_none() {
        let shown = [0.0, 1e-9, 0.000_25, 6.0 / 84.0, 0.1, 1.0].map(percent);
        assert_eq!(shown, ["0 %", "1.00e-7 %", "0.025 %", "7.14 %", "10 %", "100 %"]);
    }

    #[test]
    fn size_has_the_largest_unit_that_fits() {
        assert_eq!([12, 1_536, 3 << 30].map(size), ["12 B", "1.5 KiB", "3.0 GiB"]);
    }

    #[test]
    fn names_cannot_control_the_terminal() {
        assert_eq!(plain("zürich's\u{1b}[2J\n\u{202e}"), r"zürich's\u{1b}[2J\n\u{202e}");
        let names: Vec<String> = (0..8).map(|number| format!("n{number}\r")).collect();
        assert!(list(&names).ends_with(r"n5\r and 2 more"));
    }
}
