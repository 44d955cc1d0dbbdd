//! The queries that take the reload of a table from one stage to the next (rule F6d).

use std::time::Duration;

use sprawl_core::tasks::connectors::Reload;
use tokio_postgres::types::PgLsn;

use super::checkpoint::{SnapshotProgress, TableProgress};
use super::session::Session;
use super::table::Table;
use crate::error::ConnectorError;

/// The wait for a table's writers, before the status says so.
const WRITERS_WAIT: Duration = Duration::from_secs(5);

/// Taking a transaction id writes a commit record. So the stream passes the position even in an
/// idle database, and no two reloads mark their rows with the same one.
const MARK: &str = "SELECT pg_current_wal_insert_lsn(), pg_current_xact_id()::text::int8";

/// Starts a reload, or starts it again.
pub(super) async fn start(
    session: &Session,
    progress: &mut TableProgress,
) -> Result<(), ConnectorError> {
    let (lsn, xid) = mark(session).await?;
    progress.snapshot = Some(SnapshotProgress::default());
    progress.reload = Some(Reload::Detected(xid));
    progress.load_lsn = Some(lsn);
    progress.partitions.loading.clear();
    Ok(())
}

/// Starts a reload of only some partitions (rule F6k). One of the whole table starts again instead.
pub(super) async fn start_partitions(
    session: &Session,
    progress: &mut TableProgress,
    mut partitions: Vec<u32>,
) -> Result<(), ConnectorError> {
    let is_loading_all = progress.is_loading() && progress.partitions.loading.is_empty();
    partitions.append(&mut progress.partitions.loading);
    start(session, progress).await?;
    if !is_loading_all {
        progress.partitions.loading = partitions;
    }
    Ok(())
}

/// Moves a reload whose stage is due to the next one.
pub(super) async fn advance(
    session: &Session,
    table: &Table,
    progress: &mut TableProgress,
) -> Result<(), ConnectorError> {
    let Some(stage) = progress.reload else { return Ok(()) };
    if let Some(xid) = stage.barrier()
        && !session.wait_until(&writers_have_ended(table), &xid.to_string(), WRITERS_WAIT).await?
    {
        return Err(ConnectorError::retryable(format!(
            "the reload of table {} waits for the transactions before {xid} that write it",
            table.quoted
        )));
    }
    let (lsn, xid) = mark(session).await?;
    progress.reload = Some(stage.next_stage(lsn, xid));
    progress.load_lsn = Some(lsn);
    Ok(())
}

async fn mark(session: &Session) -> Result<(u64, u32), ConnectorError> {
    let row = session.query_one(MARK, &[]).await?;
    let lsn: PgLsn = row.try_get(0)?;
    let xid: i64 = row.try_get(1)?;
    Ok((lsn.into(), xid as u32))
}

/// Selects whether no transaction before `$1` writes the table. A transaction keeps its locks
/// until queries see it.
fn writers_have_ended(table: &Table) -> String {
    format!(
        "WITH RECURSIVE tree (id) AS (SELECT {}::oid UNION ALL \
         SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = id) \
         SELECT NOT EXISTS (SELECT FROM pg_locks WHERE granted GROUP BY virtualtransaction \
         HAVING bool_or(mode = 'ExclusiveLock' AND age(transactionid) > age($1::xid)) \
         AND bool_or(mode = 'RowExclusiveLock' AND relation IN (SELECT id FROM tree) \
         AND database = (SELECT oid FROM pg_database WHERE datname = current_database())))",
        table.oid
    )
}
