//! Splits a batch into its messages: JSON arrays, or JSON objects one after another.

use std::io::BufRead as _;

use serde::Deserializer as _;
use serde::de::{Error as _, IgnoredAny, SeqAccess, Visitor};
use serde_json::value::RawValue;
use sprawl_server_formats::text;

use super::explain::{explain, syntax};
use crate::api::codec::content_encoding;
use crate::problem::{Kind, Problem};

/// The record separator of JSON text sequences (RFC 7464), as `jq --seq` writes them.
const RECORD_SEPARATOR: u8 = 0x1e;

/// Splits a batch body into the JSON text of each message.
///
/// With one message per line, an invalid line is returned like the others, so that only that
/// message fails. In any other layout, a syntax error fails the batch, because the later messages
/// cannot be located.
///
/// # Errors
///
/// 400 if the body cannot be split; 413 if it has more than `max` messages.
pub(crate) fn split_batch(body: &[u8], max: usize) -> Result<Vec<&[u8]>, Problem> {
    if let Some(cause) = text::foreign_format(body) {
        let advice = content_encoding::advice(body);
        return Err(Problem::new(Kind::Malformed, format!("invalid JSON: {cause}{advice}")));
    }
    let body = text::strip_bom(body);
    let start = skip_blanks(body, 0);
    let messages = match body.get(start) {
        None => {
            let detail = "the body is empty; it must be a JSON array, or one JSON object per line";
            return Err(Problem::new(Kind::Malformed, detail));
        }
        Some(b'[') => arrays(body, start, max)?,
        Some(_) => objects(body, start, max)?,
    };
    if messages.len() > max {
        let detail =
            format!("a batch can have at most {max} messages; split it into several requests");
        return Err(Problem::new(Kind::TooLarge, detail));
    }
    Ok(messages)
}

/// Returns the lines of a body if each looks like an object, and there are 1 to `max` of them. If
/// each also is valid JSON, they are what [`split_batch`] returns.
pub(crate) fn object_lines(body: &[u8], max: usize) -> Option<Vec<&[u8]>> {
    let mut lines = Vec::new();
    let mut start = 0;
    let body = body.trim_ascii_end();
    for end in memchr::memchr_iter(b'\n', body).chain([body.len()]) {
        let line = body[start..end].trim_ascii();
        if !line.starts_with(b"{") || !line.ends_with(b"}") || lines.len() == max {
            return None;
        }
        lines.push(line);
        start = end + 1;
    }
    Some(lines)
}

/// Skips white space, and the byte order marks that concatenated files leave between values.
fn skip_blanks(body: &[u8], at: usize) -> usize {
    let mut rest = &body[at..];
    loop {
        let next = text::strip_bom(rest.trim_ascii_start());
        let next = next.strip_prefix(&[RECORD_SEPARATOR]).unwrap_or(next);
        if next.len() == rest.len() {
            return body.len() - rest.len();
        }
        rest = next;
    }
}

/// Collects the elements of one or more arrays, and stops once there are more than `max`.
fn arrays(body: &[u8], mut at: usize, max: usize) -> Result<Vec<&[u8]>, Problem> {
    struct Elements<'a, 'de>(&'a mut Vec<&'de [u8]>, usize);
    impl<'de> Visitor<'de> for Elements<'_, 'de> {
        type Value = ();
        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a JSON array")
        }
        fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
            while let Some(element) = elements.next_element::<&RawValue>()? {
                self.0.push(element.get().as_bytes());
                if self.0.len() > self.1 {
                    return Err(A::Error::custom("too many messages"));
                }
            }
            Ok(())
        }
    }
    let mut messages = Vec::new();
    while at < body.len() {
        if body[at] != b'[' {
            return Err(syntax(body, at, "text after the array"));
        }
        let mut json = serde_json::Deserializer::from_slice(&body[at..]);
        match json.deserialize_seq(Elements(&mut messages, max)) {
            Err(_) if messages.len() > max => break,
            Err(error) => return Err(explain(body, at, &error)),
            Ok(()) => at = skip_blanks(body, at + json.into_iter::<IgnoredAny>().byte_offset()),
        }
    }
    Ok(messages)
}

/// Collects consecutive objects, and stops once there are more than `max`.
fn objects(body: &[u8], mut at: usize, max: usize) -> Result<Vec<&[u8]>, Problem> {
    let mut messages: Vec<&[u8]> = Vec::new();
    let mut shares_line = false;
    while at < body.len() && messages.len() <= max {
        let mut values = serde_json::Deserializer::from_slice(&body[at..]).into_iter();
        let value: Option<Result<IgnoredAny, _>> = values.next();
        if body[at] != b'{' || !matches!(value, Some(Ok(_))) {
            let spans_lines = messages.iter().any(|message| message.contains(&b'\n'));
            if !shares_line && !spans_lines && !lines(body).any(is_bracket) {
                return Ok(lines(body).take(max + 1).collect());
            }
            return Err(match value {
                Some(Err(error)) => explain(body, at, &error),
                Some(Ok(_)) | None => syntax(body, at, "expected a JSON object"),
            });
        }
        let end = at + values.byte_offset();
        messages.push(&body[at..end]);
        at = skip_blanks(body, end);
        if body.get(at) == Some(&b',') {
            at = skip_blanks(body, at + 1);
        }
        shares_line |= body.get(at) == Some(&b'{') && !body[end..at].contains(&b'\n');
    }
    Ok(messages)
}

