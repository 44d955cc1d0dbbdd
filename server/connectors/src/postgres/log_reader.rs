//! Reads committed changes from a replication slot, without consuming them.
//!
//! One query returns whole transactions, however large. Its rows are received one at a time, as
//! batches have room, so a transaction is decoded once and may span many batches.

use std::pin::Pin;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use tokio_postgres::types::{PgLsn, Type};
use tokio_postgres::{Row, RowStream};

use super::change::{BatchBuilder, ChangeContext, Field, ROW_BYTES_MAX};
use super::checkpoint::{Checkpoint, PartialTransaction};
use super::pgoutput::{self, Record, Value};
use super::session::{Session, TextParameter, timed_for};
use super::slot::Slot;
use super::table::{Table, ValueKind, text_array};
use crate::batch::SourceMessage;
use crate::error::ConnectorError;

/// A query stops at the end of the transaction that reaches this number of records.
const QUERY_RECORDS_MAX: usize = 20_000;
/// The size at which PostgreSQL cuts off a record. It may hold both an old and a new row.
const RECORD_BYTES_MAX: usize = 16 << 20;
/// PostgreSQL decodes all records of a query before it sends the first.
const DECODE_TIMEOUT: Duration = Duration::from_secs(30 * 60);

pub(super) struct LogReader {
    records: Pin<Box<RowStream>>,
    received: usize,
    /// The position up to which the query reads, unless it reaches [`QUERY_RECORDS_MAX`].
    log_end: u64,
    /// The table's columns at the current position of the log.
    columns: Vec<(String, ValueKind)>,
    /// The current transaction, with the number of its changes received so far.
    transaction: PartialTransaction,
    /// The number of its changes that were published before this query.
    published: u64,
    /// The messages of the last received change, if the previous batch had no room for them.
    pending: Vec<SourceMessage>,
}

/// The reason why a [`LogReader`] stopped filling a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogProgress {
    /// The batch is full, and the reader has more.
    BatchFull,
    /// The reader is exhausted, and the log has more.
    QueryFull,
    /// The reader is exhausted, and has reached the end of the log.
    CaughtUp,
}

impl LogReader {
    /// Starts a query for the changes between the slot's position and `log_end`. It occupies the
    /// session until the reader is exhausted.
    pub(super) async fn start(
        session: &Session,
        slot: &Slot,
        log_end: u64,
    ) -> Result<Self, ConnectorError> {
        let sql = format!(
            "SELECT lsn, substring(data FOR {RECORD_BYTES_MAX}) \
             FROM pg_logical_slot_peek_binary_changes($1::name, $2::pg_lsn, {QUERY_RECORDS_MAX}, \
             'proto_version', '1', 'publication_names', $1)"
        );
        let end = PgLsn::from(log_end).to_string();
        let parameters =
            [(TextParameter(&slot.name), Type::TEXT), (TextParameter(&end), Type::TEXT)];
        let query = session.client.query_typed_raw(&sql, parameters);
        Ok(Self {
            records: Box::pin(timed_for(DECODE_TIMEOUT, query).await??),
            received: 0,
            log_end,
            columns: Vec::new(),
            transaction: PartialTransaction { commit_lsn: 0, changes: 0 },
            published: 0,
            pending: Vec::new(),
        })
    }

    /// Fills a batch with the changes after the checkpoint, and moves the checkpoint past them.
    /// `lookups` must be another session than the reader's.
    pub(super) async fn fill(
        &mut self,
        lookups: &Session,
        table: &Table,
        checkpoint: &mut Checkpoint,
        batch: &mut BatchBuilder,
    ) -> Result<LogProgress, ConnectorError> {
        loop {
            if !self.pending.is_empty() {
                if !batch.try_append(&mut self.pending) {
                    return Ok(LogProgress::BatchFull);
                }
                checkpoint.partial = Some(self.transaction);
            }
            let Some(row) = timed_for(DECODE_TIMEOUT, self.records.try_next()).await?? else {
                if self.received >= QUERY_RECORDS_MAX {
                    return Ok(LogProgress::QueryFull);
                }
                checkpoint.advance(self.log_end);
                return Ok(LogProgress::CaughtUp);
            };
            self.received += 1;
            self.on_record(&row, lookups, table, checkpoint).await?;
        }
    }

    async fn on_record(
        &mut self,
        row: &Row,
        lookups: &Session,
        table: &Table,
        checkpoint: &mut Checkpoint,
    ) -> Result<(), ConnectorError> {
        let (lsn, bytes): (PgLsn, &[u8]) = (row.try_get(0)?, row.try_get(1)?);
        let operation = match bytes.first() {
            Some(b'I') => "insert",
            Some(b'U') => "update",
            Some(b'D') => "delete",
            Some(b'T') => "truncate",
            _ => "",
        };
        let context = ChangeContext { table, operation, lsn: lsn.into() };
        if !operation.is_empty() {
            self.transaction.changes += 1;
            if self.transaction.changes <= self.published {
                return Ok(());
            }
            if bytes.len() >= RECORD_BYTES_MAX {
                self.pending.push(context.oversized_row(None));
                return Ok(());
            }
        }
        match pgoutput::parse(bytes).map_err(|error| ConnectorError::fatal(error.to_string()))? {
            Record::Begin { commit_lsn, xid } => {
                self.transaction = PartialTransaction { commit_lsn, changes: 0 };
                self.published = checkpoint.published_changes(commit_lsn, xid);
            }
            Record::Commit { end_lsn } => checkpoint.advance(end_lsn),
            Record::Relation { relation, columns } if relation == table.oid => {
                let describe = |(name, oid): (&str, u32)| (name.to_owned(), value_kind(table, oid));
                self.columns = columns.into_iter().map(describe).collect();
            }
            Record::Change { relation, old, new } if relation == table.oid => {
                self.pending = self.convert(lookups, context, old, new).await?;
            }
            Record::Truncate => {
                let reason = "the table was truncated, which has no message per row".to_owned();
                self.pending.push(context.dead_letter(None, reason));
            }
            Record::Relation { .. } | Record::Change { .. } | Record::Annotation => {}
        }
        Ok(())
    }

