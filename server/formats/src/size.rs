//! Parsing and formatting of sizes (`4096`, `20GB`, `1.5GiB`, `512Mi`), for flags, environment
//! variables, configuration files and requests.

/// The unit prefixes in ascending order, starting at kilo.
const PREFIXES: &str = "kmgtp";
/// Maximum number of fraction digits that are parsed. Further digits change the result by less than
/// one byte.
const FRACTION_DIGITS_MAX: usize = 18;

const EXPECTED: &str = "a size is a number of bytes, or a number with KiB, MiB, GiB, TiB or KB, \
                        MB, GB, TB, such as 1.5GiB";

/// The reason why a text is not a size.
#[derive(Debug, thiserror::Error)]
enum InvalidSize {
    #[error("{}", EXPECTED)]
    Malformed,
    #[error("a comma in a size is ambiguous; write 1.5GiB or 1500MB, without separators")]
    Comma,
    #[error("the size is too large")]
    TooLarge,
}

/// Parses a size in bytes, rounded down to a whole byte.
///
/// Units ignore case. `KB`, `MB` and so on are powers of 1000; `KiB`, `Ki` and `K` are powers of
/// 1024.
///
/// # Errors
///
/// The reason, which does not repeat `text`.
pub fn parse(text: &str) -> Result<u64, String> {
    match read(text).map_err(|error| error.to_string())? {
        // "1.000" is more likely a thousand than one.
        (_, true) => Err("a number of bytes has no fraction and no thousands separator".to_owned()),
        (bytes, false) => Ok(bytes),
    }
}

/// Like [`parse`], but also rounds down a plain number of bytes, such as the SQL literal `2048.50`.
#[must_use]
pub fn parse_decimal(text: &str) -> Option<u64> {
    read(text).ok().map(|(bytes, _)| bytes)
}

/// Returns the size, and whether it is written as bytes with a fraction.
fn read(text: &str) -> Result<(u64, bool), InvalidSize> {
    let text = text.trim();
    let text = text.strip_prefix('+').unwrap_or(text);
    if text.contains(',') {
        return Err(InvalidSize::Comma);
    }
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let unit = unit_bytes(&unit.trim_start().to_ascii_lowercase()).ok_or(InvalidSize::Malformed)?;
    if matches!(number, "" | ".") || fraction.contains('.') {
        return Err(InvalidSize::Malformed);
    }
    let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS_MAX)];
    let scale = 10_u128.pow(fraction.len() as u32);
    let scaled = format!("{whole}{fraction}").parse::<u128>().ok();
    let bytes = scaled.and_then(|scaled| scaled.checked_mul(unit.into()));
    let bytes = bytes.and_then(|bytes| u64::try_from(bytes / scale).ok());
    let has_byte_fraction = unit == 1 && !matches!(fraction, "" | "0");
    Ok((bytes.ok_or(InvalidSize::TooLarge)?, has_byte_fraction))
}

/// Returns the number of bytes in a lower-case unit.
fn unit_bytes(unit: &str) -> Option<u64> {
    if matches!(unit, "" | "b" | "byte" | "bytes") {
        return Some(1);
    }
    let (prefix, suffix) = unit.split_at_checked(1)?;
    let base: u64 = match suffix {
        "" | "i" | "ib" => 1024,
        "b" => 1000,
        _ => return None,
    };
    Some(base.pow(PREFIXES.find(prefix)? as u32 + 1))
}

/// Formats a size in the largest binary unit that divides it.
#[must_use]
pub fn render(bytes: u64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    let fits = |(_, bits): &(&str, u32)| bytes > 0 && bytes.is_multiple_of(1 << bits);
    match units.into_iter().find(fits) {
        Some((unit, bits)) => format!("{}{unit}", bytes >> bits),
        None => format!("{bytes} bytes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_common_size_formats() {
        for (text, bytes) in [
            ("0", 0),
            ("4096", 4_096),
            ("4096.0", 4_096),
            ("64MiB", 64 << 20),
            ("64 MiB", 64 << 20),
            ("10GB", 10_000_000_000),
            ("512m", 512 << 20),
            ("512Mi", 512 << 20),
            ("1.5GiB", 1_610_612_736),
            (".5k", 512),
            ("1.1KiB", 1_126),
            ("0.3GB", 300_000_000),
            ("7b", 7),
            ("1000 bytes", 1_000),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
        assert_eq!(
            (render(64 << 20), render(1_000)),
            ("64MiB".to_owned(), "1000 bytes".to_owned())
        );
    }

    #[test]
    fn invalid_sizes_name_the_cause() {
        for (text, cause) in [
            ("", "a size is"),
            ("MiB", "a size is"),
            ("-1", "a size is"),
            ("1XB", "a size is"),
            ("1é", "a size is"),
            ("1.2.3GB", "a size is"),
            ("1,5GiB", "comma"),
            ("1.000", "no fraction"),
            ("99999999999TiB", "too large"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn decimal_sizes_have_the_same_units_and_may_have_a_fraction_of_a_byte() {
        for (text, bytes) in [
            ("2048.50", 2_048),
            ("2048.000 B", 2_048),
            ("2.kb", 2_000),
            ("1.5 MB", 1_500_000),
            (".01gb", 10_000_000),
            ("2KIB", 2_048),
            ("8MiB", 8 << 20),
            ("8Mi", 8 << 20),
            ("0.03125GiB", 32 << 20),
        ] {
            assert_eq!(parse_decimal(text), Some(bytes), "{text}");
        }
    }
}
