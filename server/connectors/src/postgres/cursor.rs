//! The open connections of a source, which read the pending snapshots and then the log.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::tasks::connectors::{SourceTable, Timeline};
use tokio::time::Instant;
use tokio_postgres::types::PgLsn;

use super::change::{BatchBuilder, ChangeContext};
use super::checkpoint::Checkpoint;
use super::fingerprint::{Fingerprint, Impact};
use super::followed_partitions::PartitionChanges;
use super::log_reader::{LogProgress, LogReader};
use super::publication::Publication;
use super::published_table::{PublishedTable, catalog_version, identify, publication_version};
use super::reload;
use super::replication::{Replication, unexpected};
use super::row_id::RowId;
use super::session::{Database, Session, timed_for};
use super::slot::{ServerState, Slot};
use super::snapshot::SnapshotReader;
use super::source_config::WantedTable;
use super::stream::ChangeStream;
use super::upgrade::follow_upgrade;
use crate::batch::SourceBatch;
use crate::changes::Changes;
use crate::error::ConnectorError;

/// The time between checkpoints while only other tables change. They let the slot release the log.
const IDLE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
/// The time between checks of the slot and the tables, and that the source does not get in the way
/// of the application.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time without an answer after which a connection counts as lost.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The time after which a stream that must not confirm positions is closed, to advance the slot.
const UNCONFIRMED_STREAM_AGE_MAX: Duration = Duration::from_secs(60);

const LOG_END: &str = "SELECT pg_current_wal_insert_lsn()";

const LATE_PARTITION: &str = "a new partition was written before the source could publish it; its \
    rows are loaded, but the topic may lack events, such as those of a row that was inserted and \
    deleted meanwhile; create partitions ahead of their use";

/// The parts of a source that never change.
pub(super) struct Origin {
    pub(super) database: Database,
    pub(super) slot: Slot,
    pub(super) tables: Vec<WantedTable>,
    pub(super) takes_snapshots: bool,
}

pub(super) struct Cursor {
    /// The session for short statements.
    control: Arc<Session>,
    /// The session for snapshots, while there are any.
    bulk: Option<Session>,
    snapshot: Option<SnapshotReader>,
    log: Option<LogReader>,
    tables: Vec<PublishedTable>,
    catalog_version: String,
    /// The end of the log at that version, if a new stream must begin there. A source without
    /// snapshots has no reload that would replace its stream (rule F6i).
    restart_lsn: Option<u64>,
    /// Whether the next batch carries the descriptions of the tables.
    should_describe: bool,
    server: ServerState,
    /// The position after the last returned message. It may be ahead of `returned` by changes of
    /// other tables.
    position: Checkpoint,
    /// The last returned checkpoint, its position in the log, and the time at which it was new.
    pub(super) returned: Vec<u8>,
    returned_lsn: u64,
    returned_at: Option<Instant>,
    checked_at: Instant,
}

impl Cursor {
    /// Connects, and checks that the server has every change after a committed checkpoint.
    pub(super) async fn open(
        origin: &Origin,
        mut position: Checkpoint,
    ) -> Result<Self, ConnectorError> {
        let returned = position.encode();
        let control = origin.database.connect_source().await?;
        for oid in std::mem::take(&mut position.removed) {
            Publication(origin.slot.publication()).remove(&control, oid).await?;
        }
        origin.slot.protect(&control).await?;
        // A row security policy then causes an error instead of hiding rows. A lock request may be
        // queued behind a statement that waits for the source's own snapshot. The planner
        // overestimates recursive catalog queries, and would compile them each time.
        control.run("SET row_security = off; SET lock_timeout = '2s'; SET jit = off").await?;
        follow_upgrade(&control, &origin.slot, &origin.tables, &mut position).await?;
        let mut replication = Replication::connect(&origin.database, &control).await?;
        follow_timeline(&mut replication, &mut position).await?;
        replication.close().await?;
        let server = origin.slot.verify(&control, position.log.lsn).await?;
        origin.slot.add_new_partitions(&control).await?;
        let mut cursor = Self {
            server,
            tables: PublishedTable::describe_all(
                &control,
                origin.slot.publication(),
                &origin.tables,
            )
            .await?,
            control: Arc::new(control),
            bulk: None,
            snapshot: None,
            log: None,
            catalog_version: String::new(),
            restart_lsn: None,
            should_describe: true,
            returned,
            returned_lsn: position.log.lsn,
            returned_at: None,
            position,
            checked_at: Instant::now(),
        };
        cursor.refresh_tables(origin).await?;
        Ok(cursor)
    }

