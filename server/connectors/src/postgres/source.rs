//! The PostgreSQL source: a table's existing rows, then its changes in commit order.
//!
//! The checkpoint decides what is published next. The slot only retains the log: it is advanced to
//! committed checkpoints, and may fall back when PostgreSQL restarts.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::change::BatchBuilder;
use super::checkpoint::{Checkpoint, SnapshotProgress};
use super::log_reader::{LogProgress, LogReader};
use super::session::{Database, Session};
use super::slot::Slot;
use super::snapshot::SnapshotReader;
use super::table::{Identifier, Table};
use super::url::PostgresUrl;
use crate::batch::SourceBatch;
use crate::connector::{Connector, ConnectorFuture, ConnectorIdentity};
use crate::environment::Environment;
use crate::error::ConnectorError;
use crate::secrets::SecretName;
use crate::tls::CaPem;

/// The time between checkpoints while only other tables change. They let the slot release the log.
const IDLE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
/// The time between checks that the source does not get in the way of the application.
const PROTECT_INTERVAL: Duration = Duration::from_secs(1);

/// The options of a PostgreSQL source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PostgresSourceConfig {
    pub(crate) url: PostgresUrl,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) password_secret: Option<SecretName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ca_pem: Option<CaPem>,
    #[serde(default = "Identifier::default_schema")]
    schema: Identifier,
    table: Identifier,
    #[serde(default = "default_snapshot")]
    snapshot: bool,
}

fn default_snapshot() -> bool {
    true
}

pub(crate) struct PostgresSource {
    config: PostgresSourceConfig,
    database: Database,
    slot: Slot,
    /// Absent at first, and after an error.
    cursor: Option<Cursor>,
}

/// Open sessions, and their position.
struct Cursor {
    /// The session for short statements.
    control: Session,
    /// The session for `reader`.
    bulk: Session,
    table: Table,
    reader: Option<Reader>,
    /// The position after the last returned message. It may be ahead of `returned` by changes of
    /// other tables.
    position: Checkpoint,
    /// The last returned checkpoint, and the time at which it was new.
    returned: Vec<u8>,
    returned_at: Instant,
    protected_at: Instant,
    log_end: u64,
}

enum Reader {
    Snapshot(SnapshotReader),
    Log(LogReader),
}

impl PostgresSource {
    pub(crate) fn new(
        config: PostgresSourceConfig,
        identity: &ConnectorIdentity,
        environment: Environment,
    ) -> Self {
        let database = Database {
            url: config.url.clone(),
            password_secret: config.password_secret.clone(),
            ca_pem: config.ca_pem.clone(),
            application_name: format!("sprawl {}", identity.name),
            environment,
        };
        Self { config, database, slot: Slot::new(identity), cursor: None }
    }

    async fn read_batch(&mut self, checkpoint: &[u8]) -> Result<SourceBatch, ConnectorError> {
        if checkpoint.is_empty() {
            return self.create_slot().await;
        }
        let mut cursor = match self.cursor.take().filter(|cursor| cursor.returned == checkpoint) {
            Some(cursor) => cursor,
            None => self.open_cursor(checkpoint).await?,
        };
        if cursor.protected_at.elapsed() >= PROTECT_INTERVAL {
            self.slot.protect(&cursor.control).await?;
            if cursor.position.snapshot.is_some() {
                SnapshotReader::give_way(&cursor.control).await?;
            }
            cursor.protected_at = Instant::now();
        }
        if cursor.reader.is_none() {
            self.start_reader(&mut cursor).await?;
        }
        let batch = cursor.read().await?;
        self.cursor = Some(cursor);
        Ok(batch)
    }

    async fn protect_database(&self) -> Result<Option<u64>, ConnectorError> {
        let session = self.database.connect().await?;
        self.slot.protect(&session).await?;
        SnapshotReader::give_way(&session).await?;
        self.slot.lag(&session).await
    }

    /// Returns the first checkpoint. Once it is committed, a missing slot is an error.
    async fn create_slot(&self) -> Result<SourceBatch, ConnectorError> {
        let session = self.database.connect().await?;
        let table = self.describe(&session).await?;
        let (lsn, key) = (self.slot.create(&session, &table).await?, table.key_signature());
        let snapshot = self.config.snapshot.then(SnapshotProgress::default);
        let checkpoint = Checkpoint { lsn, snapshot, key, ..Checkpoint::default() }.encode();
        Ok(SourceBatch { checkpoint, has_more: true, ..SourceBatch::default() })
    }

    async fn open_cursor(&self, checkpoint: &[u8]) -> Result<Cursor, ConnectorError> {
        let position = Checkpoint::decode(checkpoint)?;
        let (control, bulk) = (self.database.connect().await?, self.database.connect().await?);
        self.slot.protect(&control).await?;
        // A row security policy then causes an error instead of hiding rows.
        control.run("SET row_security = off").await?;
        // A query lasts until the node has committed all of its rows.
        bulk.run("SET row_security = off; SET statement_timeout = 0").await?;
        Ok(Cursor {
            table: self.describe_at(&control, &position).await?,
            control,
            bulk,
            reader: None,
            log_end: position.lsn,
            position,
            returned: checkpoint.to_vec(),
            returned_at: Instant::now(),
            protected_at: Instant::now(),
        })
    }

