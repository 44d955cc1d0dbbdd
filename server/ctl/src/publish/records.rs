//! Splits JSON input into the payloads of `publish --records`.

use std::path::Path;

use anyhow::{Context as _, ensure};
use serde_json::Deserializer;
use serde_json::value::RawValue;

use super::Arguments;
use crate::input_file;

/// Reads the whole input, so that a syntax error does not leave it partly published.
pub(super) fn read(arguments: &Arguments) -> anyhow::Result<Vec<String>> {
    let text = match &arguments.payload {
        Some(text) => text.clone(),
        None => input_file::text(arguments.file.as_deref().unwrap_or(Path::new("-")))?,
    };
    let records = split(&text).context("nothing was stored, because the input is not JSON")?;
    ensure!(!records.is_empty(), "the input has no records; nothing was stored");
    Ok(records)
}

/// Returns the consecutive values of the text, with each array replaced by its elements.
fn split(text: &str) -> serde_json::Result<Vec<String>> {
    let mut records = Vec::new();
    for value in Deserializer::from_str(text).into_iter::<&RawValue>() {
        let value = value?.get();
        if value.starts_with('[') {
            let elements: Vec<&RawValue> = serde_json::from_str(value)?;
            records.extend(elements.iter().map(|element| compact(element.get())));
        } else {
            records.push(compact(value));
        }
    }
    Ok(records)
}

/// Removes the white space between the tokens of valid JSON. Parsing and printing it would round
/// long numbers and reorder the fields.
fn compact(json: &str) -> String {
    let mut compacted = String::with_capacity(json.len());
    let mut is_in_string = false;
    let mut is_escaped = false;
    for character in json.chars() {
        if character == '"' && !is_escaped {
            is_in_string = !is_in_string;
        }
        is_escaped = character == '\\' && !is_escaped;
        if is_in_string || !character.is_ascii_whitespace() {
            compacted.push(character);
        }
    }
    compacted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_does_not_change_the_records() {
        for text in
            ["[\n  {\n    \"a\": [1]\n  },\n  {}\n]\n", "{\"a\": [1]}\n{}", "[{\"a\":[1]}][][{}]"]
        {
            assert_eq!(split(text).expect("JSON"), [r#"{"a":[1]}"#, "{}"], "{text}");
        }
    }

    #[test]
    fn strings_numbers_and_field_order_are_kept() {
        let records = split(r#"[{"z": "a \" b\\", "a": 12345678901234567890123.10}]"#);
        assert_eq!(records.expect("JSON"), [r#"{"z":"a \" b\\","a":12345678901234567890123.10}"#]);
    }

    #[test]
    fn syntax_error_has_its_line() {
        assert_eq!(split("[\n{},\n{x}\n]").expect_err("not JSON").line(), 3);
    }
}
