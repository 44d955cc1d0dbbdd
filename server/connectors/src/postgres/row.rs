//! Converts a sink's messages to statements and their bound parameters.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;
use time::format_description::well_known::Rfc3339;
use time::{Duration, OffsetDateTime, UtcOffset};

use super::table::{Column, Table, ValueKind, list};
use crate::batch::SinkMessage;
use crate::envelope::json_string;

/// The statement that a message needs. It holds nothing of the message's content.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RowStatement {
    /// Sets the columns with these indexes.
    Upsert(Vec<usize>),
    Delete,
}

/// One message as a statement and its only parameter.
pub(super) struct RowWrite {
    pub(super) offset: u64,
    pub(super) statement: RowStatement,
    /// A JSON object of column values, which PostgreSQL converts to the columns' types.
    pub(super) values: String,
}

impl RowStatement {
    pub(super) fn sql(&self, table: &Table) -> String {
        let name = |column: &Column| column.quoted.clone();
        let field = |column: &Column| format!("r.{}", column.quoted);
        let record = |columns: &[usize]| {
            let columns = columns.iter().map(|index| &table.columns[*index]);
            let fields = list(columns, |column| format!("{} {}", column.quoted, column.sql_type));
            format!("json_to_record($1::json) AS r({fields})")
        };
        let Self::Upsert(indexes) = self else {
            return format!(
                "DELETE FROM {} AS t USING {} WHERE ({}) = ({})",
                table.own_rows(),
                record(&table.key),
                table.key_list(),
                list(table.key_columns(), field),
            );
        };
        let columns = || indexes.iter().map(|index| &table.columns[*index]);
        let updated = indexes.iter().filter(|index| !table.key.contains(index));
        let updated = updated.map(|index| &table.columns[*index]).filter(|one| !one.is_identity);
        let updated: Vec<&Column> = updated.collect();
        let updates = list(updated.iter().copied(), |Column { quoted, .. }| {
            format!("{quoted} = EXCLUDED.{quoted}")
        });
        let insert = |rows: &str| {
            format!(
                "INSERT INTO {} AS t ({}) OVERRIDING SYSTEM VALUE SELECT {} FROM {rows} \
                 ON CONFLICT ({}) DO {}",
                table.quoted,
                list(columns(), name),
                list(columns(), field),
                list(table.key_columns(), name),
                if updates.is_empty() { "NOTHING".into() } else { format!("UPDATE SET {updates}") },
            )
        };
        if indexes.len() == table.columns.iter().filter(|one| !one.is_generated).count() {
            return insert(&record(indexes));
        }
        // PostgreSQL checks the constraints of an insert before it looks for a conflict, and a
        // partial row may break them. So it is inserted only if no row has its key.
        let (rows, key) = (table.own_rows(), list(table.key_columns(), field));
        let has_key = format!("({}) = ({key})", table.key_list());
        let existing = if updated.is_empty() {
            format!("SELECT FROM {rows} AS t, r WHERE {has_key}")
        } else {
            let values = list(updated, |Column { quoted, .. }| format!("{quoted} = r.{quoted}"));
            format!("UPDATE {rows} AS t SET {values} FROM r WHERE {has_key} RETURNING 1")
        };
        format!(
            "WITH r AS (SELECT * FROM {}), existing AS ({existing}) {}",
            record(indexes),
            insert("r WHERE NOT EXISTS (SELECT FROM existing)"),
        )
    }
}

impl RowWrite {
    /// Converts a message, or returns the reason why it fits no row of the table.
    pub(super) fn new(
        table: &Table,
        message: &SinkMessage,
        ignores_unknown_fields: bool,
    ) -> Result<Self, String> {
        let (statement, values) = match &message.payload {
            Some(payload) => {
                let values = payload_values(table, payload, ignores_unknown_fields)?;
                (RowStatement::Upsert(values.keys().copied().collect()), values)
            }
            None => (RowStatement::Delete, key_values(table, message.key.as_deref())?),
        };
        let is_missing = |index: &&usize| values.get(index).is_none_or(|value| value == "null");
        if let Some(index) = table.key.iter().find(is_missing) {
            return Err(format!("key column {} is missing or null", table.columns[*index].quoted));
        }
        let fields = values.iter().map(|(index, value)| {
            let column = &table.columns[*index];
            let converted = convert(column, value)?;
            Ok(format!("{}:{}", json_string(&column.name), converted.as_ref().unwrap_or(value)))
        });
        let values = format!("{{{}}}", fields.collect::<Result<Vec<_>, String>>()?.join(","));
        Ok(Self { offset: message.offset, statement, values })
    }
}