    /// Starts the snapshot, or a query for changes if the log has grown.
    async fn start_reader(&self, cursor: &mut Cursor) -> Result<(), ConnectorError> {
        let Cursor { control, bulk, table, position, .. } = cursor;
        let committed = Checkpoint::decode(&cursor.returned)?.lsn;
        cursor.log_end = self.slot.verify(control, table, committed).await?;
        if position.snapshot.is_some() {
            cursor.reader =
                Some(Reader::Snapshot(SnapshotReader::begin(bulk, table, position).await?));
        } else if cursor.log_end > position.lsn {
            *table = self.describe_at(control, position).await?;
            // Otherwise the query could return nothing but changes that are already published.
            self.slot.advance(control, committed).await?;
            let reader = LogReader::start(bulk, &self.slot, cursor.log_end).await?;
            cursor.reader = Some(Reader::Log(reader));
        }
        Ok(())
    }

    /// Describes the table, and checks that its changes can be published. Publishing a table
    /// without a replica identity would make PostgreSQL refuse the application's updates.
    async fn describe(&self, session: &Session) -> Result<Table, ConnectorError> {
        let table = Table::describe(session, &self.config.schema, &self.config.table).await?;
        if table.logs_primary_key && !table.key_columns().any(|column| column.is_generated) {
            return Ok(table);
        }
        Err(ConnectorError::fatal(format!(
            "table {} needs a primary key that is neither deferrable nor generated, and REPLICA \
             IDENTITY DEFAULT or FULL",
            table.quoted
        )))
    }

    /// Like [`Self::describe`], and checks that the table still has the checkpoint's key. Messages
    /// with another key would not replace or delete the earlier ones.
    async fn describe_at(
        &self,
        session: &Session,
        checkpoint: &Checkpoint,
    ) -> Result<Table, ConnectorError> {
        let table = self.describe(session).await?;
        if table.key_signature() == checkpoint.key {
            return Ok(table);
        }
        Err(ConnectorError::fatal(format!(
            "the primary key of table {} has changed from ({}) to ({}); delete the connector and \
             create it again",
            table.quoted,
            checkpoint.key.join(", "),
            table.key_signature().join(", "),
        )))
    }

    async fn confirm_checkpoint(&mut self, checkpoint: &[u8]) -> Result<(), ConnectorError> {
        // Advancing decodes the log again, so it waits until the current query is exhausted.
        if let Some(cursor) = self.cursor.take_if(|cursor| cursor.reader.is_none()) {
            self.slot.advance(&cursor.control, Checkpoint::decode(checkpoint)?.lsn).await?;
            self.cursor = Some(cursor);
        }
        Ok(())
    }
}

impl Cursor {
    async fn read(&mut self) -> Result<SourceBatch, ConnectorError> {
        let Self { control, bulk, table, position, .. } = self;
        let mut batch = BatchBuilder::default();
        let (is_exhausted, has_more) = match &mut self.reader {
            Some(Reader::Snapshot(reader)) => {
                reader.fill(bulk, table, position, &mut batch).await?;
                (position.snapshot.is_none(), true)
            }
            Some(Reader::Log(reader)) => {
                let progress = reader.fill(control, table, position, &mut batch).await?;
                (progress != LogProgress::BatchFull, progress != LogProgress::CaughtUp)
            }
            None => (true, false),
        };
        if is_exhausted {
            self.reader = None;
        }
        let is_due = self.returned_at.elapsed() >= IDLE_CHECKPOINT_INTERVAL;
        if has_more || is_due || !batch.messages.is_empty() {
            self.returned = self.position.encode();
            self.returned_at = Instant::now();
        }
        Ok(SourceBatch {
            messages: batch.messages,
            checkpoint: self.returned.clone(),
            has_more,
            lag_bytes: self.log_end.saturating_sub(self.position.lsn),
        })
    }
}

impl Connector for PostgresSource {
    fn read<'a>(&'a mut self, checkpoint: &'a [u8]) -> ConnectorFuture<'a, SourceBatch> {
        Box::pin(async move {
            let result = self.read_batch(checkpoint).await;
            // A change of the table that stops the source may also stop the application's writes.
            if matches!(result, Err(ConnectorError::Fatal { .. })) && !checkpoint.is_empty() {
                // An unreadable checkpoint is fatal even if the database is unreachable.
                Checkpoint::decode(checkpoint)?;
                self.protect_database().await?;
            }
            result
        })
    }

    fn protect(&mut self) -> ConnectorFuture<'_, Option<u64>> {
        Box::pin(self.protect_database())
    }

    fn confirm<'a>(&'a mut self, checkpoint: &'a [u8]) -> ConnectorFuture<'a, ()> {
        Box::pin(self.confirm_checkpoint(checkpoint))
    }

    fn release(&mut self) -> ConnectorFuture<'_, ()> {
        self.cursor = None;
        Box::pin(async { self.slot.drop_all(&self.database.connect().await?).await })
    }
}
