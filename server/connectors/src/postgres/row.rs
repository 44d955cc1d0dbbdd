//! Converts a sink's messages to statements and their bound parameters.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;
use sprawl_core::streams::{DataType, RowType, Value};
use time::format_description::well_known::Rfc3339;
use time::{OffsetDateTime, UtcOffset};

use super::cascade::{KEY_CHANGED_HEADER, lock_sql};
use super::change::LSN_HEADER;
use super::field_value::{self, FieldError, bytea_text};
use super::key_evidence::KeyEvidence;
use super::payload_fields::{payload_notation, payload_values};
use super::spelling::{names_row, record_columns, record_field};
use super::table::{Column, Table, ValueKind, list};
use crate::batch::SinkMessage;
use crate::column_value;
use crate::envelope::json_string;

/// JSON `null` in the message key of a job's row, where `null` is SQL's.
const JSON_NULL_KEY: &str = r#"{"@json": null}"#;

/// The statement that a message needs. It holds nothing of the message's content.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RowStatement {
    /// Sets the columns with these indexes.
    Upsert(Vec<usize>),
    /// Adds a row with the columns with these indexes.
    Insert(Vec<usize>),
    Delete,
    /// Deletes a row once no other row refers to it.
    DeleteUnreferenced,
    /// Precedes [`Self::DeleteUnreferenced`].
    Lock,
}

/// One message as a statement and its only parameter.
pub(super) struct RowWrite {
    pub(super) offset: u64,
    pub(super) statement: RowStatement,
    /// A JSON object of column values, which PostgreSQL converts to the columns' types.
    pub(super) values: String,
    /// The identity of the row; `None` for a plain insert.
    pub(super) key: Option<String>,
    /// Whether the tables end up the same without an earlier deletion of the row.
    undoes_deletion: bool,
}

/// The reason why a message fits no row of the table.
#[derive(Debug, thiserror::Error)]
pub(super) enum RowError {
    /// The table may get the column later.
    #[error("table {table} has no column {}", json_string(.field))]
    NoColumn { table: String, field: String },
    /// The key of a tombstone names other columns than the table's key, which may change later.
    #[error("{0}")]
    OtherKey(String),
    #[error("the payload is not a JSON object: {0}")]
    NotAnObject(serde_json::Error),
    #[error("the payload is not a JSON object, but binary, and names no schema of its topic")]
    Binary,
    #[error("the payload has no column of the table")]
    NoKnownColumn,
    #[error("key column {column} is missing or null")]
    MissingKey { column: String },
    #[error(
        "key column {column} cannot tell this value from one of another type; cast it in a job"
    )]
    AmbiguousKey { column: String },
    #[error("mode insert cannot apply a tombstone")]
    TombstoneInInsertMode,
    #[error("a tombstone needs a key that is text")]
    KeyNotText,
    #[error("the key must be a JSON array of {count} values")]
    KeyNotAnArray { count: usize },
    #[error("column {column} needs base64, or hex after \\x")]
    InvalidBytes { column: String },
    #[error(transparent)]
    Field(#[from] FieldError),
}

/// The conversion of messages for one table. Without a key, each message is a plain insert.
pub(super) struct RowMapping<'a> {
    pub(super) table: &'a Table,
    pub(super) ignores_unknown_fields: bool,
    /// Whether a tombstone may trigger `ON DELETE` actions.
    pub(super) cascades: bool,
    /// The types that the fields have in the topic.
    pub(super) fields: Option<&'a RowType>,
    /// The reason why a message key identifies no row of the table.
    pub(super) key_mismatch: Option<String>,
    /// The messages' evidence about their keys, unless a job or a source names the values.
    pub(super) evidence: Option<&'a KeyEvidence>,
    /// Whether message keys have the order of the table's key, where the evidence has no answer.
    pub(super) trusts_key_order: bool,
}

