//! Collects the committed changes of a replication stream into batches.
//!
//! Records are taken as batches have room, so a transaction is decoded once and may span many.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::change::{BatchBuilder, ChangeContext};
use super::checkpoint::{Checkpoint, PartialTransaction};
use super::pgoutput::{self, MalformedRecord, Record, Value};
use super::published_table::PublishedTable;
use super::relation::Relation;
use super::replication::unexpected;
use super::session::Session;
use super::stream::{ChangeStream, StreamEvent};
use crate::batch::SourceMessage;
use crate::changes::Sweep;
use crate::error::ConnectorError;

/// The pause in the stream that ends a batch.
const LINGER: Duration = Duration::from_millis(10);
/// The time after which a batch ends although the stream continues.
const FILL_TIME_MAX: Duration = Duration::from_millis(200);
/// The wait for a transaction that is in the log to become visible, before the status says so.
const VISIBILITY_WAIT: Duration = Duration::from_secs(10);
const IS_VISIBLE: &str = "SELECT NOT EXISTS (SELECT FROM pg_locks \
    WHERE transactionid = $1::xid AND mode = 'ExclusiveLock' AND granted)";

pub(super) struct LogReader {
    pub(super) stream: ChangeStream,
    pub(super) started_at: Instant,
    relations: BTreeMap<u32, Relation>,
    /// The current transaction, with the number of its changes received so far. Those of all
    /// tables in the publication count, so editing the connector does not shift the numbers.
    transaction: PartialTransaction,
    /// Its id, until its end is received.
    xid: Option<u32>,
    /// Whether queries are known to see it.
    is_visible: bool,
    /// The result of the last received change, until a batch takes it.
    pending: Option<Pending>,
}

enum Pending {
    Messages { table: usize, messages: Vec<SourceMessage> },
    Truncation(Vec<Sweep>),
}

/// The reason why a [`LogReader`] stopped filling a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogProgress {
    /// The reader has more.
    BatchEnded,
    /// A table may have been altered, and must be checked before its next change.
    TableDescribed,
    /// The server has sent nothing more.
    CaughtUp,
}

/// The record of an insert, update, delete or truncation.
struct ChangeRecord<'a> {
    operation: &'static str,
    lsn: u64,
    bytes: &'a [u8],
    is_cut_off: bool,
}

impl LogReader {
    pub(super) fn new(stream: ChangeStream) -> Self {
        Self {
            stream,
            started_at: Instant::now(),
            relations: BTreeMap::new(),
            transaction: PartialTransaction { commit_lsn: 0, changes: 0 },
            xid: None,
            is_visible: false,
            pending: None,
        }
    }

    /// Fills a batch with the changes after the checkpoint, and moves the checkpoint past them.
    pub(super) async fn fill(
        &mut self,
        lookups: &Session,
        tables: &[PublishedTable],
        checkpoint: &mut Checkpoint,
        batch: &mut BatchBuilder,
    ) -> Result<LogProgress, ConnectorError> {
        let start = Instant::now();
        while self.place_pending(checkpoint, batch) && start.elapsed() < FILL_TIME_MAX {
            let (lsn, bytes, is_cut_off) = match self.stream.next_event(LINGER).await? {
                Some(StreamEvent::Record { lsn, bytes, is_cut_off }) => (lsn, bytes, is_cut_off),
                Some(StreamEvent::Keepalive { lsn }) => {
                    if self.xid.is_none() {
                        checkpoint.advance(lsn);
                    }
                    continue;
                }
                None if self.xid.is_some() => break,
                None => return Ok(LogProgress::CaughtUp),
            };
            if let Some(operation) = operation(&bytes) {
                self.transaction.changes += 1;
                let record = ChangeRecord { operation, lsn, bytes: &bytes, is_cut_off };
                self.pending = self.convert(record, lookups, tables, checkpoint).await?;
                continue;
            }
            match pgoutput::parse(&bytes).map_err(malformed)? {
                Record::Begin { commit_lsn, xid } => {
                    self.transaction = PartialTransaction { commit_lsn, changes: 0 };
                    (self.xid, self.is_visible) = (Some(xid), false);
                }
                Record::Commit { end_lsn } => {
                    self.xid = None;
                    checkpoint.advance(end_lsn);
                }
                Record::Relation { relation, columns } => {
                    if tables.iter().any(|one| one.table.oid == relation) {
                        let columns = columns.into_iter().map(|(name, oid)| (name.to_owned(), oid));
                        self.relations.insert(relation, Relation { columns: columns.collect() });
                        return Ok(LogProgress::TableDescribed);
                    }
                }
                Record::Change { .. } | Record::Truncate | Record::Annotation => {}
            }
        }
        Ok(LogProgress::BatchEnded)
    }

