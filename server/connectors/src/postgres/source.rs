//! The PostgreSQL source: the existing rows of some tables, then their changes in commit order.
//!
//! The checkpoint decides what is published next. The slot only retains the log: it is advanced to
//! committed checkpoints, and may fall back when PostgreSQL restarts or fails over.

use std::time::Duration;

use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_core::tasks::connectors::{Gap, SourceTable};
use tokio::time::timeout;

use super::baseline::Baseline;
use super::checkpoint::{Checkpoint, SnapshotProgress, TableIdentity, TableProgress};
use super::cursor::{Cursor, Origin};
use super::followed_partitions::FollowedPartitions;
use super::publication::Publication;
use super::published_table::{PublishedTable, identify};
use super::reload;
use super::replication::Replication;
use super::session::{Database, Session};
use super::slot::{Slot, check_wal_level};
use super::snapshot::SnapshotReader;
use super::source_config::{PostgresSourceConfig, WantedTable};
use super::upgrade::follow_upgrade;
use crate::batch::{CHECKPOINT_BYTES_MAX, SourceBatch};
use crate::changes::Changes;
use crate::connector::{Connector, ConnectorFuture, ConnectorIdentity};
use crate::environment::Environment;
use crate::error::ConnectorError;

/// The time for which added tables wait for older transactions, before the status says so.
const BARRIER_WAIT: Duration = Duration::from_secs(2);
/// The time for which a new slot waits for running transactions, before the status says so.
const SLOT_WAIT: Duration = Duration::from_secs(20);
const HAS_PASSED: &str = "SELECT pg_snapshot_xmin(pg_current_snapshot()) > $1::xid8";

pub(crate) struct PostgresSource {
    origin: Origin,
    /// A transaction id from after the added tables had entered the publication.
    barrier: Option<String>,
    /// Absent at first, and after an error.
    cursor: Option<Cursor>,
    /// The gap that an operator has accepted, until the source has passed it.
    accepted: Option<Gap>,
    /// Whether the checkpoint no longer allows an upgrade, after an accepted gap (rule F6j).
    has_ruled_out_upgrade: bool,
    /// The start for which PostgreSQL is still creating the slot.
    starting: Option<PendingStart>,
}

/// The tables of a first checkpoint. A new attempt to create their slot would wait for newer
/// transactions, so the first one continues while the source reports its wait.
struct PendingStart {
    slot: ConnectorFuture<'static, u64>,
    tables: Vec<PublishedTable>,
    identities: Vec<Option<TableIdentity>>,
    baselines: Vec<Baseline>,
}

impl PostgresSource {
    pub(crate) fn new(
        config: PostgresSourceConfig,
        identity: &ConnectorIdentity,
        environment: Environment,
    ) -> Self {
        let tables = config.wanted_tables();
        let database = Database {
            url: config.url,
            password_secret: config.password_secret,
            ca_pem: config.ca_pem,
            application_name: format!("sprawl {}", identity.name),
            environment,
        };
        let slot = Slot::new(identity, config.slot, config.publication);
        let origin = Origin { database, slot, tables, takes_snapshots: config.snapshot };
        Self {
            origin,
            barrier: None,
            cursor: None,
            accepted: None,
            has_ruled_out_upgrade: false,
            starting: None,
        }
    }

    /// Reads a batch, or starts tables anew if it meets the accepted gap (rule F6h).
    async fn read_past_gap(&mut self, checkpoint: &[u8]) -> Result<Changes, ConnectorError> {
        if self.starting.is_some() && !checkpoint.is_empty() {
            let position = self.create_slot().await?;
            return self.pass_gap(checkpoint, position);
        }
        let error = match self.read_batch(checkpoint).await {
            Ok(changes) => {
                // The cause is gone if the source has caught up. Another gap needs its own consent.
                if !changes.batch.has_more && changes.batch.lag_bytes == 0 {
                    self.accepted = None;
                }
                return Ok(changes);
            }
            Err(error) => error,
        };
        let ConnectorError::Fatal { gap: found, .. } = error else { return Err(error) };
        let position = match self.accepted.filter(|gap| found == Some(*gap)) {
            // After a crash, the new slot must not pass for one that `pg_upgrade` has kept.
            Some(Gap::AllTables) if !self.has_ruled_out_upgrade => {
                self.has_ruled_out_upgrade = true;
                let earlier = Checkpoint::decode(checkpoint)?;
                return Ok(without_messages(Checkpoint { server_version: None, ..earlier }));
            }
            Some(Gap::AllTables) => self.restart_all().await?,
            Some(Gap::SomeTables) => self.restart_tables(Checkpoint::decode(checkpoint)?).await?,
            None => return Err(error),
        };
        self.pass_gap(checkpoint, position)
    }