    /// Returns the next batch. The previous one must be committed.
    pub(super) async fn read(&mut self, origin: &Origin) -> Result<Changes, ConnectorError> {
        if self.checked_at.elapsed() >= CHECK_INTERVAL {
            timed_for(SILENCE_MAX, self.check_server(origin)).await??;
            self.refresh_tables(origin).await?;
            self.checked_at = Instant::now();
        }
        let mut batch = BatchBuilder::default();
        let lsn = self.position.log.lsn;
        let has_due_reload = self.position.tables.values().any(|one| one.has_due_reload(lsn));
        let loading = self.tables.iter().position(|one| self.position.tables[&one.id].can_load());
        self.report_outdated(&mut batch);
        let has_more = match loading {
            _ if !batch.is_empty() => true,
            _ if has_due_reload => self.advance_reloads().await.map(|()| true)?,
            Some(index) => self.read_snapshot(origin, index, &mut batch).await.map(|()| true)?,
            None => self.read_log(origin, &mut batch).await?,
        };
        let is_due = self.returned_at.is_none_or(|at| at.elapsed() >= IDLE_CHECKPOINT_INTERVAL);
        if is_due || has_due_reload || loading.is_some() || !batch.is_empty() {
            self.returned = self.position.encode();
            self.returned_lsn = self.position.log.lsn;
            self.returned_at = Some(Instant::now());
        }
        let BatchBuilder { messages, targets, sweeps, .. } = batch;
        let checkpoint = self.returned.clone();
        let tables = self.take_descriptions();
        let lag_bytes = self.server.log_end.saturating_sub(self.position.log.lsn);
        let batch = SourceBatch { messages, checkpoint, has_more, lag_bytes };
        Ok(Changes { sweeps, batch, targets, tables })
    }

    /// Lets the server discard the log before the last returned checkpoint, which is committed.
    pub(super) fn confirm(&self) {
        if let Some(log) = &self.log {
            // A client that reports no position never counts as a synchronous standby.
            log.stream.confirm(if self.server.awaits_any_standby { 0 } else { self.returned_lsn });
        }
    }

    async fn check_server(&mut self, origin: &Origin) -> Result<(), ConnectorError> {
        origin.slot.protect(&self.control).await?;
        if self.snapshot.is_some() {
            SnapshotReader::give_way(&self.control).await?;
        }
        self.server = origin.slot.verify(&self.control, self.returned_lsn).await?;
        origin.slot.add_new_partitions(&self.control).await?;
        let silence = self.log.as_ref().map_or(Duration::ZERO, |log| log.stream.silence());
        // A server that skips a large transaction of other tables answers no heartbeats either.
        if silence >= SILENCE_MAX && !origin.slot.is_decoding(&self.control).await? {
            let seconds = SILENCE_MAX.as_secs();
            let reason = format!("PostgreSQL did not answer a heartbeat in {seconds} s");
            return Err(ConnectorError::retryable(reason));
        }
        Ok(())
    }

