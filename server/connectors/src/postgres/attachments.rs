//! Finds where a stream must restart to include an attached partition (rule F6i).
//!
//! Before version 15, a stream decides at a table's first change whether it is published, and
//! `ATTACH PARTITION` does not revise that. These versions also send empty transactions.

use tokio_postgres::types::PgLsn;

use super::published_table::{PublishedTable, oid_array};
use super::session::Session;
use crate::error::ConnectorError;

const IS_AFFECTED: &str = "SELECT current_setting('server_version_num')::int < 150000";

/// The transactions or subtransactions that attached the partitions of the tables `$1`.
const LINKS: &str = "WITH RECURSIVE tree (id, link) AS (\
    SELECT inhrelid, xmin FROM pg_inherits WHERE inhparent = ANY ($1::oid[]) UNION ALL \
    SELECT inhrelid, h.xmin FROM tree JOIN pg_inherits h ON inhparent = id) \
    SELECT ARRAY(SELECT DISTINCT link::text::oid FROM tree)";

#[derive(Default)]
pub(super) struct Attachments {
    /// The result of [`LINKS`], which holds for the commits before `checked_lsn`.
    links: Vec<u32>,
    checked_lsn: u64,
    /// The oldest and the newest transaction id in the stream so far.
    seen: Option<(u32, u32)>,
}

impl Attachments {
    /// Returns whether the transaction that begins needs a new stream. The first one never does.
    pub(super) async fn needs_restart(
        &mut self,
        session: &Session,
        tables: &[PublishedTable],
        commit_lsn: u64,
        xid: u32,
    ) -> Result<bool, ConnectorError> {
        let Some((oldest, newest)) = self.seen else {
            self.seen = Some((xid, xid));
            let is_affected = tables.iter().any(|one| one.table.is_partitioned)
                && session.query_value(IS_AFFECTED, &[]).await?;
            if !is_affected {
                self.checked_lsn = u64::MAX;
            }
            return Ok(false);
        };
        if commit_lsn >= self.checked_lsn {
            // In this order, the links include all that a commit before the position could use.
            let lsn: PgLsn = session.query_value("SELECT pg_current_wal_flush_lsn()", &[]).await?;
            self.links = session.query_value(LINKS, &[&oid_array(tables)]).await?;
            self.checked_lsn = lsn.into();
        }
        let oldest = if precedes(xid, oldest) { xid } else { oldest };
        let newest = if precedes(newest, xid) { xid } else { newest };
        self.seen = Some((oldest, newest));
        // The stream omits the ids of subtransactions, so every id in the range counts.
        let span = newest.wrapping_sub(oldest);
        Ok(self.links.iter().any(|link| link.wrapping_sub(oldest) <= span))
    }
}

/// Compares transaction ids, which wrap around.
fn precedes(xid: u32, other: u32) -> bool {
    xid.wrapping_sub(other) > u32::MAX / 2
}
