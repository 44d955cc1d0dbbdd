//! Finds the columns of a sink's table for the fields of a payload.
//!
//! A message of an older schema arrives with the names and the defaults of the newest one. The
//! table may be migrated later than the schema, and must still take such a message until then.

use std::collections::BTreeMap;

use sprawl_core::streams::Part;
use sprawl_schemas::Notation;

use super::row::RowError;
use super::table::{Table, ValueKind};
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
            // Only a JSON column has room for the branch of a union.
            Some(index) if table.columns[index].kind == ValueKind::Json => {
                values.insert(index, value.explicit_json().into_owned());
            }
            Some(index) => drop(values.insert(index, value.json().to_owned())),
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

/// Whether a column gets the schema's default for a field that a message lacks. As a key, it would
/// make one row of all older messages. A `NOT NULL` column keeps its own default instead of null.
fn takes_default(table: &Table, index: usize, default: Part<'_>) -> bool {
    let is_refused = default.json() == "null" && table.required.contains(&index);
    !table.key.contains(&index) && !table.columns[index].is_identity && !is_refused
}
