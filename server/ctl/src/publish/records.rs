//! Splits input into the payloads of `publish --records` and `--csv`, and finds their keys.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, ensure};
use serde_json::Deserializer;
use serde_json::value::RawValue;
use sprawl_server_formats::text::with_line_feeds;

use super::{Arguments, Item, table};

/// Reads the whole input, so that a syntax error does not leave it partly published.
pub(super) fn read(arguments: &Arguments) -> anyhow::Result<Vec<Item>> {
    let text = match &arguments.payload {
        Some(text) => with_line_feeds(text),
        None => arguments.encoding.read(arguments.file.as_deref().unwrap_or(Path::new("-")))?,
    };
    let records: Vec<(u64, String)> = if arguments.csv {
        table::objects(&text, &arguments.csv_options).context("nothing was stored")?
    } else {
        let records = split(&text).context("nothing was stored, because the input is not JSON")?;
        (1..).zip(records).collect()
    };
    ensure!(!records.is_empty(), "the input has no records; nothing was stored");
    let unit = arguments.unit().unwrap_or_default();
    let mut items = Vec::with_capacity(records.len());
    for (number, json) in records {
        let key = arguments.key_field.as_deref().map(|name| key_of(&json, name)).transpose();
        let key = key.with_context(|| format!("nothing was stored: {unit} {number}"))?;
        items.push(Item { number, key, payload: json.into_bytes() });
    }
    Ok(items)
}

/// Returns the text of the field `name`. A record without one would lose its place in the order.
fn key_of(json: &str, name: &str) -> anyhow::Result<String> {
    let fields: BTreeMap<String, &RawValue> =
        serde_json::from_str(json).ok().context("it is not an object, so it has no key field")?;
    let value = fields.get(name).with_context(|| {
        let names: Vec<&str> = fields.keys().map(String::as_str).collect();
        format!("it has no field '{name}'; its fields are {}", names.join(", "))
    })?;
    let value = value.get();
    ensure!(!value.starts_with(['{', '[']), "the key field '{name}' is not a text or a number");
    ensure!(!matches!(value, "null" | r#""""#), "the key field '{name}' is empty");
    Ok(if value.starts_with('"') { serde_json::from_str(value)? } else { value.to_owned() })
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
    fn key_is_a_text_or_a_number() {
        let json = r#"{"a":"x\ty","b":12345678901234567890123,"c":null,"d":"","e":[1]}"#;
        assert_eq!(key_of(json, "a").expect("a key"), "x\ty");
        assert_eq!(key_of(json, "b").expect("a key"), "12345678901234567890123");
        assert!(["c", "d", "e", "f"].iter().all(|name| key_of(json, name).is_err()));
    }

    #[test]
    fn syntax_error_has_its_line() {
        assert_eq!(split("[\n{},\n{x}\n]").expect_err("not JSON").line(), 3);
    }
}