    /// Continues at a position after the accepted gap, in place of `checkpoint`.
    fn pass_gap(
        &mut self,
        checkpoint: &[u8],
        mut position: Checkpoint,
    ) -> Result<Changes, ConnectorError> {
        self.keep_events(&Checkpoint::decode(checkpoint)?, &mut position);
        self.accepted = None;
        Ok(without_messages(position))
    }

    /// Cancels the second snapshot of insert-only tables without a key. It could not tell which
    /// rows are published, and would replace the events that the table no longer has.
    fn keep_events(&self, earlier: &Checkpoint, position: &mut Checkpoint) {
        for wanted in self.origin.tables.iter().filter(|one| one.is_insert_only) {
            let known = earlier.tables.get(&wanted.id);
            if known.is_some_and(|table| table.key.is_empty() && !table.is_loading()) {
                let progress = position.table_mut(&wanted.id);
                progress.snapshot = None;
                progress.load_lsn = None;
            }
        }
    }

    async fn restart_all(&mut self) -> Result<Checkpoint, ConnectorError> {
        self.release().await?;
        self.create_slot().await
    }

    /// Adds the tables again that have not been published without a pause.
    async fn restart_tables(
        &mut self,
        mut position: Checkpoint,
    ) -> Result<Checkpoint, ConnectorError> {
        let Origin { database, slot, tables, .. } = &self.origin;
        let session = database.connect_source().await?;
        let tables = PublishedTable::describe_all(&session, slot.publication(), tables).await?;
        let identities = identify(&session, slot.publication(), &tables).await?;
        drop(session);
        for (table, identity) in tables.iter().zip(identities) {
            if identity.is_none() || position.table_mut(&table.id).identity != identity {
                position.tables.remove(&table.id);
            }
        }
        self.apply_edit(position).await
    }

    async fn read_batch(&mut self, checkpoint: &[u8]) -> Result<Changes, ConnectorError> {
        if checkpoint.is_empty() {
            return self.create_slot().await.map(without_messages);
        }
        let mut cursor = match self.cursor.take().filter(|cursor| cursor.returned == checkpoint) {
            Some(cursor) => cursor,
            None => {
                let position = Checkpoint::decode(checkpoint)?;
                let wanted = &self.origin.tables;
                let has_all = wanted.iter().all(|one| position.tables.contains_key(&one.id));
                if !has_all || position.tables.len() != wanted.len() {
                    return self.apply_edit(position).await.map(without_messages);
                }
                let is_edited = |one: &WantedTable| {
                    position.tables[&one.id].selection != one.selection.digest()
                };
                if wanted.iter().any(is_edited) {
                    return self.apply_selections(position).await.map(without_messages);
                }
                Cursor::open(&self.origin, position).await?
            }
        };
        let changes = cursor.read(&self.origin).await?;
        self.cursor = Some(cursor);
        Ok(changes)
    }

    /// Returns the first checkpoint. Once it is committed, a missing slot is an error.
    async fn create_slot(&mut self) -> Result<Checkpoint, ConnectorError> {
        let mut start = match self.starting.take() {
            Some(start) => start,
            None => Self::prepare_start(&self.origin).await?,
        };
        let Ok(created) = timeout(SLOT_WAIT, &mut start.slot).await else {
            self.starting = Some(start);
            let reason = "the new replication slot waits for running transactions to end";
            return Err(ConnectorError::retryable(reason));
        };
        let lsn = created?;
        let mut position = Checkpoint::default();
        position.advance(lsn);
        self.start_tables(&mut position, start.tables, start.identities, start.baselines, lsn);
        Ok(position)
    }

