//! Reads a table's existing rows in key order, in pages, within one transaction.
//!
//! A table without a key is read in one page, and from its start again after an interruption.

use std::pin::Pin;

use futures_util::TryStreamExt as _;
use tokio_postgres::types::{PgLsn, Type};
use tokio_postgres::{Row, RowStream};

use super::change::{BatchBuilder, ChangeContext, Field, ROW_BYTES_MAX};
use super::checkpoint::{Checkpoint, SnapshotOverlap, SnapshotProgress, TableProgress};
use super::published_table::PublishedTable;
use super::row_id::{RowId, content_id};
use super::session::{CLEAR_SEARCH_PATH, Database, Session, TextParameter, timed};
use super::table::{Table, list, text_array};
use crate::batch::{KEY_BYTES_MAX, SourceMessage};
use crate::error::ConnectorError;

/// The rows of one query. They are received one at a time, as batches have room.
const PAGE_ROWS_MAX: usize = 2_000;

const VISIBILITY: &str = "SELECT pg_current_wal_insert_lsn(), pg_snapshot_xmax(s)::text::int8, \
    ARRAY(SELECT pg_snapshot_xip(s)::text::int8), pg_current_wal_flush_lsn() \
    FROM pg_current_snapshot() s";

/// Whether table `$1` or a partition has another file than in the transaction's snapshot.
const IS_REWRITTEN: &str = "WITH RECURSIVE tree (id) AS (SELECT $1::oid UNION ALL \
    SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = id) \
    SELECT EXISTS (SELECT FROM pg_class WHERE oid = ANY (ARRAY(TABLE tree)) \
    AND relfilenode <> pg_relation_filenode(oid))";

const INTERRUPT: &str = "SELECT pg_terminate_backend(a.pid) FROM pg_stat_activity a \
    WHERE a.application_name = current_setting('application_name') AND a.usename = session_user \
    AND a.datname = current_database() AND a.pid <> pg_backend_pid() AND a.backend_xid IS NULL \
    AND a.pid IN (SELECT unnest(pg_blocking_pids(pid)) FROM pg_locks \
                  WHERE NOT granted AND mode = 'AccessExclusiveLock')";

pub(super) struct SnapshotReader {
    page: Option<Pin<Box<RowStream>>>,
    /// The number of rows received from `page`.
    page_rows: usize,
    /// The key of the last received row, or nothing before the first.
    last_key: Vec<String>,
    /// The message of that row, if the previous batch had no room for it.
    pending: Vec<SourceMessage>,
    /// The partitions to which the snapshot is limited, if any.
    partitions: Vec<u32>,
}

impl SnapshotReader {
    /// Opens a session for snapshots, on the server of `control`.
    pub(super) async fn connect(
        database: &Database,
        control: &Session,
    ) -> Result<Session, ConnectorError> {
        let session = database.connect_to(&control.endpoint).await?;
        session.run(CLEAR_SEARCH_PATH).await?;
        // A query lasts until the node has committed all of its rows.
        session.run("SET row_security = off; SET statement_timeout = 0").await?;
        Ok(session)
    }

    /// Begins the transaction, to continue after the checkpoint's last key.
    pub(super) async fn begin(
        session: &Session,
        published: &PublishedTable,
        checkpoint: &mut Checkpoint,
    ) -> Result<Self, ConnectorError> {
        let PublishedTable { id, table, .. } = published;
        begin_with_lock(session, table).await?;
        let (overlap, log_end) = visible_transactions(session).await?;
        let is_numbered = published.row_id == Some(RowId::Position);
        if is_numbered {
            // The rows of this attempt replace those of an earlier one, whose rest is swept.
            let progress = checkpoint.table_mut(id);
            progress.snapshot = Some(SnapshotProgress::default());
            progress.load_lsn = progress.load_lsn.map(|lsn| overlap.lsn.max(lsn + 1));
            // The rows then usually get the same numbers again.
            session.run("SET LOCAL synchronize_seqscans = off").await?;
            session.run("SET LOCAL max_parallel_workers_per_gather = 0").await?;
        }
        checkpoint.begin_snapshot(id, overlap, log_end);
        // Without the overlap, the log would repeat rows under other keys.
        if is_numbered && checkpoint.table_mut(id).overlap.is_none() {
            return Err(ConnectorError::retryable(format!(
                "the snapshot of table {} waits until fewer transactions are running",
                table.quoted
            )));
        }
        let progress = checkpoint.table_mut(id);
        let last_key = progress.snapshot.clone().unwrap_or_default().last_key;
        let partitions = progress.partitions.loading.clone();
        Ok(Self { page: None, page_rows: 0, last_key, pending: Vec::new(), partitions })
    }

    /// Ends the connector's snapshot and fails, if a statement such as `ALTER TABLE` waits for it:
    /// all other uses of the table queue behind that statement. `control` is another session.
    pub(super) async fn give_way(control: &Session) -> Result<(), ConnectorError> {
        if !control.query(INTERRUPT, &[]).await?.is_empty() {
            let reason = "the snapshot gives way to a statement that needs to lock the table";
            return Err(ConnectorError::retryable(reason));
        }
        Ok(())
    }

