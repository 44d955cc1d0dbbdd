//! The table for the records of inserted messages, which commit with their rows (rule F7d).

use std::collections::BTreeSet;

use super::session::Session;
use super::table::{Identifier, quote};
use crate::batch::SinkBatch;
use crate::error::ConnectorError;

/// The rows of one connector in the table `sprawl_sink_progress`.
pub(super) struct InsertProgress {
    table: String,
    connector: u64,
}

impl InsertProgress {
    pub(super) fn new(schema: &Identifier, connector: u64) -> Self {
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
        let record = batch.insert_record(self.connector);
        let mut stored = Vec::<i64>::new();
        for row in session.query(&sql, &[&record.key.to_string()]).await? {
            stored.extend(row.try_get::<_, Vec<i64>>(0)?);
        }
        Ok(record.inserted(&stored))
    }

    /// Stores the inserted offsets of the batch, in the open transaction.
    pub(super) async fn store(
        &self,
        session: &Session,
        batch: &SinkBatch,
        offsets: &BTreeSet<u64>,
    ) -> Result<(), ConnectorError> {
        let record = batch.insert_record(self.connector);
        let written: Vec<_> = record.to_stored(offsets).iter().map(i64::to_string).collect();
        let sql = format!(
            "INSERT INTO {} (connector, written) VALUES ($1::int8, $2::int8[]) \
             ON CONFLICT (connector) DO UPDATE SET written = EXCLUDED.written",
            self.table
        );
        session
            .query(&sql, &[&record.key.to_string(), &format!("{{{}}}", written.join(","))])
            .await?;
        Ok(())
    }
}