    /// Checks and publishes the tables.
    async fn prepare_start(origin: &Origin) -> Result<PendingStart, ConnectorError> {
        let Origin { database, slot, tables, .. } = origin;
        let session = database.connect_source().await?;
        let tables = PublishedTable::describe_all(&session, slot.publication(), tables).await?;
        check_wal_level(&session).await?;
        // A slot that no stream can read would only retain the log.
        Replication::connect(database, &session).await?.close().await?;
        slot.prepare(&session, &tables).await?;
        let identities = require_published(&session, slot, &tables).await?;
        let baselines = Baseline::read_all(origin, &session, &tables).await?;
        let slot = slot.clone();
        let slot = Box::pin(async move { slot.create(&session).await });
        Ok(PendingStart { slot, tables, identities, baselines })
    }

    /// Returns a checkpoint with the tables of the options. A table enters the publication before
    /// that checkpoint is committed, and leaves it afterwards, so none in a checkpoint has a gap.
    async fn apply_edit(&mut self, mut position: Checkpoint) -> Result<Checkpoint, ConnectorError> {
        let Origin { database, slot, tables, .. } = &self.origin;
        let session = database.connect_source().await?;
        let lsn = slot.verify_exists(&session).await?.log_end;
        let mut tables = PublishedTable::describe_all(&session, slot.publication(), tables).await?;
        position.tables.retain(|id, _| tables.iter().any(|one| one.id == *id));
        if slot.owns_publication() {
            position.removed = Publication(slot.publication()).members(&session).await?;
            position.removed.retain(|oid| tables.iter().all(|one| one.table.oid != *oid));
        }
        tables.retain(|one| !position.tables.contains_key(&one.id));
        if tables.is_empty() {
            return Ok(position);
        }
        if slot.owns_publication() {
            Publication(slot.publication()).include(&session, &tables, slot.may_split).await?;
        }
        let identities = require_published(&session, slot, &tables).await?;
        let baselines = Baseline::read_all(&self.origin, &session, &tables).await?;
        self.await_older_transactions(&session).await?;
        self.start_tables(&mut position, tables, identities, baselines, lsn);
        Ok(position)
    }

    /// Gives the publication the edited columns and rows. The tables keep their pending changes.
    async fn apply_selections(
        &mut self,
        mut position: Checkpoint,
    ) -> Result<Checkpoint, ConnectorError> {
        let Origin { database, slot, tables, takes_snapshots } = &self.origin;
        let session = database.connect_source().await?;
        slot.verify_exists(&session).await?;
        follow_upgrade(&session, slot, tables, &mut position).await?;
        let mut tables = PublishedTable::describe_all(&session, slot.publication(), tables).await?;
        tables.retain(|one| position.tables[&one.id].selection != one.selection.digest());
        let earlier = identify(&session, slot.publication(), &tables).await?;
        Publication(slot.publication()).include(&session, &tables, slot.may_split).await?;
        let identities = require_published(&session, slot, &tables).await?;
        for (index, table) in tables.iter().enumerate() {
            let progress = position.table_mut(&table.id);
            progress.selection = table.selection.digest();
            // The table had left the publication, which its old identity lets the cursor report.
            if progress.identity.is_some() && earlier[index] != progress.identity {
                continue;
            }
            progress.identity = identities[index];
            progress.fingerprint = None;
            if table.is_insert_only {
                continue;
            }
            if *takes_snapshots {
                reload::start(&session, progress).await?;
            } else {
                progress.needs_report = true;
            }
        }
        Ok(position)
    }

    /// The log omits what a transaction wrote before its table was published, so the snapshot must
    /// begin after that transaction has ended.
    async fn await_older_transactions(&mut self, session: &Session) -> Result<(), ConnectorError> {
        let barrier: String = match self.barrier.take() {
            Some(barrier) => barrier,
            None => session.query_value("SELECT pg_current_xact_id()::text", &[]).await?,
        };
        if session.wait_until(HAS_PASSED, &barrier, BARRIER_WAIT).await? {
            return Ok(());
        }
        let reason = format!("the added tables wait for the transactions before {barrier} to end");
        self.barrier = Some(barrier);
        Err(ConnectorError::retryable(reason))
    }

