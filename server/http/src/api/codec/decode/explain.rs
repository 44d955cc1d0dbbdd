//! Turns a JSON decoding error into a problem that names its cause.

use serde_json::error::Category;
use sprawl_server_formats::text;

use crate::api::codec::content_encoding;
use crate::message::IMPOSSIBLE_VALUE;
use crate::problem::{Kind, Problem};

/// Converts an error from decoding `body[start..]` into a problem that names the cause.
pub(super) fn explain(body: &[u8], start: usize, error: &serde_json::Error) -> Problem {
    let location = format!(" at line {} column {}", error.line(), error.column());
    let message = error.to_string();
    let message = message.strip_suffix(&location).unwrap_or(&message);
    if let Some(reason) = message.strip_prefix(IMPOSSIBLE_VALUE) {
        return Problem::new(Kind::Impossible, reason.to_owned());
    }
    let detail = match (text::utf8(body), error.classify()) {
        (Err(cause), _) => format!("invalid JSON: {cause}{}", content_encoding::advice(body)),
        (Ok(text), _) if text.trim_ascii().is_empty() => {
            "the body is empty; it must be a JSON object".to_owned()
        }
        (Ok(_), Category::Data) => schema_mismatch(message),
        (Ok(_), Category::Io | Category::Eof) => {
            let at = text::position(body, start + offset(&body[start..], error));
            format!("invalid JSON: the input ends too early: {message} at {at}")
        }
        (Ok(_), Category::Syntax) => {
            return syntax(body, start + offset(&body[start..], error), message);
        }
    };
    Problem::new(Kind::Malformed, detail)
}

/// Describes a syntax error at a byte offset of `body`.
pub(super) fn syntax(body: &[u8], offset: usize, message: &str) -> Problem {
    let at = text::position(body, offset);
    let hint = hint(body.get(offset..).unwrap_or_default(), message);
    let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
    Problem::new(Kind::Malformed, format!("invalid JSON: {message} at {at}{hint}"))
}

/// Returns the offset of the byte that an error is about. `serde_json` counts columns in bytes.
fn offset(json: &[u8], error: &serde_json::Error) -> usize {
    let lines = json.split_inclusive(|byte| *byte == b'\n').take(error.line().saturating_sub(1));
    (lines.map(<[u8]>::len).sum::<usize>() + error.column()).saturating_sub(1)
}

/// Returns advice for a common JSON mistake, recognized from the text at the error position.
fn hint(rest: &[u8], message: &str) -> Option<&'static str> {
    let character = rest[..rest.len().min(4)].utf8_chunks().next()?.valid().chars().next()?;
    Some(match character {
        _ if message.starts_with("control character") => {
            "write a line break in a string as \\n, and a tab as \\t"
        }
        _ if message == "invalid escape" => "write a backslash in a string as \\\\",
        '{' if message == "trailing characters" => {
            "the body holds more than one JSON object, which only /publish/batch accepts"
        }
        '`' => "remove the Markdown code fence",
        _ if rest.starts_with(b"NaN") || rest.starts_with(b"Infinity") => {
            "JSON has no NaN or Infinity"
        }
        '/' | '#' => "JSON has no comments",
        '\'' | '‘' | '’' | '“' | '”' | '„' => "JSON needs straight double quotes",
        '\u{a0}' | '\u{202f}' => "there is a non-breaking space",
        '\u{feff}' => "there is a byte order mark after the start",
        '\u{200b}' | '\0' | '\u{1a}' => "there is an invisible character",
        '@' => "to send a file with curl, use --data-binary @FILE",
        _ if message == "key must be a string" => {
            "field names need double quotes, which a shell may have removed"
        }
        _ => return None,
    })
}

/// Describes valid JSON that has the wrong fields or types.
fn schema_mismatch(message: &str) -> String {
    if let Some(rest) = message.strip_prefix("unknown field `") {
        let (field, rest) = rest.split_once('`').unwrap_or((rest, ""));
        let known = rest.trim_start_matches([',', ' ']).replace('`', "'");
        return format!("unknown field '{field}'; {known}");
    }
    let (found, expected) = message.rsplit_once(", expected ").unwrap_or((message, ""));
    let is = |kind: &str| found.strip_prefix("invalid type: ").is_some_and(|f| f.starts_with(kind));
    let is_scalar = is("integer") || is("floating point") || is("boolean");
    let quoted = found.strip_prefix("invalid type: string \"").and_then(|f| f.strip_suffix('"'));
    let is_quoted_scalar =
        quoted.is_some_and(|text| text.parse::<u64>().is_ok() || text.parse::<bool>().is_ok());
    let hint = match expected {
        _ if expected.starts_with("struct ") => {
            return format!(
                "the JSON does not have the expected form: {found}, expected a JSON object"
            );
        }
        _ if is_scalar && expected.starts_with("a string") => "; put the value in double quotes",
        _ if is_quoted_scalar && (expected.starts_with("a whole") || expected == "a boolean") => {
            "; write the value without quotes"
        }
        "a sequence" => "; write a list in square brackets",
        _ => "",
    };
    format!("the JSON does not have the expected form: {message}{hint}")
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use crate::api::codec::decode::parse;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Body {
        name: String,
        flag: bool,
        list: Vec<String>,
    }

    #[test]
    fn errors_name_their_cause() {
        assert_eq!(parse("\u{feff}{}\r\n".as_bytes()), Ok(Body::default()));
        for (body, cause) in [
            (&b"\xff\xfe{\0}\0"[..], "UTF-16, and must be UTF-8"),
            (b"{\"name\":\"caf\xe9\"}", "not UTF-8 at column 13"),
            (b"\xef\xbb\xbf\r\n", "the body is empty"),
            (b"\xef\xbb\xbf[]", "the body is a JSON array"),
            (b"{}\n{}", "at line 2 column 1; the body holds more than one JSON object"),
            (b"{\n // note\n}", "at line 2 column 2; JSON has no comments"),
            (b"```json\n{}\n```", "Markdown"),
            (b"{\"name\":NaN}", "no NaN"),
            (b"'{name:x}'", "straight double quotes"),
            ("{“name”:1}".as_bytes(), "straight double quotes"),
            ("{\"name\":\u{a0}\"\"}".as_bytes(), "non-breaking space"),
            (b"{name:x}", "a shell may have removed"),
            (b"{\"name\":\"a\nb\"}", "write a line break"),
            (b"{\"name\":", "ends too early"),
            (b"{\"name\":7}", "put the value in double quotes"),
            (b"{\"flag\":\"true\"}", "without quotes"),
            (b"{\"list\":\"a\"}", "square brackets"),
            (b"7", "expected a JSON object"),
        ] {
            let problem = parse::<Body>(body).expect_err(cause);
            assert!(problem.detail().contains(cause), "{cause}: {problem:?}");
        }
    }
}
