//! Rewrites the fields whose JSON would mean something else to their column.
//!
//! A time that a schema writes as a count stays that count in a column of numbers, text or JSON.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use sprawl_core::streams::{DataType, Value};
use sprawl_schemas::{Notation, TimeUnit};

use super::table::{Column, Table, ValueKind};
use crate::column_value;
use crate::envelope::json_string;

/// A value that its column would misread.
#[derive(Debug, thiserror::Error)]
pub(super) enum FieldError {
    #[error("column {0} needs a time as text, or a number whose schema gives its unit")]
    UnknownUnit(String),
    #[error("the value of column {0} is not a valid {1}")]
    Invalid(String, &'static str),
}

/// Rewrites the JSON of a key's or a payload's fields, which is given by column index.
pub(super) fn rewrite(
    table: &Table,
    values: &mut BTreeMap<usize, String>,
    notation_of: &dyn Fn(&str) -> Option<Notation>,
) -> Result<(), FieldError> {
    for (index, json) in values {
        let column = &table.columns[*index];
        if let Some(rewritten) = field(column, json, notation_of(&column.name))? {
            *json = rewritten;
        }
    }
    Ok(())
}

/// Returns a binary value as PostgreSQL writes a `bytea`.
pub(super) fn bytea_text(bytes: &[u8]) -> String {
    format!(r"\x{}", hex(bytes))
}

/// Returns whether a column has numbers, or arrays of them.
pub(super) fn holds_numbers(column: &Column) -> bool {
    DataType::of_postgres(column.sql_type.trim_end_matches("[]")).is_number()
        || matches!(column.kind, ValueKind::Integer | ValueKind::Decimal)
}

fn field(
    column: &Column,
    json: &str,
    notation: Option<Notation>,
) -> Result<Option<String>, FieldError> {
    if column.kind == ValueKind::Json {
        let notation = notation.filter(|one| *one == Notation::JsonText);
        let document = notation.and_then(|one| one.typed_json(json));
        // With the space, a document that is only `null` does not count as SQL `NULL`.
        return Ok(document.map(|one| if one == "null" { " null".to_owned() } else { one }));
    }
    if notation.is_none() && !is_time_of_day(column) {
        return Ok(None);
    }
    value(column, json, notation).map(Some)
}

/// Rewrites a value, or the items of an array.
fn value(column: &Column, json: &str, notation: Option<Notation>) -> Result<String, FieldError> {
    let is_array = column.sql_type.ends_with("[]");
    if is_array && let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(json) {
        let items = items.iter().map(|item| value(column, item.get(), notation));
        return Ok(format!("[{}]", items.collect::<Result<Vec<_>, _>>()?.join(",")));
    }
    let element = column.sql_type.trim_end_matches("[]");
    let data_type = DataType::of_postgres(element);
    let holds_numbers = holds_numbers(column);
    let keeps_count = holds_numbers || matches!(data_type, DataType::Text | DataType::Char);
    let is_number = json.starts_with(|c: char| c.is_ascii_digit() || c == '-');
    // A message key has a count as text.
    let digits = json.trim_matches('"');
    let typed = |notation: Notation, json: &str| {
        let invalid = || FieldError::Invalid(column.quoted.clone(), notation.sql_type());
        notation.typed_json(json).ok_or_else(invalid)
    };
    Ok(match notation {
        Some(count) if count.is_count() && !keeps_count && digits.parse::<i64>().is_ok() => {
            typed(count, digits)?
        }
        Some(decimal @ Notation::VariableScaleDecimal)
            if holds_numbers && json.starts_with('{') =>
        {
            typed(decimal, json)?
        }
        Some(Notation::Timestamp(_)) if is_array && data_type.is_time() && is_number => {
            timestamp_text(json).unwrap_or_else(|| json.to_owned())
        }
        Some(Notation::Bytes) if element == "bytea" || data_type == DataType::Uuid => {
            match column_value::bytes(json) {
                Some(bytes) if data_type == DataType::Uuid => json_string(&hex(&bytes)),
                Some(bytes) => json_string(&bytea_text(&bytes)),
                None => json.to_owned(),
            }
        }
        // Base64 can look like a number.
        Some(Notation::Bytes) if holds_numbers && json.starts_with('"') => {
            return Err(FieldError::Invalid(column.quoted.clone(), "number"));
        }
        // PostgreSQL would read 120000 as noon.
        _ if is_number && is_time_of_day(column) => {
            return Err(FieldError::UnknownUnit(column.quoted.clone()));
        }
        _ => json.to_owned(),
    })
}

fn is_time_of_day(column: &Column) -> bool {
    column.sql_type.starts_with("time ") || column.sql_type.starts_with("time(")
}

/// Converts milliseconds since the Unix epoch.
fn timestamp_text(json: &str) -> Option<String> {
    let Value::Timestamp(time) = column_value::read(json, DataType::TimestampTz)? else {
        return None;
    };
    Notation::LocalTimestamp(TimeUnit::Micros).typed_json(&time.micros.to_string())
}

fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xF]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