    /// Describes and checks the tables again, if the catalog has changed. Returns whether that
    /// started a reload.
    async fn refresh_tables(&mut self, origin: &Origin) -> Result<bool, ConnectorError> {
        let publication = origin.slot.publication();
        let version = catalog_version(&self.control, publication, &self.tables).await?;
        if version != self.catalog_version {
            self.tables =
                PublishedTable::describe_all(&self.control, publication, &origin.tables).await?;
            let identities = identify(&self.control, publication, &self.tables).await?;
            for (table, identity) in self.tables.iter().zip(identities) {
                table.check(identity, self.position.table_mut(&table.id))?;
            }
            if !origin.takes_snapshots
                && self.tables.iter().any(|one| one.table.stream_ignores_attach)
            {
                let lsn: PgLsn = self.control.query_value(LOG_END, &[]).await?;
                self.restart_lsn = Some(lsn.into());
            }
            self.catalog_version = version;
            self.should_describe = true;
            let has_partition_reload = self.follow_partitions(origin).await?;
            if self.reload_outdated(origin).await? || has_partition_reload {
                // The readers may hold rows from before the change.
                self.snapshot = None;
                self.bulk = None;
                self.log = None;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Gives the checkpoint the current partitions of split tables, and returns whether that
    /// started a reload (rule F6k).
    async fn follow_partitions(&mut self, origin: &Origin) -> Result<bool, ConnectorError> {
        let mut has_started = false;
        for published in &self.tables {
            let progress = self.position.table_mut(&published.id);
            let earlier = progress.partitions.clone();
            let PartitionChanges { left, late, was_interrupted } =
                progress.partitions.update(&published.partitions);
            for &oid in &left {
                // A detached partition is still published, and may be a table of the source now.
                if self.tables.iter().all(|one| one.table.oid != oid) {
                    Publication(origin.slot.publication()).remove(&self.control, oid).await?;
                }
                let lsn: PgLsn = self.control.query_value(LOG_END, &[]).await?;
                progress.partitions.keep_until(oid, lsn.into());
            }
            if progress.partitions != earlier {
                self.returned_at = None;
            }
            let is_outdated = was_interrupted || !left.is_empty();
            if is_outdated && origin.takes_snapshots {
                reload::start(&self.control, progress).await?;
                has_started = true;
                continue;
            }
            progress.needs_report |= is_outdated;
            // These rows are new, so even a source without snapshots loads them.
            if !late.is_empty() {
                reload::start_partitions(&self.control, progress, late).await?;
                has_started = true;
            }
        }
        Ok(has_started)
    }

    /// Starts a new snapshot of each table whose published rows are outdated, and returns whether
    /// there is one. It enters the checkpoint with the new fingerprint, so no crash can skip it.
    /// A source without snapshots schedules a report instead.
    async fn reload_outdated(&mut self, origin: &Origin) -> Result<bool, ConnectorError> {
        let publication = publication_version(&self.control, origin.slot.publication()).await?;
        let mut has_started = false;
        for published in &self.tables {
            let progress = self.position.table_mut(&published.id);
            let earlier = progress.publication.replace(publication);
            let may_have_gap = earlier.is_some_and(|one| publication.was_altered_since(one));
            // An insert is an event, which no later change of the table outdates.
            if published.is_insert_only {
                progress.needs_report |= may_have_gap;
                continue;
            }
            let impact = Fingerprint::refresh(
                &mut progress.fingerprint,
                &self.control,
                &published.table,
                &published.part,
            )
            .await?;
            // A dropped column changes the hashes of rows, so it must count as a renamed one.
            if published.row_id == Some(RowId::Content)
                && let Some(fingerprint) = &mut progress.fingerprint
            {
                fingerprint.condense();
            }
            if impact == Impact::Harmless && !may_have_gap {
                continue;
            }
            if origin.takes_snapshots {
                reload::start(&self.control, progress).await?;
                progress.needs_report |= impact == Impact::OmittedChanges;
                has_started = true;
            } else {
                progress.needs_report = true;
            }
        }
        self.position.condense();
        Ok(has_started)
    }

    /// Adds a dead letter for each table that needs a reload and gets none, or whose reload
    /// cannot recover all changes.
    fn report_outdated(&mut self, batch: &mut BatchBuilder) {
        let lsn = self.position.log.lsn;
        for (index, PublishedTable { id, table, .. }) in self.tables.iter().enumerate() {
            let progress = self.position.table_mut(id);
            let context = ChangeContext { table, operation: "alter", lsn };
            if progress.partitions.needs_report {
                let mut letters = vec![context.dead_letter(None, LATE_PARTITION.to_owned())];
                progress.partitions.needs_report = !batch.try_append(index, &mut letters);
            }
            if progress.needs_report {
                let reason = if progress.is_reloading_all() {
                    "the table's partitions changed, and PostgreSQL 13 and 14 can omit changes \
                     after ATTACH PARTITION; a reload corrects the rows, but the topic may lack \
                     events, such as those of a row that was inserted and deleted meanwhile"
                } else {
                    "the table's columns, types or partitions changed, or its replica identity or \
                     publication, so the topic may differ from it; it is not reloaded, because \
                     snapshot is false or insert_only is true"
                };
                let mut letters = vec![context.dead_letter(None, reason.to_owned())];
                progress.needs_report = !batch.try_append(index, &mut letters);
            }
        }
    }

    async fn advance_reloads(&mut self) -> Result<(), ConnectorError> {
        self.snapshot = None;
        self.bulk = None;
        self.log = None;
        // A stage is committed before its wait, so that a retry waits for the same transactions.
        if self.position.encode() != self.returned {
            return Ok(());
        }
        let lsn = self.position.log.lsn;
        for PublishedTable { id, table, .. } in &self.tables {
            let progress = self.position.table_mut(id);
            if progress.has_due_reload(lsn) {
                reload::advance(&self.control, table, progress).await?;
            }
        }
        Ok(())
    }

    async fn read_snapshot(
        &mut self,
        origin: &Origin,
        index: usize,
        batch: &mut BatchBuilder,
    ) -> Result<(), ConnectorError> {
        let published = &self.tables[index];
        let PublishedTable { id, table, .. } = published;
        let progress = self.position.table_mut(id);
        if progress.snapshot.is_none() {
            let lsn = progress.load_lsn.take().unwrap_or_default();
            let context = ChangeContext { table, operation: "delete", lsn };
            progress.reload = None;
            let is_whole = std::mem::take(&mut progress.partitions.loading).is_empty();
            // Earlier inserts stay, unless the snapshot has repeated them under other keys.
            if is_whole && (!published.is_insert_only || published.row_id.is_some()) {
                batch.sweeps.push(context.outdated_rows(index));
            }
            self.should_describe = true;
            return Ok(());
        }
        let bulk = match self.bulk.take() {
            Some(session) => session,
            None => SnapshotReader::connect(&origin.database, &self.control).await?,
        };
        let mut reader = match self.snapshot.take() {
            Some(reader) => reader,
            None => {
                let reader = SnapshotReader::begin(&bulk, published, &mut self.position).await?;
                // The table may have been altered before the snapshot got its lock.
                if self.refresh_tables(origin).await? {
                    return Ok(());
                }
                // The log would lack the deletion of a row that is read from such a partition.
                if self.tables[index].partitions.iter().any(|one| one.membership.is_none()) {
                    let reason = "the snapshot waits for a new partition to be published";
                    return Err(ConnectorError::retryable(reason));
                }
                reader
            }
        };
        let published = &self.tables[index];
        let progress = self.position.table_mut(&published.id);
        reader.fill(&bulk, index, published, progress, batch).await?;
        self.snapshot = progress.snapshot.is_some().then_some(reader);
        self.bulk = Some(bulk);
        Ok(())
    }

    /// Fills a batch from the log, and returns whether more is ready.
    async fn read_log(
        &mut self,
        origin: &Origin,
        batch: &mut BatchBuilder,
    ) -> Result<bool, ConnectorError> {
        self.bulk = None;
        self.confirm();
        if self.server.awaits_any_standby && self.server.confirmed < self.returned_lsn {
            self.log.take_if(|log| log.started_at.elapsed() >= UNCONFIRMED_STREAM_AGE_MAX);
        }
        let mut log = match self.log.take() {
            Some(log) => log,
            None => self.start_stream(origin).await?,
        };
        let progress = log
            .fill(&self.control, &self.tables, &mut self.position, self.restart_lsn, batch)
            .await?;
        self.log = Some(log);
        match progress {
            LogProgress::TableDescribed => {
                self.refresh_tables(origin).await?;
            }
            LogProgress::StreamOutdated => self.log = None,
            LogProgress::TruncationAhead => self.returned_at = None,
            LogProgress::ChangeOutdated(index) if !origin.takes_snapshots => {
                self.position.table_mut(&self.tables[index].id).needs_report = true;
            }
            LogProgress::ChangeOutdated(index) => {
                self.log = None;
                let table = self.position.table_mut(&self.tables[index].id);
                reload::start(&self.control, table).await?;
            }
            LogProgress::BatchEnded | LogProgress::CaughtUp => {}
        }
        Ok(progress != LogProgress::CaughtUp)
    }

    async fn start_stream(&mut self, origin: &Origin) -> Result<LogReader, ConnectorError> {
        let Origin { database, slot, .. } = origin;
        let mut replication = Replication::connect(database, &self.control).await?;
        if Some(current_timeline(&mut replication).await?) != self.position.log.timeline {
            return Err(ConnectorError::retryable("another server has become the primary"));
        }
        slot.evict_predecessor(&self.control).await?;
        if self.server.awaits_any_standby {
            slot.advance(&self.control, self.returned_lsn).await?;
        }
        slot.start(&mut replication, self.server, self.position.log.lsn).await?;
        // The server silently starts later if another client has just advanced the slot.
        self.server = slot.verify(&self.control, self.returned_lsn).await?;
        Ok(LogReader::new(ChangeStream::new(replication, Arc::clone(&self.control))))
    }

    fn take_descriptions(&mut self) -> Vec<SourceTable> {
        if !std::mem::take(&mut self.should_describe) {
            return Vec::new();
        }
        let describe = |one: &PublishedTable| {
            let mut description = one.description.clone();
            description.is_loading = self.position.tables[&one.id].is_loading();
            description
        };
        self.tables.iter().map(describe).collect()
    }
}

/// Moves a checkpoint to the server's timeline, which changes with every promotion.
async fn follow_timeline(
    replication: &mut Replication,
    position: &mut Checkpoint,
) -> Result<(), ConnectorError> {
    let timeline = current_timeline(replication).await?;
    let mut history = String::new();
    if position.log.timeline.is_some_and(|known| known.number < timeline.number) {
        let command = format!("TIMELINE_HISTORY {}", timeline.number);
        history = replication.command(&command).await?.pop().ok_or_else(unexpected)?;
    }
    position.follow(timeline, &history)
}

async fn current_timeline(replication: &mut Replication) -> Result<Timeline, ConnectorError> {
    let values = replication.command("IDENTIFY_SYSTEM").await?;
    let [system, number, ..] = &values[..] else { return Err(unexpected()) };
    let system = system.parse::<u64>().map_err(|_| unexpected())?;
    Ok(Timeline::new(system, number.parse::<u32>().map_err(|_| unexpected())?))
}
