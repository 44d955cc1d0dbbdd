//! Helpers for text from editors and shells: byte order marks, encodings, positions and booleans.

/// The UTF-8 byte order mark.
const BOM: &[u8] = b"\xef\xbb\xbf";

/// Removes leading UTF-8 byte order marks.
#[must_use]
pub fn strip_bom(mut bytes: &[u8]) -> &[u8] {
    while let Some(rest) = bytes.strip_prefix(BOM) {
        bytes = rest;
    }
    bytes
}

/// Explains why `bytes` are not UTF-8 text, if their start shows another encoding or format.
#[must_use]
pub fn foreign_format(bytes: &[u8]) -> Option<&'static str> {
    // Without a byte order mark, the zero bytes of the first ASCII characters give the width.
    match bytes {
        [0xff, 0xfe, 0, 0, ..]
        | [0, 0, 0xfe, 0xff, ..]
        | [1..=0x7f, 0, 0, 0, ..]
        | [0, 0, 0, 1..=0x7f, ..] => Some("the text is encoded as UTF-32, and must be UTF-8"),
        [0xff, 0xfe, ..]
        | [0xfe, 0xff, ..]
        | [1..=0x7f, 0, 1..=0x7f, 0, ..]
        | [0, 1..=0x7f, 0, 1..=0x7f, ..] => {
            Some("the text is encoded as UTF-16, and must be UTF-8")
        }
        [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] | [b'P', b'K', 3, 4, ..] => {
            Some("the data is compressed, and must be plain UTF-8 text")
        }
        _ => None,
    }
}

/// Returns `bytes` as text, without a byte order mark.
///
/// # Errors
///
/// The encoding that was found instead, or the position of the first byte that is not UTF-8.
pub fn utf8(bytes: &[u8]) -> Result<&str, String> {
    if let Some(cause) = foreign_format(bytes) {
        return Err(cause.to_owned());
    }
    let bytes = strip_bom(bytes);
    std::str::from_utf8(bytes).map_err(|error| {
        let at = position(bytes, error.valid_up_to());
        format!("the text is not UTF-8 at {at}; convert it from its encoding, such as Windows-1252")
    })
}

/// Converts the line ends CRLF and CR to LF.
#[must_use]
pub fn with_line_feeds(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Describes a byte offset as `line 2 column 7`, or as `column 7` if the text has only one line.
#[must_use]
pub fn position(bytes: &[u8], offset: usize) -> String {
    let (line, column) = line_and_column(bytes, offset);
    if line == 1 && !bytes.trim_ascii_end().contains(&b'\n') {
        return format!("column {column}");
    }
    format!("line {line} column {column}")
}

/// Converts a byte offset into a line and a column in characters, both counted from 1.
#[must_use]
pub fn line_and_column(bytes: &[u8], offset: usize) -> (usize, usize) {
    let lines = bytes[..offset.min(bytes.len())].split(|byte| *byte == b'\n');
    let (index, line) = lines.enumerate().last().unwrap_or_default();
    let is_character_start = |byte: &&u8| !(0x80..0xc0).contains(*byte);
    (index + 1, line.iter().filter(is_character_start).count() + 1)
}

/// Parses `true`, `yes`, `on` or `1`, and their opposites, in any case.
#[must_use]
pub fn boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Returns the innermost cause of an error, which is the only specific part of a failed request.
#[must_use]
pub fn root_cause(error: &dyn std::error::Error) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    chain.last().unwrap_or(error).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_encodings_are_named() {
        assert_eq!(utf8("\u{feff}é".as_bytes()), Ok("é"));
        for (bytes, cause) in [
            (&b"\xff\xfe{\0}\0"[..], "UTF-16"),
            (b"\xfe\xff\0{\0}", "UTF-16"),
            (b"{\0}\0", "UTF-16"),
            (b"\0{\0}", "UTF-16"),
            (b"\xff\xfe\0\0{\0\0\0", "UTF-32"),
            (b"\0\0\0{", "UTF-32"),
            (b"\x1f\x8b\x08\0", "compressed"),
            (b"caf\xe9", "not UTF-8 at column 4"),
            (b"a\r\n\xc3\xa9\xe9", "not UTF-8 at line 2 column 2"),
        ] {
            let error = utf8(bytes).expect_err(cause);
            assert!(error.contains(cause), "{bytes:?}: {error}");
        }
    }

    #[test]
    fn booleans_ignore_case() {
        let parsed = ["True", "YES", "1", "Off", "0", "", "maybe"].map(boolean);
        let yes = Some(true);
        let no = Some(false);
        assert_eq!(parsed, [yes, yes, yes, no, no, None, None]);
    }
}