/// Returns the JSON of each field of a payload, by column index.
fn payload_values(
    table: &Table,
    payload: &[u8],
    ignores_unknown_fields: bool,
) -> Result<BTreeMap<usize, String>, String> {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(payload)
        .map_err(|error| format!("the payload is not a JSON object: {error}"))?;
    let mut values = BTreeMap::new();
    for (name, value) in fields {
        match table.position(&name) {
            Some(index) if table.columns[index].is_generated => {}
            Some(index) => drop(values.insert(index, value.get().to_owned())),
            None if ignores_unknown_fields => {}
            None => {
                return Err(format!("table {} has no column {}", table.quoted, json_string(&name)));
            }
        }
    }
    Ok(values)
}

/// Returns the JSON of each part of a tombstone's key, by column index.
fn key_values(table: &Table, key: Option<&[u8]>) -> Result<BTreeMap<usize, String>, String> {
    let key = key.and_then(|key| str::from_utf8(key).ok());
    let key = key.ok_or("a tombstone needs a key that is text")?;
    if let [index] = table.key[..] {
        let is_json = match table.columns[index].kind {
            ValueKind::Text | ValueKind::Boolean | ValueKind::Bytes => false,
            ValueKind::Integer
            | ValueKind::Decimal
            | ValueKind::Json
            | ValueKind::Timestamp
            | ValueKind::Date => serde_json::from_str::<&RawValue>(key).is_ok(),
        };
        return Ok([(index, if is_json { key.to_owned() } else { json_string(key) })].into());
    }
    let count = table.key.len();
    let parts = serde_json::from_str::<Vec<&RawValue>>(key).ok().filter(|all| all.len() == count);
    let parts = parts.ok_or_else(|| format!("the key must be a JSON array of {count} values"))?;
    Ok(table.key.iter().copied().zip(parts.iter().map(|part| part.get().to_owned())).collect())
}

/// Rewrites a value of a SQL job or a decoded message that PostgreSQL would reject or misread.
/// Returns `None` for any other value.
fn convert(column: &Column, json: &str) -> Result<Option<String>, String> {
    Ok(match column.kind {
        ValueKind::Timestamp => utc_time(json).map(|time| json_string(&time)),
        ValueKind::Date => date_of_days(json).map(|date| json_string(&date)),
        ValueKind::Integer => json.strip_suffix(".0").map(str::to_owned),
        ValueKind::Bytes => match serde_json::from_str::<String>(json) {
            Ok(text) if !text.starts_with(r"\x") => {
                let reason = |_| format!(r"column {} needs base64, or hex after \x", column.quoted);
                Some(json_string(&bytea_text(&STANDARD.decode(text).map_err(reason)?)))
            }
            Ok(_) | Err(_) => None,
        },
        ValueKind::Boolean | ValueKind::Decimal | ValueKind::Json | ValueKind::Text => None,
    })
}

/// Converts epoch milliseconds or RFC 3339 to UTC. A `timestamp` column would ignore the offset.
fn utc_time(json: &str) -> Option<String> {
    let time = match json.parse::<i64>() {
        Ok(ms) => OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000).ok()?,
        Err(_) => OffsetDateTime::parse(serde_json::from_str(json).ok()?, &Rfc3339).ok()?,
    };
    time.checked_to_offset(UtcOffset::UTC)?.format(&Rfc3339).ok()
}

/// Converts days since the Unix epoch, which is Avro's form of a date.
fn date_of_days(json: &str) -> Option<String> {
    let days = Duration::days(json.parse::<i32>().ok()?.into());
    Some(OffsetDateTime::UNIX_EPOCH.date().checked_add(days)?.to_string())
}

fn bytea_text(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xF]);
    r"\x".chars().chain(digits.filter_map(|digit| char::from_digit(digit.into(), 16))).collect()
}