    /// Returns the messages of a change: a tombstone if a key ceased to exist, and the new row.
    async fn convert(
        &self,
        lookups: &Session,
        context: ChangeContext<'_>,
        old: Option<Vec<Value<'_>>>,
        new: Option<Vec<Value<'_>>>,
    ) -> Result<Vec<SourceMessage>, ConnectorError> {
        let table = context.table;
        let old_key = old.as_deref().map(|row| self.key(table, row)).transpose()?;
        let tombstone =
            |key: &[&str]| ChangeContext { operation: "delete", ..context }.message(key, None);
        let Some(mut new) = new else {
            return Ok(old_key.as_deref().map(tombstone).into_iter().collect());
        };
        for (value, old_value) in new.iter_mut().zip(old.iter().flatten()) {
            if *value == Value::Unchanged && matches!(old_value, Value::Text(_)) {
                *value = *old_value;
            }
        }
        let key = self.key(table, &new)?;
        let old_key = old_key.filter(|old_key| *old_key != key);
        let mut messages: Vec<_> = old_key.as_deref().map(tombstone).into_iter().collect();
        messages.push(self.row_message(lookups, context, &key, &new).await?);
        Ok(messages)
    }

    /// Returns the message of a new row. Large values that the log omits are read from the table,
    /// and are left out if the row no longer exists.
    async fn row_message(
        &self,
        lookups: &Session,
        context: ChangeContext<'_>,
        key: &[&str],
        row: &[Value<'_>],
    ) -> Result<SourceMessage, ConnectorError> {
        let table = context.table;
        // Only PostgreSQL 18 and newer log generated columns.
        let generated: Vec<&String> =
            table.columns.iter().filter(|one| one.is_generated).map(|one| &one.name).collect();
        let mut published: Vec<_> = self.columns.iter().zip(row).collect();
        published.retain(|((name, _), _)| !generated.contains(&name));
        let omitted = published.iter().filter(|(_, value)| **value == Value::Unchanged);
        let omitted: Vec<_> = omitted.filter_map(|((name, _), _)| table.position(name)).collect();
        let mut current: Vec<Option<String>> = Vec::new();
        if !omitted.is_empty()
            && let Some(found) = lookups.query(&lookup_query(table, &omitted), key).await?.pop()
        {
            match found.try_get(0)? {
                Some(values) => current = values,
                None => return Ok(context.oversized_row(Some(key))),
            }
        }
        let mut fields = Vec::new();
        for ((name, kind), value) in published {
            let text = match value {
                Value::Null => None,
                Value::Text(text) => Some(*text),
                Value::Unchanged => {
                    let index =
                        omitted.iter().position(|index| table.columns[*index].name == *name);
                    let Some(text) = index.and_then(|index| current.get(index)) else { continue };
                    text.as_deref()
                }
            };
            fields.push(Field { name, kind: *kind, text });
        }
        Ok(context.message(key, Some(&fields)))
    }

    /// Returns the values of the table's current primary key in a row of the log.
    fn key<'a>(&self, table: &Table, row: &[Value<'a>]) -> Result<Vec<&'a str>, ConnectorError> {
        let values = table.key_columns().map(|column| {
            let index = self.columns.iter().position(|(name, _)| *name == column.name);
            match index.and_then(|index| row.get(index)) {
                Some(Value::Text(text)) => Ok(*text),
                Some(Value::Null | Value::Unchanged) | None => Err(ConnectorError::fatal(format!(
                    "a change of table {} lacks key column {}; after a change of the primary key, \
                     delete the connector and create it again",
                    table.quoted, column.quoted
                ))),
            }
        });
        values.collect()
    }
}

/// Returns the kind of a type. The table's description knows the base types of its domains.
fn value_kind(table: &Table, type_oid: u32) -> ValueKind {
    let column = table.columns.iter().find(|column| column.type_oid == type_oid);
    column.map_or_else(|| ValueKind::of_type(type_oid), |column| column.kind)
}

/// Selects some columns of the row with a given key, unless they are far too large.
fn lookup_query(table: &Table, columns: &[usize]) -> String {
    format!(
        "SELECT CASE WHEN pg_column_size(fields) <= {} THEN fields END \
         FROM (SELECT {} AS fields FROM {} AS t WHERE {} LIMIT 1) found",
        2 * ROW_BYTES_MAX,
        text_array(columns.iter().map(|index| &table.columns[*index])),
        table.own_rows(),
        table.compare_key("="),
    )
}