impl RowStatement {
    /// Returns SQL for the rows that a `SELECT` sees, which include those of inheriting tables.
    pub(super) fn sql(&self, table: &Table, is_inherited: bool) -> String {
        let rows = &table.quoted;
        let name = |column: &Column| column.quoted.clone();
        let field = |column: &Column| record_field("r", column);
        let record = |columns: &[usize]| {
            format!("json_to_record($1::json) AS r({})", record_columns(table, columns))
        };
        let has_key = names_row(table, "r");
        let (Self::Upsert(indexes) | Self::Insert(indexes)) = self else {
            let matching = format!("{} WHERE {has_key}", record(&table.key));
            return if matches!(self, Self::Lock) {
                lock_sql(table, &format!("{rows} AS t, {matching}"))
            } else {
                format!("DELETE FROM {rows} AS t USING {matching}")
            };
        };
        let columns = || indexes.iter().map(|index| &table.columns[*index]);
        if matches!(self, Self::Insert(_)) {
            let names = list(columns(), name);
            let fields = list(columns(), field);
            return format!(
                "INSERT INTO {} ({names}) OVERRIDING SYSTEM VALUE SELECT {fields} FROM {}",
                table.quoted,
                record(indexes),
            );
        }
        let updated = indexes.iter().filter(|index| !table.key.contains(index));
        let updated = updated.map(|index| &table.columns[*index]).filter(|one| !one.is_identity);
        let updated: Vec<&Column> = updated.collect();
        let updates = list(updated.iter().copied(), |Column { quoted, .. }| {
            format!("{quoted} = EXCLUDED.{quoted}")
        });
        let key = list(table.key_columns(), name);
        let on_conflict = if !table.spelled.is_empty() {
            // A row with another spelling violates the key (rule F7h).
            String::new()
        } else if updates.is_empty() {
            format!("ON CONFLICT ({key}) DO NOTHING")
        } else {
            format!("ON CONFLICT ({key}) DO UPDATE SET {updates}")
        };
        let insert = |rows: &str| {
            format!(
                "INSERT INTO {} AS t ({}) OVERRIDING SYSTEM VALUE SELECT {} FROM {rows} \
                 {on_conflict}",
                table.quoted,
                list(columns(), name),
                list(columns(), field),
            )
        };
        let writable = table.columns.iter().filter(|one| !one.is_generated).count();
        if indexes.len() == writable && !is_inherited && table.spelled.is_empty() {
            return insert(&record(indexes));
        }
        // PostgreSQL checks the constraints of an insert before it looks for a conflict, and a
        // partial row may break them. Nor does it find a conflict in an inheriting table. So the
        // row is inserted only if no row has its key.
        let update = if updated.is_empty() {
            String::new()
        } else {
            let values = list(updated, |column| format!("{} = {}", column.quoted, field(column)));
            format!(", updated AS (UPDATE {rows} AS t SET {values} FROM r WHERE {has_key})")
        };
        format!(
            "WITH r AS (SELECT * FROM {}){update} {}",
            record(indexes),
            insert(&format!("r WHERE NOT EXISTS (SELECT FROM {rows} AS t WHERE {has_key})")),
        )
    }
}

impl RowWrite {
    /// Returns whether this write leaves nothing of an earlier one.
    pub(super) fn replaces(&self, earlier: &Self) -> bool {
        self.key.is_some()
            && self.key == earlier.key
            && match (&self.statement, &earlier.statement) {
                // The later deletion would cascade to the rows that the earlier one waits for.
                (RowStatement::Delete, RowStatement::DeleteUnreferenced) => false,
                (RowStatement::Delete | RowStatement::DeleteUnreferenced, _) => true,
                (RowStatement::Upsert(new), RowStatement::Upsert(old)) => {
                    old.iter().all(|index| new.contains(index))
                }
                (_, RowStatement::DeleteUnreferenced) => self.undoes_deletion,
                _ => false,
            }
    }
}

