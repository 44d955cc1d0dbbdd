//! Finds where a stream must restart to follow an attached or detached partition (rule F6i).
//!
//! Before version 15, a stream decides at a table's first change whether it is published, and
//! `ATTACH PARTITION` does not revise that. These versions also send empty transactions.

use std::collections::BTreeSet;

use tokio_postgres::types::PgLsn;

use super::published_table::{PublishedTable, oid_array};
use super::session::Session;
use crate::error::ConnectorError;

const IS_AFFECTED: &str = "SELECT current_setting('server_version_num')::int < 150000";

/// The transactions or subtransactions that attached the partitions of the tables `$1`, or may
/// have detached the relations `$2`. An id with a negative age is from before a wraparound.
const LINKS: &str = "WITH RECURSIVE tree (id, link) AS (\
    SELECT inhrelid, xmin FROM pg_inherits WHERE inhparent = ANY ($1::oid[]) UNION ALL \
    SELECT inhrelid, h.xmin FROM tree JOIN pg_inherits h ON inhparent = id) \
    SELECT ARRAY(SELECT DISTINCT link::text::oid FROM (SELECT link FROM tree UNION ALL \
    SELECT c.xmin FROM unnest($2::oid[]) sent (id) \
    JOIN pg_class c ON c.oid = coalesce(pg_partition_root(sent.id)::oid, sent.id) \
    WHERE sent.id NOT IN (SELECT id FROM tree)) links WHERE age(link) >= 0)";

#[derive(Default)]
pub(super) struct Attachments {
    /// The result of [`LINKS`], which holds for the commits before `checked_lsn`.
    links: Option<Vec<u32>>,
    checked_lsn: u64,
    is_affected: bool,
    /// The partitions in the stream that no reload corrects once they are detached.
    watched: BTreeSet<u32>,
    /// The oldest and the newest transaction id in the stream so far.
    seen: Option<(u32, u32)>,
}

impl Attachments {
    /// Makes the stream restart where this partition is detached.
    pub(super) fn watch(&mut self, partition: u32) {
        if self.watched.insert(partition) {
            self.links = None;
        }
    }

    /// Returns whether the transaction that begins needs a new stream. The first one never does,
    /// so every stream makes progress.
    pub(super) async fn needs_restart(
        &mut self,
        session: &Session,
        tables: &[PublishedTable],
        commit_lsn: u64,
        xid: u32,
    ) -> Result<bool, ConnectorError> {
        let Some((oldest, newest)) = self.seen else {
            self.seen = Some((xid, xid));
            self.is_affected = tables.iter().any(|one| one.table.is_partitioned)
                && session.query_value(IS_AFFECTED, &[]).await?;
            if self.is_affected {
                self.checked_lsn = log_end(session).await?;
            }
            return Ok(false);
        };
        if !self.is_affected {
            return Ok(false);
        }
        let has_caught_up = commit_lsn >= self.checked_lsn;
        if has_caught_up {
            // In this order, the links include all that a commit before the position could use.
            self.checked_lsn = log_end(session).await?;
            self.links = None;
        }
        if self.links.is_none() {
            let watched: Vec<String> = self.watched.iter().map(u32::to_string).collect();
            let watched = format!("{{{}}}", watched.join(","));
            self.links = Some(session.query_value(LINKS, &[&oid_array(tables), &watched]).await?);
        }
        let oldest = if precedes(xid, oldest) { xid } else { oldest };
        let newest = if precedes(newest, xid) { xid } else { newest };
        self.seen = Some((oldest, newest));
        // The stream omits the ids of subtransactions, so every id in the range counts. So does a
        // later one, except in a backlog, where that would restart at every transaction.
        let span = if has_caught_up { u32::MAX / 2 } else { newest.wrapping_sub(oldest) };
        Ok(self.links.iter().flatten().any(|link| link.wrapping_sub(oldest) <= span))
    }
}

async fn log_end(session: &Session) -> Result<u64, ConnectorError> {
    let lsn: PgLsn = session.query_value("SELECT pg_current_wal_flush_lsn()", &[]).await?;
    Ok(lsn.into())
}

/// Compares transaction ids, which wrap around.
fn precedes(xid: u32, other: u32) -> bool {
    xid.wrapping_sub(other) > u32::MAX / 2
}