    /// Fills a batch. After the last row, ends the transaction and the checkpoint's snapshot.
    pub(super) async fn fill(
        &mut self,
        session: &Session,
        index: usize,
        published: &PublishedTable,
        checkpoint: &mut TableProgress,
        batch: &mut BatchBuilder,
    ) -> Result<(), ConnectorError> {
        let lsn = checkpoint.load_lsn.unwrap_or_default();
        let context = ChangeContext { table: &published.table, operation: "snapshot", lsn };
        loop {
            if self.pending.is_empty() {
                let Some(row) = self.next_row(session, published).await? else {
                    checkpoint.snapshot = None;
                    return session.run("COMMIT").await;
                };
                self.last_key = row.try_get(0)?;
                let message = self.row_message(context, published.row_id, row.try_get(1)?);
                self.pending.push(message);
            }
            if !batch.try_append(index, &mut self.pending) {
                return Ok(());
            }
            let progress = checkpoint.snapshot.get_or_insert_default();
            progress.rows += 1;
            // A longer key does not fit the checkpoint. Its dead letter may be repeated.
            if self.last_key.iter().map(String::len).sum::<usize>() <= KEY_BYTES_MAX {
                progress.last_key.clone_from(&self.last_key);
            }
        }
    }

    /// Converts the last received row.
    fn row_message(
        &self,
        context: ChangeContext<'_>,
        row_id: Option<RowId>,
        values: Option<Vec<Option<&str>>>,
    ) -> SourceMessage {
        let key: Vec<_> = self.last_key.iter().map(String::as_str).collect();
        let Some(values) = values else {
            return context.oversized_row(row_id.is_none().then_some(key.as_slice()));
        };
        let fields: Vec<_> = context
            .table
            .published_columns()
            .zip(values)
            .map(|(column, text)| Field { name: &column.name, kind: column.kind, text })
            .collect();
        let id = match row_id {
            None => return context.message(&key, Some(&fields)),
            Some(RowId::Content) => content_id(&fields),
            Some(RowId::Position) => format!("snapshot-{}", self.page_rows),
        };
        context.message_with_id(&id, Some(&fields))
    }

    async fn next_row(
        &mut self,
        session: &Session,
        published: &PublishedTable,
    ) -> Result<Option<Row>, ConnectorError> {
        loop {
            if let Some(page) = &mut self.page {
                if let Some(row) = timed(page.try_next()).await?? {
                    self.page_rows += 1;
                    return Ok(Some(row));
                }
                if self.page_rows < PAGE_ROWS_MAX || published.row_id.is_some() {
                    return Ok(None);
                }
            }
            let sql = page_query(published, &self.partitions, self.last_key.is_empty());
            let key: Vec<_> =
                self.last_key.iter().map(|text| (TextParameter(text), Type::TEXT)).collect();
            self.page = Some(Box::pin(timed(session.client.query_typed_raw(&sql, key)).await??));
            self.page_rows = 0;
        }
    }
}

/// Begins a transaction that sees the table's rows, and keeps it from being altered.
///
/// `LOCK` needs a privilege on the whole table, so a query takes the lock. Its snapshot precedes
/// that lock, and a table that was rewritten in between would look empty to it.
async fn begin_with_lock(session: &Session, table: &Table) -> Result<(), ConnectorError> {
    let rows = table.own_rows();
    let begin =
        format!("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT FROM {rows} LIMIT 0");
    session.run(&begin).await?;
    if session.query_value::<bool>(IS_REWRITTEN, &[&table.oid.to_string()]).await? {
        let reason = format!("table {} was rewritten as its snapshot began", table.quoted);
        return Err(ConnectorError::retryable(reason));
    }
    Ok(())
}

/// Returns the transactions that a session's queries see, and the end of the flushed log.
pub(super) async fn visible_transactions(
    session: &Session,
) -> Result<(SnapshotOverlap, u64), ConnectorError> {
    let row = session.query_one(VISIBILITY, &[]).await?;
    let inserted: PgLsn = row.try_get(0)?;
    let running: Vec<i64> = row.try_get(2)?;
    let flushed: PgLsn = row.try_get(3)?;
    Ok((SnapshotOverlap::new(inserted.into(), row.try_get(1)?, &running), flushed.into()))
}

/// Selects each row's key, and its values unless they are far too large.
fn page_query(published: &PublishedTable, partitions: &[u32], is_first: bool) -> String {
    let PublishedTable { table, key_order, .. } = published;
    let columns = list(table.published_columns(), |column| column.quoted.clone());
    let filter = published.part.filter.as_deref().unwrap_or("true");
    let first_rows = match published.row_id {
        None => format!("ORDER BY {} LIMIT {PAGE_ROWS_MAX}", table.key_list()),
        // Keeps the planner from computing the fields twice.
        Some(_) => "OFFSET 0".to_owned(),
    };
    let ranges = if is_first { vec!["true".to_owned()] } else { key_order.later_ranges() };
    // With `OR` in place of a union, each page would scan the index from its start.
    let mut scans = Vec::new();
    for rows in scanned_tables(published, partitions) {
        let scan = format!("SELECT {columns} FROM {rows} AS t WHERE ({filter})");
        scans.extend(ranges.iter().map(|range| format!("({scan} AND {range} {first_rows})")));
    }
    format!(
        "SELECT keys, CASE WHEN pg_column_size(fields) <= {} THEN fields END \
         FROM (SELECT {} AS keys, {} AS fields FROM ({}) AS t {first_rows}) page",
        2 * ROW_BYTES_MAX,
        text_array(table.key_columns()),
        text_array(table.published_columns()),
        scans.join(" UNION ALL "),
    )
}

/// Returns the SQL for the whole table, or for each of `partitions` that it still has.
fn scanned_tables(published: &PublishedTable, partitions: &[u32]) -> Vec<String> {
    if partitions.is_empty() {
        return vec![published.table.own_rows()];
    }
    // The table itself has no rows, and keeps the query valid if all partitions are gone.
    let mut tables = vec![format!("ONLY {}", published.table.quoted)];
    for partition in published.partitions.iter().filter(|one| partitions.contains(&one.oid)) {
        tables.push(format!("ONLY {}", partition.quoted));
    }
    tables
}