impl RowMapping<'_> {
    /// Converts a message.
    pub(super) fn write(&self, message: &SinkMessage) -> Result<RowWrite, RowError> {
        let table = self.table;
        let values = self.values(message, self.ignores_unknown_fields)?;
        let key = self.key_of(&values);
        let columns = values.keys().copied().collect();
        let is_key_change = || message.headers.iter().any(|(name, _)| name == KEY_CHANGED_HEADER);
        let undoes_deletion = !self.cascades
            && table.columns.iter().enumerate().all(|(index, column)| {
                let is_updated = !column.is_identity && values.contains_key(&index);
                is_updated || column.is_generated || table.key.contains(&index)
            });
        let statement = match (&message.payload, &key) {
            (None, _) if self.cascades && !is_key_change() => RowStatement::Delete,
            (None, _) => RowStatement::DeleteUnreferenced,
            (Some(_), Some(_)) => RowStatement::Upsert(columns),
            (Some(_), None) => RowStatement::Insert(columns),
        };
        let json_nulls = json_null_columns(table, message);
        let fields = values.iter().map(|(index, value)| {
            let column = &table.columns[*index];
            let converted = if column.kind == ValueKind::Json {
                (value != "null" || json_nulls.contains(index)).then(|| json_string(value))
            } else {
                self.convert(column, value)?
            };
            Ok(format!("{}:{}", json_string(&column.name), converted.as_ref().unwrap_or(value)))
        });
        let values = format!("{{{}}}", fields.collect::<Result<Vec<_>, RowError>>()?.join(","));
        Ok(RowWrite { offset: message.offset, statement, values, key, undoes_deletion })
    }

    /// Identifies the row of a message, whether or not its other fields fit the table.
    pub(super) fn key(&self, message: &SinkMessage) -> Option<String> {
        self.key_of(&self.values(message, true).ok()?)
    }

    /// Records where the key of a message has the values that its payload gives the key columns.
    pub(super) fn observe(&self, message: &SinkMessage, evidence: &mut KeyEvidence) {
        let table = self.table;
        let key = message.key.as_deref();
        if message.payload.is_none() || record_key(table, key).is_some() {
            return;
        }
        let Ok(parts) = key_parts(table, key) else { return };
        let Ok(values) = payload_values(table, message, true) else { return };
        evidence.observe(|column, position| {
            let index = table.key[column];
            // A payload without the value is a dead letter, and shows nothing.
            let value = values.get(&index).filter(|value| *value != "null");
            value.is_none_or(|value| self.is_same(&table.columns[index], value, &parts[position]))
        });
    }

    /// Returns whether two JSON texts give a column the same value.
    fn is_same(&self, column: &Column, left: &str, right: &str) -> bool {
        let normalize = |json: &str| {
            let converted = self.convert(column, json).ok().flatten();
            let text = column_value::text(converted.as_deref().unwrap_or(json));
            if column.kind == ValueKind::Integer {
                text.parse::<i64>().map_or(text, |number| number.to_string())
            } else if column.kind == ValueKind::Decimal && text.contains('.') {
                text.trim_end_matches('0').trim_end_matches('.').to_owned()
            } else if column.kind == ValueKind::Json {
                text.replace(char::is_whitespace, "")
            } else if column.sql_type == "uuid" {
                text.to_ascii_lowercase()
            } else {
                text
            }
        };
        left == right || normalize(left) == normalize(right)
    }

    /// Returns the JSON of each part of a tombstone's key, by column index.
    fn tombstone_values(&self, key: Option<&[u8]>) -> Result<BTreeMap<usize, String>, RowError> {
        if let Some(values) = record_key(self.table, key) {
            return Ok(values);
        }
        let mut parts = key_parts(self.table, key)?;
        if let Some(evidence) = self.evidence {
            match evidence.arrange(&parts) {
                Some(arranged) => parts = arranged,
                None if self.trusts_key_order => {}
                None => return Err(RowError::OtherKey(evidence.obstacle())),
            }
        }
        let value = |part: String| if part == JSON_NULL_KEY { "null".to_owned() } else { part };
        Ok(self.table.key.iter().copied().zip(parts.into_iter().map(value)).collect())
    }

    /// Joins the texts of the key's values, so that `42` and `"42"` are the same row.
    fn key_of(&self, values: &BTreeMap<usize, String>) -> Option<String> {
        let parts = self.table.key.iter().map(|index| {
            let converted = self.convert(&self.table.columns[*index], &values[index]);
            column_value::text(&converted.ok().flatten().unwrap_or_else(|| values[index].clone()))
        });
        parts.reduce(|joined, part| joined + "\0" + &part)
    }

    /// Returns the JSON of a message's values by column index. The key is among them.
    fn values(
        &self,
        message: &SinkMessage,
        ignores_unknown_fields: bool,
    ) -> Result<BTreeMap<usize, String>, RowError> {
        let table = self.table;
        let key = message.key.as_deref();
        let key_notation = |name: &str| message.key_notations.as_ref()?.get(name).copied();
        let values = match &message.payload {
            Some(_) => {
                let mut fields = payload_values(table, message, ignores_unknown_fields)?;
                field_value::rewrite(table, &mut fields, &|name| payload_notation(message, name))?;
                let mut values = record_key(table, key).unwrap_or_default();
                values.retain(|index, _| !fields.contains_key(index));
                field_value::rewrite(table, &mut values, &key_notation)?;
                values.extend(fields);
                values
            }
            None if table.key.is_empty() => {
                return Err(RowError::TombstoneInInsertMode);
            }
            None => match &self.key_mismatch {
                Some(reason) => return Err(RowError::OtherKey(reason.clone())),
                None => {
                    let mut values = self.tombstone_values(key)?;
                    field_value::rewrite(table, &mut values, &key_notation)?;
                    values
                }
            },
        };
        let is_missing = |index: &&usize| {
            values.get(index).is_none_or(|value| {
                value == "null" && !json_null_columns(table, message).contains(*index)
            })
        };
        if let Some(index) = table.key.iter().find(is_missing) {
            return Err(RowError::MissingKey { column: table.columns[*index].quoted.clone() });
        }
        if values.is_empty() {
            return Err(RowError::NoKnownColumn);
        }
        Ok(values)
    }

    /// Like [`convert`], and also rewrites the values whose meaning depends on their field's type.
    fn convert(&self, column: &Column, json: &str) -> Result<Option<String>, RowError> {
        let is_interval = column.sql_type.starts_with("interval");
        let fields =
            if is_interval || column.kind == ValueKind::Integer { self.fields } else { None };
        let field = fields.and_then(|row| row.field(&column.name));
        let typed = field.and_then(|field| column_value::read(json, field.data_type));
        Ok(Some(match typed {
            // PostgreSQL would take the milliseconds for seconds.
            Some(Value::Interval(_)) if is_interval && !json.starts_with('"') => {
                json_string(&format!("{json} milliseconds"))
            }
            Some(Value::Date(days)) => days.to_string(),
            Some(Value::Timestamp(time)) => time.micros.div_euclid(1_000).to_string(),
            _ => return convert(column, json),
        }))
    }
}

