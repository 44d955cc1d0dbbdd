//! Output helpers: text and tables for people, JSON for scripts, and escaping for terminals.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::LazyLock;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::ValueEnum;
use serde_json::Value;

use crate::models;

/// The width to which a column is padded at most. A longer cell shifts the rest of its row.
const COLUMN_CHARS_MAX: usize = 256;

/// Whether standard output is a terminal, which would obey control characters in a message.
static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text
    Text,
    /// One JSON value per line
    Json,
}

/// Prints one line.
pub(crate) fn line(text: &str) -> anyhow::Result<()> {
    bytes(text.as_bytes())
}

/// Prints bytes as one line, escaped only on a terminal. A closed pipe is not an error.
pub(crate) fn bytes(bytes: &[u8]) -> anyhow::Result<()> {
    write(bytes).map(|_| ())
}

/// Prints a line. Returns `false` if the reader has closed the pipe.
pub(crate) fn write(bytes: &[u8]) -> anyhow::Result<bool> {
    let escaped = IS_TERMINAL.then(|| escape(bytes));
    let bytes = escaped.as_ref().map_or(bytes, String::as_bytes);
    let mut out = io::stdout().lock();
    let written = out.write_all(bytes).and_then(|()| out.write_all(b"\n"));
    match written.and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true).context("cannot write to standard output"),
    }
}

/// Prints an error or a notice on standard error.
pub(crate) fn warn(text: &str) {
    let text = if io::stderr().is_terminal() { escape(text.as_bytes()) } else { text.to_owned() };
    eprintln!("sprawlctl: {text}");
}

/// Escapes text for a terminal: invalid UTF-8, text direction overrides, and control characters
/// other than line feed and tab. Valid JSON stays valid, because it has no raw characters below
/// U+0020.
fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\n' | '\t' => text.push(character),
                '\0'..' ' => text += &format!("\\x{:02x}", u32::from(character)),
                '\u{7f}'..='\u{9f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                    text += &format!("\\u{:04x}", u32::from(character));
                }
                _ => text.push(character),
            }
        }
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    text
}

/// Prints the outcome of a change: the response as JSON, or one line of text.
pub(crate) fn result(response: &Value, text: &str, format: Format) -> anyhow::Result<()> {
    match format {
        Format::Json => line(&response.to_string()),
        Format::Text => line(text),
    }
}

/// Prints a message: only its payload as text, or all of it as JSON. Exits the process if the
/// reader has closed the pipe.
pub(crate) fn message(message: &Value, format: Format) -> anyhow::Result<()> {
    if !write_message(message, format)? {
        std::process::exit(0);
    }
    Ok(())
}

/// Prints a message like [`message`]. Returns `false` if the reader has closed the pipe.
pub(crate) fn write_message(message: &Value, format: Format) -> anyhow::Result<bool> {
    if format == Format::Json {
        return write(message.to_string().as_bytes());
    }
    let message = models::Message::read(message);
    if let Some(decoded) = message.decoded {
        return write(decoded.to_string().as_bytes());
    }
    if let Some(error) = message.decode_error {
        warn(&format!("cannot decode {}: {error}", position(&message)));
    }
    match (message.payload, message.payload_base64) {
        (Some(Some(text)), _) => write(text.as_bytes()),
        (_, Some(encoded)) => {
            write(&STANDARD.decode(encoded).context("the node sent an invalid payload_base64")?)
        }
        // A null payload prints like an empty one.
        (Some(None), None) => write(b""),
        (None, None) => bail!("the node sent a message without a payload"),
    }
}

/// Names the topic, partition and offset of a message.
pub(crate) fn position(message: &models::Message<'_>) -> String {
    format!(
        "{}/{} offset {}",
        plain(&message.topic),
        plain(&message.partition),
        plain(&message.offset)
    )
}

/// Prints a table, with each column as wide as its widest cell.
pub(crate) fn table(rows: &[Vec<String>]) -> anyhow::Result<()> {
    table_lines(rows).iter().try_for_each(|text| line(text))
}

