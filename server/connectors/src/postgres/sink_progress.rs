//! The table for the records of inserted messages, which commit with their rows (rule F7d).
//! One more row has the sink's checkpoint, to which it goes back after a loss (rule F7g).

use std::collections::BTreeSet;

use bytes::Bytes;

use super::session::Session;
use super::table::{Identifier, quote};
use crate::batch::SinkBatch;
use crate::error::ConnectorError;

/// Stands for the checkpoint in the key of a row. No partition has a series with this number.
const CHECKPOINT_SERIES: u64 = 1 << 63;

/// The rows of one connector in the table `sprawl_sink_progress`.
pub(super) struct InsertProgress {
    table: String,
    connector: u64,
}

impl InsertProgress {
    pub(super) fn new(schema: &Identifier, connector: u64) -> Self {
        Self { table: format!("{}.sprawl_sink_progress", quote(schema.as_str())), connector }
    }

    /// Returns the quoted name of the table.
    pub(super) fn table(&self) -> &str {
        &self.table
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
        let record = batch.insert_record(self.connector);
        Ok(record.inserted(&self.read_row(session, record.key).await?))
    }

    /// Stores the inserted offsets of the batch, in the open transaction.
    pub(super) async fn store(
        &self,
        session: &Session,
        batch: &SinkBatch,
        offsets: &BTreeSet<u64>,
    ) -> Result<(), ConnectorError> {
        let record = batch.insert_record(self.connector);
        self.store_row(session, record.key, &record.to_stored(offsets)).await
    }

    /// Returns the id of the sink's latest transaction, and the checkpoint that preceded it.
    pub(super) async fn read_checkpoint(
        &self,
        session: &Session,
    ) -> Result<Option<(i64, Bytes)>, ConnectorError> {
        let stored = self.read_row(session, self.checkpoint_key()).await?;
        let [xid, length, words @ ..] = &stored[..] else { return Ok(None) };
        let mut bytes: Vec<u8> = words.iter().flat_map(|word| word.to_be_bytes()).collect();
        bytes.truncate(usize::try_from(*length).unwrap_or_default());
        Ok(Some((*xid, bytes.into())))
    }

    /// Stores a checkpoint in the open transaction, whose id is `xid`.
    pub(super) async fn store_checkpoint(
        &self,
        session: &Session,
        xid: i64,
        checkpoint: &[u8],
    ) -> Result<(), ConnectorError> {
        let mut stored = vec![xid, (checkpoint.len() as u64).cast_signed()];
        for chunk in checkpoint.chunks(size_of::<i64>()) {
            let mut word = [0; size_of::<i64>()];
            word[..chunk.len()].copy_from_slice(chunk);
            stored.push(i64::from_be_bytes(word));
        }
        self.store_row(session, self.checkpoint_key(), &stored).await
    }

    fn checkpoint_key(&self) -> i64 {
        (self.connector ^ CHECKPOINT_SERIES).cast_signed()
    }

    async fn read_row(&self, session: &Session, key: i64) -> Result<Vec<i64>, ConnectorError> {
        let sql = format!("SELECT written FROM {} WHERE connector = $1::int8", self.table);
        match session.query(&sql, &[&key.to_string()]).await?.pop() {
            Some(row) => Ok(row.try_get(0)?),
            None => Ok(Vec::new()),
        }
    }

    async fn store_row(
        &self,
        session: &Session,
        key: i64,
        values: &[i64],
    ) -> Result<(), ConnectorError> {
        let values: Vec<_> = values.iter().map(i64::to_string).collect();
        let sql = format!(
            "INSERT INTO {} (connector, written) VALUES ($1::int8, $2::int8[]) \
             ON CONFLICT (connector) DO UPDATE SET written = EXCLUDED.written",
            self.table
        );
        session.query(&sql, &[&key.to_string(), &format!("{{{}}}", values.join(","))]).await?;
        Ok(())
    }
}
