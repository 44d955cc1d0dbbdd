//! Converts the rows of a source to messages, and collects them into batches.

use serde_json::value::RawValue;
use sprawl_core::streams::JSON_NULLS_HEADER;
use tokio_postgres::types::PgLsn;

use super::table::{Table, ValueKind};
use crate::batch::{KEY_BYTES_MAX, SOURCE_BYTES_MAX, SOURCE_MESSAGES_MAX, SourceMessage};
use crate::changes::Sweep;
use crate::envelope::json_string;

/// The maximum size of a row as JSON. Such a row and the tombstone of its old key fit one batch.
pub(super) const ROW_BYTES_MAX: usize = 1_000_000;

/// The maximum size of [`JSON_NULLS_HEADER`]. It fits a message's headers, and a batch with the
/// largest row.
const JSON_NULLS_BYTES_MAX: usize = 24 << 10;

pub(super) const LSN_HEADER: &str = "postgres-lsn";

/// The field that holds the key of a row without a primary key, for jobs and sinks to use as one.
pub(super) const ROW_ID_FIELD: &str = "sprawl_row_id";

/// The value of one column of a row.
#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    pub(super) name: &'a str,
    pub(super) kind: ValueKind,
    /// PostgreSQL's text form, or `None` for `NULL`.
    pub(super) text: Option<&'a str>,
}

/// The context of a change, which its messages carry as headers.
#[derive(Clone, Copy)]
pub(super) struct ChangeContext<'a> {
    pub(super) table: &'a Table,
    pub(super) operation: &'static str,
    pub(super) lsn: u64,
}

impl ChangeContext<'_> {
    /// Returns the message for a new row, or for a deleted one if there are no fields.
    pub(super) fn message(&self, key: &[&str], fields: Option<&[Field<'_>]>) -> SourceMessage {
        let text = message_key(self.table, key);
        if text.len() > KEY_BYTES_MAX {
            return self.dead_letter(None, format!("the key exceeds {KEY_BYTES_MAX} bytes"));
        }
        let payload = fields.map(row_json);
        if payload.as_ref().is_some_and(|json| json.len() > ROW_BYTES_MAX) {
            return self.oversized_row(Some(key));
        }
        let mut headers = self.headers();
        if let Some(names) = fields.and_then(json_null_names) {
            if names.len() > JSON_NULLS_BYTES_MAX {
                let reason = format!(
                    "the names of the columns with JSON null exceed {JSON_NULLS_BYTES_MAX} bytes"
                );
                return self.dead_letter(Some(text), reason);
            }
            headers.push((JSON_NULLS_HEADER.to_owned(), names));
        }
        let payload = payload.map(Into::into);
        SourceMessage { key: Some(text), payload, headers, rejection: None }
    }

    /// Like [`Self::message`], for a row whose key is not in its columns.
    pub(super) fn message_with_id(&self, id: &str, fields: Option<&[Field<'_>]>) -> SourceMessage {
        let Some(fields) = fields else { return self.message(&[id], None) };
        let mut all = vec![Field { name: ROW_ID_FIELD, kind: ValueKind::Text, text: Some(id) }];
        all.extend_from_slice(fields);
        self.message(&[id], Some(&all))
    }

    pub(super) fn oversized_row(&self, key: Option<&[&str]>) -> SourceMessage {
        let key = key.map(|key| message_key(self.table, key));
        let key = key.filter(|key| key.len() <= KEY_BYTES_MAX);
        self.dead_letter(key, format!("the row exceeds {ROW_BYTES_MAX} bytes"))
    }

    pub(super) fn dead_letter(&self, key: Option<String>, reason: String) -> SourceMessage {
        let description = serde_json::json!({
            "table": self.table.name,
            "operation": self.operation,
            "lsn": PgLsn::from(self.lsn).to_string(),
        });
        let payload = Some(description.to_string().into());
        SourceMessage { key, payload, headers: self.headers(), rejection: Some(reason) }
    }

    /// Returns the deletion of all rows of the table, whose index is `table`.
    pub(super) fn all_rows(&self, table: usize) -> Sweep {
        let reason = "the table was truncated, and not every row could get a tombstone";
        let dead_letter = Some(self.dead_letter(None, reason.to_owned()));
        Sweep { dead_letter, ..Sweep::new(table, self.table_header(), self.headers()) }
    }

    /// Returns the deletion of the rows that the snapshot at this position did not publish.
    pub(super) fn outdated_rows(&self, table: usize) -> Sweep {
        let reason = "the table was loaded, and rows that it no longer has may lack a tombstone";
        let dead_letter = Some(self.dead_letter(None, reason.to_owned()));
        let all = Sweep::new(table, self.table_header(), self.headers());
        Sweep { except: Some(self.lsn_header()), dead_letter, ..all }
    }

    fn headers(&self) -> Vec<(String, String)> {
        let operation = ("postgres-operation".to_owned(), self.operation.to_owned());
        vec![operation, self.table_header(), self.lsn_header()]
    }

    fn table_header(&self) -> (String, String) {
        ("postgres-table".to_owned(), self.table.name.clone())
    }

    fn lsn_header(&self) -> (String, String) {
        (LSN_HEADER.to_owned(), PgLsn::from(self.lsn).to_string())
    }
}

/// The messages of one read, within the limits of a batch.
#[derive(Default)]
pub(super) struct BatchBuilder {
    pub(super) messages: Vec<SourceMessage>,
    /// The index of each message's table.
    pub(super) targets: Vec<usize>,
    pub(super) sweeps: Vec<Sweep>,
    bytes: usize,
}

impl BatchBuilder {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.sweeps.is_empty()
    }

    /// Moves all messages of one change into the batch. Returns false, and moves none, if they do
    /// not fit.
    pub(super) fn try_append(&mut self, table: usize, change: &mut Vec<SourceMessage>) -> bool {
        let bytes = self.bytes + change.iter().map(SourceMessage::size).sum::<usize>();
        if bytes > SOURCE_BYTES_MAX || self.messages.len() + change.len() > SOURCE_MESSAGES_MAX {
            assert!(!self.messages.is_empty(), "one change always fits an empty batch");
            return false;
        }
        self.bytes = bytes;
        self.messages.append(change);
        self.targets.resize(self.messages.len(), table);
        true
    }
}

