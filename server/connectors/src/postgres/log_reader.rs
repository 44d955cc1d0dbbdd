//! Collects the committed changes of a replication stream into batches.
//!
//! Records are taken as batches have room, so a transaction is decoded once and may span many.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::tasks::connectors::PartialTransaction;
use tokio::time::{Instant, sleep};

use super::attachments::Attachments;
use super::change::{BatchBuilder, ChangeContext};
use super::checkpoint::{Checkpoint, SnapshotOverlap};
use super::enum_labels::LoggedLabels;
use super::pgoutput::{self, MalformedRecord, Record, Value};
use super::published_table::PublishedTable;
use super::relation::{Relation, copy_unchanged};
use super::replication::unexpected;
use super::row_id::RowId;
use super::session::{POLL_INTERVAL, Session};
use super::snapshot::visible_transactions;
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
/// Whether `$1` is a partition of `$2` that has kept what transaction `$3` wrote to it. One that
/// was attached may have been detached or truncated since then, and look new and empty.
const IS_INTACT: &str = "WITH path AS (SELECT * FROM pg_partition_ancestors($1::oid) \
    WITH ORDINALITY steps (id, depth)), root AS (SELECT depth FROM path WHERE id = $2::oid) \
    SELECT EXISTS (TABLE root) AND NOT EXISTS (SELECT FROM path \
        JOIN pg_inherits h ON h.inhrelid = id JOIN pg_class c ON c.oid = id \
        JOIN pg_type t ON t.oid = c.reltype JOIN pg_class leaf ON leaf.oid = $1::oid \
        WHERE depth < (TABLE root) AND NOT h.xmin = t.xmin \
        AND (age(h.xmin) BETWEEN 0 AND age($3::xid) - 1 OR pg_relation_size(leaf.oid) = 0 \
        OR leaf.relfilenode <> leaf.oid AND age(leaf.xmin) BETWEEN 0 AND age($3::xid) - 1))";

pub(super) struct LogReader {
    pub(super) stream: ChangeStream,
    pub(super) started_at: Instant,
    relations: BTreeMap<u32, Relation>,
    /// The columns of each described relation's replica identity, until they are checked.
    replica_identities: BTreeMap<u32, Vec<String>>,
    /// The last relation described since the last change. A partition is described after its
    /// table, before its first change.
    described: Option<u32>,
    attachments: Attachments,
    labels: LoggedLabels,
    /// The current transaction, with the number of its changes received so far. Those of all
    /// tables in the publication count, so editing the connector does not shift the numbers.
    transaction: PartialTransaction,
    /// Its id, until its end is received.
    xid: Option<u32>,
    /// The transactions that queries are known to see. One answer covers a whole backlog.
    visible: Option<SnapshotOverlap>,
    /// The result of the last received change, until a batch takes it.
    pending: Option<Pending>,
}

enum Pending {
    /// `relation` is the object id that the log has: that of the table, or of its partition.
    Messages {
        table: usize,
        relation: u32,
        messages: Vec<SourceMessage>,
    },
    Truncation(Vec<Sweep>),
}

