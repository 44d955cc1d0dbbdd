//! A database whose table is truncated and reloaded, and that fails over to its standbys.

use std::time::Duration;

use sprawl_connectors::{
    Changes, Connector, ConnectorError, ConnectorFuture, SourceBatch, SourceMessage, Sweep,
};
use sprawl_core::tasks::connectors::{LogPosition, PartialTransaction, SourceTable, Timeline};
use tokio::time::sleep;

use super::ConnectorsWorkload;
use crate::invariants::source_table::{LogEntry, replay};
use crate::plan::SimRng;

/// The name of the database's source, and of its topic.
pub(super) const SWEPT: &str = "swept";
/// The header with the number of the statement that caused a message.
pub(super) const STATEMENT_HEADER: &str = "statement";

/// The primary. A position is an index of its log.
#[derive(Default)]
pub(super) struct Database {
    pub(super) log: Vec<LogEntry>,
    statements: u64,
    /// The number and the end of each earlier timeline.
    ancestors: Vec<(u32, u64)>,
    /// The part of the log that the standbys have. It includes all that a worker may publish.
    pub(super) replicated: u64,
    /// The timeline and the position of a published row that a failover has lost.
    lost: Option<(Timeline, u64)>,
    /// Whether a worker has met that loss.
    pub(super) has_met_loss: bool,
    /// Whether the source has passed all checks, and was deleted.
    pub(super) is_finished: bool,
}

/// One worker's client of the database.
pub(super) struct DatabaseClient(pub(super) ConnectorsWorkload);

impl Database {
    /// Inserts a row with a new key, and returns the key.
    pub(super) fn insert(&mut self) -> u64 {
        self.statements += 1;
        self.log.push(LogEntry::Row { key: self.statements, statement: self.statements });
        self.statements
    }

    /// Removes some rows by a reload, or all by a truncation. Returns the end of the log.
    pub(super) fn remove_rows(&mut self, is_reload: bool, rng: &mut SimRng) -> u64 {
        self.statements += 1;
        let statement = self.statements;
        let kept = replay(&self.log).0.into_iter().filter(|_| is_reload && rng.percent(50));
        self.log.extend(kept.map(|key| LogEntry::Row { key, statement }));
        self.log.push(LogEntry::Sweep { statement, is_reload });
        self.log.len() as u64
    }

    /// Promotes a standby. The source may have passed changes of other tables that it lacks.
    pub(super) fn fail_over(&mut self) {
        self.ancestors.push((self.timeline().number, self.replicated));
        self.log.truncate(self.replicated as usize);
    }

    /// Promotes a standby that lacks the last entry, which must be a published row.
    pub(super) fn fail_over_with_loss(&mut self) {
        self.replicated -= 1;
        self.lost = Some((self.timeline(), self.replicated));
        self.fail_over();
    }

    fn timeline(&self) -> Timeline {
        Timeline::new(1, self.ancestors.len() as u32)
    }

    /// Returns the rows before the next sweep, or else that sweep.
    fn read(&mut self, mut position: LogPosition) -> Changes {
        let mut messages = Vec::<SourceMessage>::new();
        let mut sweeps = Vec::<Sweep>::new();
        let scope = ("table".to_owned(), SWEPT.to_owned());
        let mark = |statement: u64| (STATEMENT_HEADER.to_owned(), statement.to_string());
        while sweeps.is_empty()
            && let Some(&entry) = self.log.get(position.lsn as usize)
        {
            match entry {
                LogEntry::Row { key, statement } => messages.push(SourceMessage {
                    key: Some(key.to_string()),
                    payload: Some("{}".into()),
                    headers: vec![scope.clone(), mark(statement)],
                    rejection: None,
                }),
                LogEntry::Sweep { .. } if !messages.is_empty() => break,
                LogEntry::Sweep { statement, is_reload } => {
                    let headers = vec![scope.clone(), mark(statement)];
                    let mut sweep = Sweep::new(0, scope.clone(), headers);
                    sweep.except = is_reload.then(|| mark(statement));
                    sweeps.push(sweep);
                }
                LogEntry::Other => {}
            }
            if !matches!(entry, LogEntry::Other) {
                position.advance_within(PartialTransaction::new(position.lsn, 1));
                self.replicated = self.replicated.max(position.lsn + 1);
            }
            position.advance(position.lsn + 1);
        }
        let checkpoint = serde_json::to_vec(&position).expect("it can be serialized");
        let has_more = position.lsn < self.log.len() as u64;
        let batch = SourceBatch { messages, checkpoint, has_more, lag_bytes: 0 };
        let targets = vec![0; batch.messages.len()];
        Changes { sweeps, batch, targets, tables: vec![SourceTable::default()] }
    }
}

impl DatabaseClient {
    fn read_now(&self, checkpoint: &[u8]) -> Result<Changes, ConnectorError> {
        let mut position: LogPosition = serde_json::from_slice(checkpoint).unwrap_or_default();
        let mut state = self.0.state();
        let database = &mut state.database;
        let has_lost_row = database.lost.is_some_and(|(timeline, lsn)| {
            position.timeline == Some(timeline) && position.lsn > lsn
        });
        database.has_met_loss |= has_lost_row;
        let followed = position.follow(database.timeline(), &database.ancestors);
        followed.map_err(|error| ConnectorError::fatal(error.to_string()))?;
        if has_lost_row {
            let detail = "the source continues on a server that lacks a published row";
            self.0.findings.violated("SourceMatchesTable", detail.to_owned());
        }
        Ok(database.read(position))
    }
}

impl Connector for DatabaseClient {
    fn read<'a>(&'a mut self, checkpoint: &'a [u8]) -> ConnectorFuture<'a, Changes> {
        Box::pin(async move {
            // A quick answer lets a sweep begin while earlier rows are in the outbox.
            sleep(Duration::from_millis(1)).await;
            self.read_now(checkpoint)
        })
    }
}