/// Returns a key of one column as its text, and one of several as a JSON array.
fn message_key(table: &Table, key: &[&str]) -> String {
    if table.key.is_empty() {
        return key.concat();
    }
    let kinds = table.key_columns().map(|column| column.kind);
    let parts: Vec<_> = kinds.zip(key).map(|(kind, text)| (kind, value_json(kind, text))).collect();
    match &parts[..] {
        [(ValueKind::Json, json)] => json.clone(),
        [(_, json)] => serde_json::from_str(json).unwrap_or_else(|_| json.clone()),
        _ => format!("[{}]", parts.iter().map(|part| &*part.1).collect::<Vec<_>>().join(",")),
    }
}

pub(super) fn row_json<'a>(fields: impl IntoIterator<Item = &'a Field<'a>>) -> String {
    let members = fields.into_iter().map(|Field { name, kind, text }| {
        let value = text.map_or_else(|| "null".to_owned(), |text| value_json(*kind, text));
        format!("{}:{value}", json_string(name))
    });
    format!("{{{}}}", members.collect::<Vec<_>>().join(","))
}

/// Returns the value of [`JSON_NULLS_HEADER`], if the row needs it.
fn json_null_names(fields: &[Field<'_>]) -> Option<String> {
    let documents = fields.iter().filter(|field| field.kind == ValueKind::Json);
    let nulls = documents.filter(|field| field.text.map(str::trim) == Some("null"));
    let names: Vec<&str> = nulls.map(|field| field.name).collect();
    (!names.is_empty()).then(|| serde_json::json!(names).to_string())
}

/// Converts a value from PostgreSQL's text form. Numbers keep all of their digits.
fn value_json(kind: ValueKind, text: &str) -> String {
    match kind {
        ValueKind::Boolean => (text == "t").to_string(),
        // `NaN` and `Infinity` become strings.
        ValueKind::Integer | ValueKind::Decimal | ValueKind::Json => {
            serde_json::from_str::<&RawValue>(text)
                .map_or_else(|_| json_string(text), |json| json.get().to_owned())
        }
        // The session's time zone is UTC. `infinity` and years BC have no RFC 3339 form.
        ValueKind::Timestamp => match text.trim_end_matches("+00").split_once(' ') {
            Some((date, time)) if !time.contains(' ') => json_string(&format!("{date}T{time}Z")),
            _ => json_string(text),
        },
        ValueKind::Date | ValueKind::Bytes | ValueKind::Text => json_string(text),
    }
}
