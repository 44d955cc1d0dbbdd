//! The record of inserted messages, which commits together with their rows (rule F7d).
//!
//! A node repeats only its latest batch, so one row per connector is enough.

use std::collections::BTreeSet;

use sprawl_core::ids::IdHash;

use super::session::Session;
use super::table::{Identifier, quote};
use crate::batch::{SinkBatch, SinkMessage};
use crate::error::ConnectorError;

/// The row of one connector in the table `sprawl_sink_progress`.
pub(super) struct InsertProgress {
    table: String,
    connector: String,
}

impl InsertProgress {
    pub(super) fn new(schema: &Identifier, connector: String) -> Self {
        Self { table: format!("{}.sprawl_sink_progress", quote(schema.as_str())), connector }
    }

    /// Creates the table if it is missing. `IF NOT EXISTS` would need `CREATE` in any case.
    pub(super) async fn prepare(&self, session: &Session) -> Result<(), ConnectorError> {
        let table = &self.table;
        if session.query_value("SELECT to_regclass($1) IS NOT NULL", &[table]).await? {
            return Ok(());
        }
        let sql = format!("CREATE TABLE {table} (connector bigint PRIMARY KEY, written bigint[])");
        let created = session.run(&sql).await;
        created.map_err(|why| ConnectorError::retryable(format!("mode insert needs {sql}: {why}")))
    }

    /// Returns the offsets of the batch that earlier attempts have inserted.
    pub(super) async fn read(
        &self,
        session: &Session,
        batch: &SinkBatch,
    ) -> Result<BTreeSet<u64>, ConnectorError> {
        let sql = format!("SELECT written FROM {} WHERE connector = $1::int8", self.table);
        let mut written = BTreeSet::new();
        for row in session.query(&sql, &[&self.connector]).await? {
            written.extend(row.try_get::<_, Vec<i64>>(0)?);
        }
        let found = batch.messages.iter().filter(|one| written.contains(&fingerprint(batch, one)));
        Ok(found.map(|message| message.offset).collect())
    }

    /// Stores the inserted offsets of the batch, in the open transaction.
    pub(super) async fn store(
        &self,
        session: &Session,
        batch: &SinkBatch,
        offsets: &BTreeSet<u64>,
    ) -> Result<(), ConnectorError> {
        let written = batch.messages.iter().filter(|one| offsets.contains(&one.offset));
        let written: Vec<_> = written.map(|one| fingerprint(batch, one).to_string()).collect();
        let sql = format!(
            "INSERT INTO {} (connector, written) VALUES ($1::int8, $2::int8[]) \
             ON CONFLICT (connector) DO UPDATE SET written = EXCLUDED.written",
            self.table
        );
        session.query(&sql, &[&self.connector, &format!("{{{}}}", written.join(","))]).await?;
        Ok(())
    }
}

/// Identifies a message. The time is part of it, because a restored topic uses offsets again.
fn fingerprint(batch: &SinkBatch, message: &SinkMessage) -> i64 {
    let position = format!("{} {} {}", batch.partition, message.offset, message.timestamp_ms);
    IdHash::of(position.as_bytes()).0 as i64
}