/// The reason why a [`LogReader`] stopped filling a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogProgress {
    /// The reader has more.
    BatchEnded,
    /// A table may have been altered, and must be checked before its next change.
    TableDescribed,
    /// A truncation is next. Its sweep needs the earlier rows in the topic, and commits tombstones
    /// under this batch's checkpoint, which must therefore be committed (rule F6c).
    TruncationAhead,
    /// The next change has a partition, a column name or an enum label that the table with this
    /// index has lost, or a replica identity without its key.
    ChangeOutdated(usize),
    /// This stream may be wrong about an attached or detached partition from here on (rule F6i).
    StreamOutdated,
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
            replica_identities: BTreeMap::new(),
            described: None,
            attachments: Attachments::default(),
            labels: LoggedLabels::default(),
            transaction: PartialTransaction::new(0, 0),
            xid: None,
            visible: None,
            pending: None,
        }
    }

    /// Fills a batch with the changes after the checkpoint, and moves the checkpoint past them.
    pub(super) async fn fill(
        &mut self,
        lookups: &Session,
        tables: &[PublishedTable],
        checkpoint: &mut Checkpoint,
        restart_lsn: Option<u64>,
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
                if let Some(stop) = self.check_pending(lookups, tables, checkpoint).await? {
                    return Ok(stop);
                }
                continue;
            }
            match pgoutput::parse(&bytes).map_err(malformed)? {
                Record::Begin { commit_lsn, xid } => {
                    if self.attachments.needs_restart(
                        tables,
                        checkpoint,
                        restart_lsn,
                        commit_lsn,
                        xid,
                    ) {
                        return Ok(LogProgress::StreamOutdated);
                    }
                    self.transaction = PartialTransaction::new(commit_lsn, 0);
                    self.xid = Some(xid);
                }
                Record::Commit { end_lsn } => {
                    self.xid = None;
                    checkpoint.advance(end_lsn);
                }
                Record::Relation { relation, columns } => {
                    let identity = pgoutput::replica_identity(&bytes).map_err(malformed)?;
                    self.replica_identities.insert(relation, identity);
                    self.described = Some(relation);
                    if tables.iter().any(|one| one.table.oid == relation || one.may_be_split()) {
                        let columns = columns.into_iter().map(|(name, oid)| (name.to_owned(), oid));
                        self.relations.insert(relation, Relation::new(columns.collect()));
                        return Ok(LogProgress::TableDescribed);
                    }
                }
                Record::Change { .. } | Record::Truncate | Record::Annotation => {}
            }
        }
        Ok(LogProgress::BatchEnded)
    }

    /// Returns the reason why the change just received cannot join the current batch, if any.
    async fn check_pending(
        &mut self,
        lookups: &Session,
        tables: &[PublishedTable],
        checkpoint: &mut Checkpoint,
    ) -> Result<Option<LogProgress>, ConnectorError> {
        let (index, relation, described) = match (&self.pending, self.described.take()) {
            (Some(Pending::Truncation(_)), _) => {
                checkpoint.log.depend_on(self.transaction.commit_lsn.saturating_add(1));
                return Ok(Some(LogProgress::TruncationAhead));
            }
            (Some(Pending::Messages { table, relation, .. }), described) => {
                (*table, *relation, described)
            }
            (None, _) => return Ok(None),
        };
        let PublishedTable { id, table, .. } = &tables[index];
        let progress = checkpoint.table_mut(id);
        let identity = self.replica_identities.remove(&described.unwrap_or(relation));
        if progress.is_reloading_all() || tables[index].is_insert_only {
            return Ok(None);
        }
        if self.labels.has_unchecked()
            && let Some(fingerprint) = &mut progress.fingerprint
        {
            self.await_visibility(lookups).await?;
            let xid = self.xid.ok_or_else(unexpected)?;
            if self.labels.may_be_renamed(lookups, table, fingerprint, xid).await? {
                return Ok(Some(LogProgress::ChangeOutdated(index)));
            }
        }
        // An update logs the old key only as a part of the replica identity. Having none is
        // harmless, because PostgreSQL then rejects updates.
        if let Some(identity) = identity
            && !identity.is_empty()
            && let Some(logged) = self.relations.get(&relation)
            && !logged.is_identified_by(table, &identity)
        {
            return Ok(Some(LogProgress::ChangeOutdated(index)));
        }
        let Some(partition) = described else { return Ok(None) };
        // A name or a partition that came and went between two fingerprints is in neither of them.
        if let Some(logged) = self.relations.get(&relation)
            && let Some(fingerprint) = &progress.fingerprint
            && logged.may_be_renamed_in(lookups, table, fingerprint).await?
        {
            return Ok(Some(LogProgress::ChangeOutdated(index)));
        }
        if partition == table.oid {
            return Ok(None);
        }
        self.await_visibility(lookups).await?;
        let partition = partition.to_string();
        let root = table.oid.to_string();
        let xid = self.xid.ok_or_else(unexpected)?.to_string();
        let is_intact: bool = lookups.query_value(IS_INTACT, &[&partition, &root, &xid]).await?;
        Ok((!is_intact).then_some(LogProgress::ChangeOutdated(index)))
    }

    /// Waits until queries see the current transaction. Its commit is in the log before they do.
    async fn await_visibility(&mut self, lookups: &Session) -> Result<(), ConnectorError> {
        let xid = self.xid.ok_or_else(unexpected)?;
        let commit_lsn = self.transaction.commit_lsn;
        if self.visible.as_ref().is_some_and(|visible| visible.contains(commit_lsn, xid)) {
            return Ok(());
        }
        let start = Instant::now();
        while start.elapsed() < VISIBILITY_WAIT {
            let (visible, _) = visible_transactions(lookups).await?;
            if visible.contains(commit_lsn, xid) {
                self.visible = Some(visible);
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(ConnectorError::retryable(format!("transaction {xid} waits for a synchronous standby")))
    }

    /// Moves the pending change into the batch if it fits. Returns whether more may follow.
    fn place_pending(&mut self, checkpoint: &mut Checkpoint, batch: &mut BatchBuilder) -> bool {
        let fits = match &mut self.pending {
            None => return true,
            Some(Pending::Messages { table, messages, .. }) => batch.try_append(*table, messages),
            Some(Pending::Truncation(sweeps)) => {
                batch.sweeps.append(sweeps);
                true
            }
        };
        if fits {
            self.pending = None;
            checkpoint.log.advance_within(self.transaction);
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
        for (index, PublishedTable { id, table, is_insert_only, .. }) in tables.iter().enumerate() {
            let partitions = &checkpoint.tables[id].partitions;
            let is_in_partitions = match operation {
                "truncate" => partitions.are_all_in(&relations),
                _ => relations.iter().any(|oid| partitions.contains(*oid)),
            };
            if (relations.contains(&table.oid) || is_in_partitions)
                && (operation == "insert" || !is_insert_only)
                && !checkpoint.has_published(id, self.transaction, xid)
            {
                changed.push((index, ChangeContext { table, operation, lsn }));
            }
        }
        let Some(&(table, context)) = changed.first() else { return Ok(None) };
        let oid = *relations.first().ok_or_else(unexpected)?;
        if operation != "truncate" && oid != context.table.oid {
            let relation = self.relations.get_mut(&oid).ok_or_else(unexpected)?;
            relation.align(lookups, context.table, oid).await?;
        }
        if is_cut_off {
            let messages = vec![context.oversized_row(None)];
            return Ok(Some(Pending::Messages { table, relation: oid, messages }));
        }
        let parsed = pgoutput::parse(bytes).map_err(malformed)?;
        let Record::Change { mut old, mut new, .. } = parsed else {
            let sweeps = changed.iter().map(|(index, context)| context.all_rows(*index));
            return Ok(Some(Pending::Truncation(sweeps.collect())));
        };
        if let (Some(old), Some(new)) = (&old, &mut new) {
            copy_unchanged(old, new);
        }
        let published = &tables[table];
        // The table is searched for an equal row, and for the values that are still missing.
        if (published.row_id.is_some() && old.is_some())
            || new.as_ref().is_some_and(|row| row.contains(&Value::Unchanged))
        {
            self.await_visibility(lookups).await?;
        }
        let relation = self.relations.get(&oid).ok_or_else(unexpected)?;
        for row in old.iter_mut().chain(&mut new) {
            relation.arrange(row);
        }
        if let Some(row) = &new
            && !published.is_insert_only
            && !checkpoint.tables[&published.id].is_reloading_all()
        {
            self.labels.on_row(published, relation, row);
        }
        let messages = match published.row_id {
            None => relation.convert(lookups, &published.key_order, context, old, new).await?,
            Some(RowId::Content) => {
                relation.convert_full_row(lookups, context, old.as_deref(), new.as_deref()).await?
            }
            Some(RowId::Position) => {
                // The rows of one `COPY` share their own position in the log.
                let id = format!("{:x}-{}", self.transaction.commit_lsn, self.transaction.changes);
                let fields = relation.fields(context.table, &new.ok_or_else(unexpected)?);
                vec![context.message_with_id(&id, Some(&fields))]
            }
        };
        Ok(Some(Pending::Messages { table, relation: oid, messages }))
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
