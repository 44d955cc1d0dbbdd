//! Errors, with their position in the statement and a hint.

use sqlparser::tokenizer::Location;

/// The maximum number of characters of a statement that an error quotes at once.
const QUOTED_CHARACTERS_MAX: usize = 100;

/// The reason why a statement is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {message}")]
pub struct SqlError {
    /// The problem. It has no control characters.
    pub message: String,
    /// The line of the problem, from 1.
    pub line: u64,
    /// The column of the problem, in characters from 1.
    pub column: u64,
    /// A way to correct the statement. It is never empty.
    pub hint: String,
}

pub(crate) type Result<T> = std::result::Result<T, SqlError>;

/// The position of a problem with the statement as a whole.
pub(crate) const START: Location = Location { line: 1, column: 1 };

/// The end of the hint for what the built-in engine leaves to a larger one.
pub(crate) const FLINK_HINT: &str = "run the query in Flink: see docs/guide/flink.md";

/// Creates an error.
pub(crate) fn error(at: Location, message: impl AsRef<str>, hint: impl AsRef<str>) -> SqlError {
    let message = printable(message.as_ref());
    let hint = printable(hint.as_ref());
    SqlError { message, line: at.line.max(1), column: at.column.max(1), hint }
}

/// Fails with an error.
pub(crate) fn refuse<T>(
    at: Location,
    message: impl AsRef<str>,
    hint: impl AsRef<str>,
) -> Result<T> {
    Err(error(at, message, hint))
}

/// Quotes a part of the statement for a message.
pub(crate) fn quoted(text: &str) -> String {
    format!("\"{}\"", shortened(text, QUOTED_CHARACTERS_MAX))
}

/// Cuts text off after a number of characters.
pub(crate) fn shortened(text: &str, characters: usize) -> String {
    match text.char_indices().nth(characters) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Escapes control characters.
pub(crate) fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Returns a hint that names the candidate closest to a misspelled name, or else `otherwise`.
pub(crate) fn suggest<'a>(
    name: &str,
    candidates: impl IntoIterator<Item = &'a str>,
    otherwise: &str,
) -> String {
    let name = name.to_lowercase();
    let distance_max = (name.len() / 3).clamp(1, 3);
    let closest = candidates
        .into_iter()
        .filter(|candidate| candidate.len().abs_diff(name.len()) <= distance_max)
        .map(|candidate| (strsim::osa_distance(&name, &candidate.to_lowercase()), candidate))
        .min();
    match closest {
        Some((distance, candidate)) if distance <= distance_max => {
            format!("did you mean {}?", quoted(candidate))
        }
        _ => otherwise.to_owned(),
    }
}