#[cfg(test)]
mod tests {
    use TimeUnit::{Micros, Millis};

    use super::*;

    fn rewritten(sql_type: &str, json: &str, notation: Option<Notation>) -> String {
        let kind = match sql_type {
            "bigint" => ValueKind::Integer,
            "jsonb" => ValueKind::Json,
            _ => ValueKind::Text,
        };
        let column = Column {
            name: "a".to_owned(),
            quoted: "a".to_owned(),
            sql_type: sql_type.to_owned(),
            type_oid: 0,
            kind,
            is_generated: false,
            is_published: true,
            number: 1,
            is_identity: false,
            has_spellings: false,
            equality: String::new(),
        };
        match field(&column, json, notation) {
            Ok(changed) => changed.unwrap_or_else(|| json.to_owned()),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn count_is_a_time_only_in_a_column_of_times() {
        let time = Some(Notation::TimeOfDay(Millis));
        assert_eq!(rewritten("time without time zone", "120000", time), r#""00:02:00""#);
        assert_eq!(
            rewritten("time(3) without time zone[]", "[1,null]", time),
            r#"["00:00:00.001",null]"#
        );
        assert_eq!(rewritten("interval", "-90000000", time), r#""-25:00:00""#);
        assert_eq!(rewritten("time without time zone", r#""1000""#, time), r#""00:00:01""#);
        for sql_type in ["bigint", "text", "jsonb"] {
            assert_eq!(rewritten(sql_type, "120000", time), "120000");
        }
        assert!(rewritten("time without time zone", "120000", None).contains("its unit"));
    }

    #[test]
    fn items_of_arrays_are_converted_like_single_values() {
        let instant = Some(Notation::Timestamp(Micros));
        let expected = r#"["1970-01-01T00:00:01.0005"]"#;
        assert_eq!(rewritten("timestamp with time zone[]", "[1000.5]", instant), expected);
        assert_eq!(rewritten("bytea[]", r#"["AQI="]"#, Some(Notation::Bytes)), r#"["\\x0102"]"#);
    }

    #[test]
    fn bytes_whose_base64_has_only_digits_are_no_number() {
        let refused = rewritten("bigint", r#""1234""#, Some(Notation::Bytes));
        assert_eq!(refused, "the value of column a is not a valid number");
        assert_eq!(rewritten("bigint", "null", Some(Notation::Bytes)), "null");
    }

    #[test]
    fn text_is_a_document_only_if_its_schema_says_so() {
        assert_eq!(rewritten("jsonb", r#""{\"a\":1}""#, Some(Notation::JsonText)), r#"{"a":1}"#);
        assert_eq!(rewritten("jsonb", r#""{}""#, None), r#""{}""#);
    }
}
