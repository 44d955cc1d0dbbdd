//! Finds the columns of a sink's table for the fields of a payload.
//!
//! A message of an older schema arrives with the names and the defaults of the newest one. The
//! table may be migrated later than the schema, and must still take such a message until then.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use sprawl_core::streams::{BRANCH, Part};
use sprawl_schemas::Notation;

use super::field_value::holds_numbers;
use super::row::RowError;
use super::table::{Column, Table, ValueKind};
use crate::batch::SinkMessage;
use crate::column_value;

/// Returns the JSON of each field of a payload, by column index.
pub(super) fn payload_values(
    table: &Table,
    message: &SinkMessage,
    ignores_unknown_fields: bool,
) -> Result<BTreeMap<usize, String>, RowError> {
    let payload = column_value::payload(message).filter(|text| !text.json().starts_with('\0'));
    let payload = payload.ok_or(RowError::Binary)?;
    let fields: BTreeMap<String, Part<'_>> = payload.members().map_err(RowError::NotAnObject)?;
    let mut values = BTreeMap::new();
    for (field, value) in &fields {
        let position = match message.written_names.get(field) {
            None => table.position(field),
            Some(Some(former)) if fields.contains_key(former) => table.position(field),
            Some(Some(former)) => table.position(field).or_else(|| table.position(former)),
            Some(None) => match table.position(field) {
                Some(index) if takes_default(table, index, *value) => Some(index),
                Some(_) | None => continue,
            },
        };
        match position {
            Some(index) if table.columns[index].is_generated => {}
            Some(index)
                if table.key.contains(&index) && is_ambiguous(table, index, message, *value) =>
            {
                return Err(RowError::AmbiguousKey { column: table.columns[index].quoted.clone() });
            }
            // Only a JSON column has room for the branch of a union.
            Some(index) if table.columns[index].kind == ValueKind::Json => {
                values.insert(index, value.explicit_json().into_owned());
            }
            Some(index) => {
                let count = in_unit_of_column(&table.columns[index], message, field, value.json());
                values.insert(index, count.unwrap_or_else(|| value.json().to_owned()));
            }
            None if ignores_unknown_fields => {}
            None => {
                let table = table.quoted.clone();
                return Err(RowError::NoColumn { table, field: field.clone() });
            }
        }
    }
    Ok(values)
}

/// Returns the notation of the field that goes to a column.
pub(super) fn payload_notation(message: &SinkMessage, column: &str) -> Option<Notation> {
    let names = &message.written_names;
    let renamed = names.iter().find(|(_, former)| former.as_deref() == Some(column));
    let field = match renamed {
        Some((field, _)) if !names.contains_key(column) => field,
        Some(_) | None => column,
    };
    message.notations.as_ref()?.get(field).copied()
}

/// Whether a key column would take a value for another one, in its row or in its tombstone.
fn is_ambiguous(table: &Table, index: usize, message: &SinkMessage, value: Part<'_>) -> bool {
    let Some(key) = message.key.as_deref().and_then(|key| str::from_utf8(key).ok()) else {
        return false;
    };
    if table.columns[index].kind != ValueKind::Json {
        // The key of a job's row names the branch, for which the column has no room.
        let has_choice = !value.json().starts_with(|c: char| c.is_ascii_digit() || c == '-');
        return value.has_tags() && has_choice && key.contains(BRANCH);
    }
    // A job writes the key of the string "5" like that of the number, or with a suffix.
    let Ok(text) = serde_json::from_str::<String>(value.json()) else { return false };
    table.key.len() == 1
        && key.trim_end_matches("::text") == text
        && serde_json::from_str::<IgnoredAny>(&text).is_ok()
}

/// Converts a time for a column of numbers, whose unit stays while the field's schema evolves.
fn in_unit_of_column(
    column: &Column,
    message: &SinkMessage,
    field: &str,
    json: &str,
) -> Option<String> {
    let unit = *message.number_units.as_ref()?.get(field)?;
    let notation = *message.notations.as_ref()?.get(field)?;
    if notation.json_unit() == Some(unit) || !holds_numbers(column) {
        return None;
    }
    if !json.starts_with('[') {
        return notation.number_in(unit, json);
    }
    let items = Part::plain(json).items().ok()?.into_iter().map(Part::json);
    let items = items.map(|item| notation.number_in(unit, item).unwrap_or_else(|| item.to_owned()));
    Some(format!("[{}]", items.collect::<Vec<_>>().join(",")))
}

/// Whether a column gets the schema's default for a field that a message lacks. As a key, it would
/// make one row of all older messages. A `NOT NULL` column keeps its own default instead of null.
fn takes_default(table: &Table, index: usize, default: Part<'_>) -> bool {
    let is_refused = default.json() == "null" && table.required.contains(&index);
    !table.key.contains(&index) && !table.columns[index].is_identity && !is_refused
}