    fn start_tables(
        &self,
        position: &mut Checkpoint,
        tables: Vec<PublishedTable>,
        identities: Vec<Option<TableIdentity>>,
        baselines: Vec<Baseline>,
        lsn: u64,
    ) {
        for ((PublishedTable { id, table, selection, .. }, identity), baseline) in
            tables.into_iter().zip(identities).zip(baselines)
        {
            let progress = TableProgress {
                snapshot: self.origin.takes_snapshots.then(SnapshotProgress::default),
                load_lsn: self.origin.takes_snapshots.then_some(lsn),
                overlap: baseline.overlap,
                key: table.key_signature(),
                identity,
                publication: None,
                fingerprint: baseline.fingerprint,
                reload: None,
                needs_report: false,
                selection: selection.digest(),
                partitions: FollowedPartitions::default(),
            };
            position.tables.insert(id, progress);
        }
        position.condense();
    }
}

impl Connector for PostgresSource {
    fn read<'a>(&'a mut self, checkpoint: &'a [u8]) -> ConnectorFuture<'a, Changes> {
        Box::pin(async move {
            let result = self.read_past_gap(checkpoint).await.and_then(check_size);
            // A change of a table that stops the source may also stop the application's writes.
            if matches!(result, Err(ConnectorError::Fatal { .. })) && !checkpoint.is_empty() {
                // An unreadable checkpoint is fatal even if the database is unreachable.
                Checkpoint::decode(checkpoint)?;
                self.protect().await?;
            }
            result
        })
    }

    fn set_feature_level(&mut self, level: u32) {
        self.origin.slot.may_split = level >= SAFE_DEFAULTS_LEVEL;
    }

    fn accept_gap(&mut self, gap: Gap) {
        self.accepted = Some(gap);
    }

    fn describe_tables(&mut self) -> ConnectorFuture<'_, Vec<Option<SourceTable>>> {
        let origin = &self.origin;
        Box::pin(async move {
            let session = origin.database.connect_source().await?;
            let mut tables = Vec::new();
            for wanted in &origin.tables {
                let table =
                    PublishedTable::describe(&session, origin.slot.publication(), wanted).await;
                tables.push(table.ok().map(|table| table.description));
            }
            Ok(tables)
        })
    }

    fn protect(&mut self) -> ConnectorFuture<'_, Option<u64>> {
        let Origin { database, slot, .. } = &self.origin;
        Box::pin(async move {
            let session = database.connect_source().await?;
            slot.protect(&session).await?;
            SnapshotReader::give_way(&session).await?;
            // A partition that cannot be added fails no statement. The next read reports it.
            drop(slot.add_new_partitions(&session).await);
            slot.lag(&session).await
        })
    }

    fn confirm<'a>(&'a mut self, checkpoint: &'a [u8]) -> ConnectorFuture<'a, ()> {
        if let Some(cursor) = self.cursor.as_ref().filter(|cursor| cursor.returned == checkpoint) {
            cursor.confirm();
        }
        Box::pin(async { Ok(()) })
    }

    fn release(&mut self) -> ConnectorFuture<'_, ()> {
        self.cursor = None;
        self.starting = None;
        let Origin { database, slot, .. } = &self.origin;
        Box::pin(async move { slot.drop_all(&database.connect_source().await?).await })
    }
}

/// Like [`identify`], and fails unless the publication includes all changes of every table.
async fn require_published(
    session: &Session,
    slot: &Slot,
    tables: &[PublishedTable],
) -> Result<Vec<Option<TableIdentity>>, ConnectorError> {
    let identities = identify(session, slot.publication(), tables).await?;
    let Some(index) = identities.iter().position(Option::is_none) else { return Ok(identities) };
    Err(ConnectorError::fatal(format!(
        "publication \"{}\" must publish insert, update, delete and truncate of table {} under \
         that name; a partitioned table needs publish_via_partition_root",
        slot.publication(),
        tables[index].table.quoted
    )))
}

/// Fails if the node would reject the checkpoint, which no retry changes.
fn check_size(changes: Changes) -> Result<Changes, ConnectorError> {
    let bytes = changes.batch.checkpoint.len();
    if bytes <= CHECKPOINT_BYTES_MAX {
        return Ok(changes);
    }
    Err(ConnectorError::fatal(format!(
        "the names and primary keys of the tables need a checkpoint of {bytes} bytes, and the \
         limit is {CHECKPOINT_BYTES_MAX}; move some tables to another connector"
    )))
}

fn without_messages(position: Checkpoint) -> Changes {
    let checkpoint = position.encode();
    let batch = SourceBatch { checkpoint, has_more: true, ..SourceBatch::default() };
    Changes { batch, ..Changes::default() }
}
