//! Splits a text file or stream into the payloads of `publish --lines`.

use std::io::{BufRead as _, BufReader, Read};

use anyhow::ensure;
use serde::de::IgnoredAny;
use sprawl_core::broker::log::PAYLOAD_BYTES_MAX;

use crate::input_file::{EncodingOption, Text};

/// The size of the start of an input from which its format is recognized.
const SAMPLE_BYTES: u64 = 64 << 10;

/// The non-blank lines of a text, each with its line number and without its line ending.
pub(crate) struct Lines<R> {
    input: BufReader<Text<R>>,
    number: u64,
}

impl<R: Read> Lines<R> {
    pub(crate) fn new(input: R, encoding: EncodingOption) -> Self {
        Self { input: BufReader::new(encoding.decode(input)), number: 0 }
    }

    fn read(&mut self) -> anyhow::Result<Option<(u64, String)>> {
        loop {
            let mut bytes = Vec::new();
            let limit = PAYLOAD_BYTES_MAX as u64 + 1;
            if (&mut self.input).take(limit).read_until(b'\n', &mut bytes)? == 0 {
                return Ok(None);
            }
            self.number += 1;
            let number = self.number;
            ensure!(bytes.len() <= PAYLOAD_BYTES_MAX, "line {number} is longer than 64 MiB");
            let line = str::from_utf8(&bytes)?;
            // Concatenated files have a byte order mark on later lines too.
            let line = line.strip_prefix('\u{feff}').unwrap_or(line);
            let line = line.trim_end_matches('\n');
            if !line.trim().is_empty() {
                return Ok(Some((number, line.to_owned())));
            }
        }
    }
}

impl<R: Read> Iterator for Lines<R> {
    type Item = anyhow::Result<(u64, String)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

/// Whether the input starts with a JSON array or object that spans several lines.
pub(crate) fn is_multiline_json(input: impl Read, encoding: EncodingOption) -> bool {
    let sample = Lines::new(input.take(SAMPLE_BYTES), encoding).map_while(Result::ok);
    let lines: Vec<String> = sample.map(|(_, line)| line).collect();
    if lines.len() < 2 || !is_unfinished_json(&lines[0]) {
        return false;
    }
    let text = lines.join("\n");
    let first = serde_json::Deserializer::from_str(&text).into_iter::<IgnoredAny>().next();
    // The sample may end within the value.
    first.and_then(Result::err).is_none_or(|error| error.is_eof())
}

/// Whether a line starts an array of objects, or a JSON value that goes on in the next line.
pub(crate) fn starts_json_records(line: &str) -> bool {
    let elements = line.trim_start().strip_prefix('[');
    elements.is_some_and(|rest| rest.trim_start().starts_with('{')) || is_unfinished_json(line)
}

fn is_unfinished_json(line: &str) -> bool {
    line.trim_start().starts_with(['[', '{'])
        && serde_json::from_str::<IgnoredAny>(line).is_err_and(|error| error.is_eof())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(bytes: &[u8]) -> Result<Vec<(u64, String)>, String> {
        let lines = Lines::new(bytes, EncodingOption::default());
        lines.collect::<anyhow::Result<_>>().map_err(|error| error.to_string())
    }

    #[test]
    fn byte_order_marks_line_endings_and_blank_lines_are_dropped() {
        let expected = [(1, "one"), (4, " two "), (5, "three")].map(|(n, t)| (n, t.to_owned()));
        assert_eq!(split(b"\xef\xbb\xbfone\r\n\r\n \t\n two \rthree"), Ok(expected.to_vec()));
    }

    #[test]
    fn json_that_spans_lines_is_told_from_lines_of_json_or_text() {
        for text in ["\u{feff}[\r\n {}\r\n]", "[{},\n{}]", "{\n\"a\": 1\n}\n{\n}", "[\n{},"] {
            assert!(is_multiline_json(text.as_bytes(), EncodingOption::default()), "{text}");
        }
        for text in ["", "[1]\n[2]", "{}\n{}", "[INFO] a\n[INFO] b", "{\"a\": 1\n{}", "{\ntext"] {
            assert!(!is_multiline_json(text.as_bytes(), EncodingOption::default()), "{text}");
        }
    }

    #[test]
    fn other_encodings_need_a_byte_order_mark_or_the_option() {
        assert_eq!(split(b"\xff\xfe\xe9\0\r\0\n\0"), Ok(vec![(1, "é".to_owned())]));
        let error = split(b"fine\ncaf\xe9\n").expect_err("not UTF-8");
        assert!(error.contains("line 2 is not UTF-8") && error.contains("--encoding"), "{error}");
    }
}