/// Escapes text that must stay on one line, if standard output is a terminal.
pub(crate) fn cell(text: &str) -> String {
    match *IS_TERMINAL {
        true => escape(text.as_bytes()).replace('\n', "\\n").replace('\t', "\\t"),
        false => text.to_owned(),
    }
}

/// Lays out a table, with each column as wide as its widest cell.
pub(crate) fn table_lines(rows: &[Vec<String>]) -> Vec<String> {
    continue_table(rows, &mut Vec::new())
}

/// Lays out further rows of a table, and widens its columns to fit them.
pub(crate) fn continue_table(rows: &[Vec<String>], widths: &mut Vec<usize>) -> Vec<String> {
    let escaped = |row: &Vec<String>| row.iter().map(|text| cell(text)).collect();
    let rows: Vec<Vec<String>> = rows.iter().map(escaped).collect();
    for row in &rows {
        widths.resize(widths.len().max(row.len()), 0);
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().clamp(*width, COLUMN_CHARS_MAX);
        }
    }
    let lay_out = |row: &Vec<String>| {
        let cells = row.iter().zip(&*widths).map(|(cell, width)| format!("{cell:width$}"));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(lay_out).collect()
}

/// Builds the row of a table from values of any types that [`plain`] formats.
macro_rules! row {
    ($($cell:expr),* $(,)?) => {
        Vec::from([$($crate::output::plain(&$cell)),*])
    };
}
pub(crate) use row;

/// Formats a value for display: text without quotes, a list with commas, and no value as a dash.
pub(crate) fn plain<T: Plain>(value: &T) -> String {
    value.to_plain()
}

/// A value that [`plain`] can format.
pub(crate) trait Plain {
    fn to_plain(&self) -> String;
}

impl Plain for Value {
    fn to_plain(&self) -> String {
        match self {
            Value::Null => "-".to_owned(),
            Value::String(text) => text.clone(),
            Value::Array(items) => plain(items),
            Value::Bool(_) | Value::Number(_) | Value::Object(_) => self.to_string(),
        }
    }
}

impl<T: Plain> Plain for Option<T> {
    fn to_plain(&self) -> String {
        self.as_ref().map_or_else(|| "-".to_owned(), plain)
    }
}

impl<T: Plain> Plain for Vec<T> {
    fn to_plain(&self) -> String {
        self.iter().map(plain).collect::<Vec<_>>().join(",")
    }
}

impl<T: Plain + ?Sized> Plain for &T {
    fn to_plain(&self) -> String {
        T::to_plain(self)
    }
}

impl Plain for f64 {
    fn to_plain(&self) -> String {
        // JSON writes 30.0 where `Display` writes 30.
        Value::from(*self).to_string()
    }
}

macro_rules! plain_as_displayed {
    ($($displayed:ty),*) => {$(
        impl Plain for $displayed {
            fn to_plain(&self) -> String {
                ToString::to_string(self)
            }
        }
    )*};
}
plain_as_displayed!(str, String, bool, u32, u64, usize, i64);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_text_is_not() {
        assert_eq!(escape(b"\x1b]0;title\x07\r\xff"), r"\x1b]0;title\x07\x0d\xff");
        assert_eq!(escape("é\t→\n".as_bytes()), "é\t→\n");
    }

    #[test]
    fn typed_values_print_like_their_json() {
        let names = vec!["a", "b"];
        assert_eq!(row![Some(30.0_f64), None::<u64>, names, true], ["30.0", "-", "a,b", "true"]);
    }

    #[test]
    fn huge_cell_does_not_pad_the_other_rows() {
        let rows = ["a".repeat(100_000), "b".to_owned()].map(|text| vec![text, "end".to_owned()]);
        let lengths: Vec<usize> = table_lines(&rows).iter().map(String::len).collect();
        assert_eq!(lengths, [100_005, COLUMN_CHARS_MAX + 5]);
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = Value::from("\u{1b}\u{7f}\u{9b}\u{202e}");
        let escaped = escape(value.to_string().as_bytes());
        assert!(escaped.bytes().all(|byte| byte.is_ascii_graphic()), "{escaped}");
        assert_eq!(serde_json::from_str::<Value>(&escaped).expect("JSON"), value);
    }
}