/// Iterates over the lines that are not blank.
fn lines(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    let all = std::iter::from_fn(move || {
        let line = rest;
        // `skip_until` scans many bytes at a time, whereas `split` would test each byte.
        let length = rest.skip_until(b'\n').expect("reading from a slice cannot fail");
        (length > 0).then(|| line[skip_blanks(&line[..length], 0)..length].trim_ascii_end())
    });
    all.filter(|line| !line.is_empty())
}

/// Returns whether a line is a lone bracket, which indicates indented JSON and not one message per
/// line.
fn is_bracket(line: &[u8]) -> bool {
    matches!(line, b"{" | b"}" | b"[" | b"]")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(body: &str) -> Result<Vec<&str>, Problem> {
        let messages = split_batch(body.as_bytes(), 3)?.into_iter();
        Ok(messages.map(|message| std::str::from_utf8(message).expect("UTF-8")).collect())
    }

    #[test]
    fn every_layout_gives_the_same_messages() {
        for body in [
            r#" [{"a":"}{"}, {}]"#,
            "\u{feff}[\r\n{\"a\":\"}{\"},\r\n{}\r\n]\r\n",
            "[{\"a\":\"}{\"}]\n[]\u{feff}[{}]",
            "{\"a\":\"}{\"}\r\n\n {} \n",
            "\u{feff}{\"a\":\"}{\"}\r\n\u{feff}{}",
            "{\"a\":\"}{\"}\r{}\r",
            r#"{"a":"}{"}{}"#,
            "{\"a\":\"}{\"},\n{}",
            "\u{1e}{\"a\":\"}{\"}\n\u{1e}{}\n",
        ] {
            assert_eq!(split(body), Ok(vec![r#"{"a":"}{"}"#, "{}"]), "{body:?}");
        }
        assert_eq!(split("{\n  \"a\": 1\n}\n{\n}\n"), Ok(vec!["{\n  \"a\": 1\n}", "{\n}"]));
    }

    #[test]
    fn object_lines_agree_with_the_general_split() {
        for body in ["{}", " {\"a\":\"}\"}\r\n{} \n\n", "{}\n{}\n{}"] {
            assert_eq!(object_lines(body.as_bytes(), 3), split_batch(body.as_bytes(), 3).ok());
        }
        for body in ["", "[{}]", "{\n}", "{},\n{}", "{}\n\n{}", "{}\n{}\n{}\n{}"] {
            assert_eq!(object_lines(body.as_bytes(), 3), None, "{body:?}");
        }
    }

    #[test]
    fn a_broken_line_is_a_message_of_its_own() {
        assert_eq!(split("{}\n{\"a\":\n{}\n"), Ok(vec!["{}", "{\"a\":", "{}"]));
        assert_eq!(split("{} y\n7\n\u{feff}{}"), Ok(vec!["{} y", "7", "{}"]));
        assert_eq!(split("[{}, 7]"), Ok(vec!["{}", "7"]));
    }

    #[test]
    fn a_syntax_error_in_any_other_layout_rejects_the_batch() {
        for (body, cause) in [
            (" \n", "the body is empty"),
            ("[1", "ends too early"),
            ("[1] 2", "text after the array at column 5"),
            ("{}{\"a\":}{}", "expected value at column 8"),
            ("{\n}\n{\n  \"a\": x\n}\n", "at line 4 column 8"),
            ("// note\n[\n{},\n{}\n]", "no comments"),
            ("{\0}\0\n\0{\0}\0", "UTF-16"),
        ] {
            let problem = split(body).expect_err(cause);
            assert_eq!(problem.kind(), Kind::Malformed, "{body:?}");
            assert!(problem.detail().contains(cause), "{body:?}: {problem:?}");
        }
    }

    #[test]
    fn splitting_stops_at_the_limit() {
        assert_eq!(split("[1,2,3]").map(|messages| messages.len()), Ok(3));
        for body in ["[1,2,3,4,oops", "[1,2][3,4]", "{}{}{}{}oops", "a\nb\nc\nd"] {
            assert_eq!(
                split(body).map_err(|problem| problem.kind()),
                Err(Kind::TooLarge),
                "{body}"
            );
        }
    }
}