    /// Moves the pending change into the batch if it fits. Returns whether more may follow.
    fn place_pending(&mut self, checkpoint: &mut Checkpoint, batch: &mut BatchBuilder) -> bool {
        let fits = match &mut self.pending {
            None => return true,
            Some(Pending::Messages { table, messages }) => batch.try_append(*table, messages),
            // The node looks for the rows in the topic, so all earlier ones must be committed.
            Some(Pending::Truncation(_)) if !batch.is_empty() => false,
            Some(Pending::Truncation(sweeps)) => {
                batch.sweeps.append(sweeps);
                true
            }
        };
        if fits {
            self.pending = None;
            checkpoint.advance_within(self.transaction);
        }
        fits && batch.sweeps.is_empty()
    }

    /// Converts a change, unless it is published or concerns only other tables.
    async fn convert(
        &mut self,
        record: ChangeRecord<'_>,
        lookups: &Session,
        tables: &[PublishedTable],
        checkpoint: &Checkpoint,
    ) -> Result<Option<Pending>, ConnectorError> {
        let ChangeRecord { operation, lsn, bytes, is_cut_off } = record;
        let xid = self.xid.ok_or_else(unexpected)?;
        let relations = pgoutput::changed_relations(bytes).map_err(malformed)?;
        let mut changed = Vec::new();
        for (index, PublishedTable { id, table, .. }) in tables.iter().enumerate() {
            if relations.contains(&table.oid)
                && !checkpoint.has_published(id, self.transaction, xid)
            {
                changed.push((index, ChangeContext { table, operation, lsn }));
            }
        }
        let Some(&(table, context)) = changed.first() else { return Ok(None) };
        if is_cut_off {
            let messages = vec![context.oversized_row(None)];
            return Ok(Some(Pending::Messages { table, messages }));
        }
        let parsed = pgoutput::parse(bytes).map_err(malformed)?;
        let Record::Change { relation, old, new } = parsed else {
            let sweeps = changed.iter().map(|(index, context)| context.all_rows(*index));
            return Ok(Some(Pending::Truncation(sweeps.collect())));
        };
        // A commit is in the log before queries see it, so a lookup could find an older value.
        if !self.is_visible && new.as_ref().is_some_and(|row| row.contains(&Value::Unchanged)) {
            if !lookups.wait_until(IS_VISIBLE, &xid.to_string(), VISIBILITY_WAIT).await? {
                let reason = format!("transaction {xid} waits for a synchronous standby");
                return Err(ConnectorError::retryable(reason));
            }
            self.is_visible = true;
        }
        let relation = self.relations.get(&relation).ok_or_else(unexpected)?;
        let messages = relation.convert(lookups, context, old, new).await?;
        Ok(Some(Pending::Messages { table, messages }))
    }
}

fn operation(record: &[u8]) -> Option<&'static str> {
    match record.first()? {
        b'I' => Some("insert"),
        b'U' => Some("update"),
        b'D' => Some("delete"),
        b'T' => Some("truncate"),
        _ => None,
    }
}

fn malformed(error: MalformedRecord) -> ConnectorError {
    ConnectorError::fatal(error.to_string())
}