/// Returns the indexes of the columns for which a message's `null` is the JSON value.
fn json_null_columns(table: &Table, message: &SinkMessage) -> Vec<usize> {
    let names = column_value::json_null_fields(message);
    let mut indexes: Vec<usize> = names.iter().filter_map(|name| table.position(name)).collect();
    // A source names them all. Another writer may have computed one, or know no such header.
    if message.payload.is_none() || message.headers.iter().all(|(name, _)| name != LSN_HEADER) {
        indexes.extend(&table.required);
    }
    indexes.retain(|index| table.columns[*index].kind == ValueKind::Json);
    indexes
}

/// Reads a key that is an object with a field for each key column, as a decoded record is.
fn record_key(table: &Table, key: Option<&[u8]>) -> Option<BTreeMap<usize, String>> {
    let is_document =
        matches!(table.key[..], [only] if table.columns[only].kind == ValueKind::Json);
    let key = key.filter(|key| key.starts_with(b"{") && !is_document)?;
    let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(key).ok()?;
    let value = |index: usize| Some(fields.get(&table.columns[index].name)?.get().to_owned());
    table.key.iter().map(|index| Some((*index, value(*index)?))).collect()
}

/// Returns the JSON of each value of a message key, which must have one per key column.
fn key_parts(table: &Table, key: Option<&[u8]>) -> Result<Vec<String>, RowError> {
    let key = key.and_then(|key| str::from_utf8(key).ok());
    let key = key.ok_or(RowError::KeyNotText)?;
    if let [index] = table.key[..] {
        let is_json = match table.columns[index].kind {
            ValueKind::Text | ValueKind::Boolean | ValueKind::Bytes => false,
            ValueKind::Integer
            | ValueKind::Decimal
            | ValueKind::Json
            | ValueKind::Timestamp
            | ValueKind::Date => serde_json::from_str::<&RawValue>(key).is_ok(),
        };
        return Ok(vec![if is_json { key.to_owned() } else { json_string(key) }]);
    }
    let count = table.key.len();
    let parts = serde_json::from_str::<Vec<&RawValue>>(key).ok().filter(|all| all.len() == count);
    let parts = parts.ok_or(RowError::KeyNotAnArray { count })?;
    Ok(parts.iter().map(|part| part.get().to_owned()).collect())
}

/// Rewrites a value of a SQL job or a decoded message that PostgreSQL would reject or misread.
/// Returns `None` for any other value.
fn convert(column: &Column, json: &str) -> Result<Option<String>, RowError> {
    Ok(match column.kind {
        ValueKind::Timestamp => utc_time(json).map(|time| json_string(&time)),
        ValueKind::Date => date_of_number(json).map(|date| json_string(&date)),
        ValueKind::Integer => json.trim_end_matches('0').strip_suffix('.').map(str::to_owned),
        ValueKind::Bytes => match serde_json::from_str::<String>(json) {
            Ok(text) if !text.starts_with(r"\x") => {
                let reason = |_| RowError::InvalidBytes { column: column.quoted.clone() };
                Some(json_string(&bytea_text(&STANDARD.decode(text).map_err(reason)?)))
            }
            Ok(_) | Err(_) => None,
        },
        ValueKind::Boolean | ValueKind::Decimal | ValueKind::Json | ValueKind::Text => None,
    })
}

/// Converts epoch milliseconds or RFC 3339 to UTC. A `timestamp` column would ignore the offset.
fn utc_time(json: &str) -> Option<String> {
    let time = if json.starts_with('"') {
        OffsetDateTime::parse(serde_json::from_str(json).ok()?, &Rfc3339).ok()?
    } else {
        let Value::Timestamp(time) = Value::read(json, DataType::TimestampTz).ok()? else {
            return None;
        };
        OffsetDateTime::from_unix_timestamp_nanos(i128::from(time.micros) * 1_000).ok()?
    };
    time.checked_to_offset(UtcOffset::UTC)?.format(&Rfc3339).ok()
}

/// Converts days or milliseconds since the Unix epoch.
fn date_of_number(json: &str) -> Option<String> {
    json.parse::<f64>().ok()?;
    let Value::Date(days) = column_value::read(json, DataType::Date)? else { return None };
    let days = time::Duration::days(days.into());
    Some(OffsetDateTime::UNIX_EPOCH.date().checked_add(days)?.to_string())
}
