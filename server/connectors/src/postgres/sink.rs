//! The PostgreSQL sink: upserts messages by key and deletes on tombstones, or inserts them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sprawl_core::streams::RowType;

use super::change::LSN_HEADER;
use super::key_evidence::KeyEvidence;
use super::receipt::{Receipt, ServerHistory, StoredProgress, audit};
use super::row::{RowError, RowMapping};
use super::row_security::check_policies;
use super::session::{Database, Session};
use super::sink_progress::InsertProgress;
use super::sink_transaction::{RowWriter, WaitPolicy};
use super::table::{Identifier, Table, ValueKind, list, quote};
use super::url::PostgresUrl;
use crate::batch::{Rejection, SinkBatch, SinkMessage};
use crate::connector::{Connector, ConnectorFuture, ConnectorIdentity, WriteAudit};
use crate::environment::Environment;
use crate::error::{ConfigError, ConnectorError, one_line};
use crate::key_fields::KeyFields;
use crate::secrets::SecretName;
use crate::tls::CaPem;

/// PostgreSQL's limit for the columns of an index.
const KEY_COLUMNS_MAX: usize = 32;

/// Ends the session that holds the advisory lock `$1`, which is an earlier instance of this sink.
const END_PREDECESSOR: &str = "SELECT pg_terminate_backend(pid) FROM pg_locks \
    WHERE locktype = 'advisory' AND objsubid = 1 AND granted \
    AND ((classid::int8 << 32) | objid::int8) = $1::int8 \
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";

const TRANSACTION_ID: &str = "SELECT pg_current_xact_id()::text::int8";

/// The options of a PostgreSQL sink.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PostgresSinkConfig {
    pub(crate) url: PostgresUrl,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) password_secret: Option<SecretName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ca_pem: Option<CaPem>,
    #[serde(default = "Identifier::default_schema")]
    schema: Identifier,
    table: Identifier,
    /// The default is the primary key.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_columns: Option<Vec<Identifier>>,
    #[serde(default)]
    ignore_unknown_fields: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    mode: Option<Mode>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_error: Option<OnError>,
    /// By default, only the tombstones of a job or a source are restricted.
    #[serde(skip_serializing_if = "Option::is_none")]
    on_delete: Option<OnDelete>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Mode {
    Upsert,
    Insert,
}

/// The handling of a message that the table does not accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum OnError {
    /// Waits if the condition can pass, and makes a dead letter otherwise.
    Wait,
    /// Always makes a dead letter.
    DeadLetter,
    /// Waits if the condition can pass, and fails otherwise.
    Stop,
}

/// The handling of a tombstone that would trigger the `ON DELETE` action of a foreign key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum OnDelete {
    /// Counts it as a violation of the foreign key.
    Restrict,
    /// Applies it, unless it is marked as a change of the key.
    Cascade,
}

impl PostgresSinkConfig {
    pub(crate) fn inserts(&self) -> bool {
        self.mode == Some(Mode::Insert)
    }

    pub(crate) fn stops_on_error(&self) -> bool {
        self.on_error == Some(OnError::Stop)
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        self.url.check_trust(self.ca_pem.as_ref())?;
        let Some(columns) = &self.key_columns else { return Ok(()) };
        if self.inserts() {
            return Err(ConfigError::invalid("key_columns does not apply to mode insert"));
        }
        let distinct: BTreeSet<_> = columns.iter().map(Identifier::as_str).collect();
        if distinct.len() == columns.len() && (1..=KEY_COLUMNS_MAX).contains(&columns.len()) {
            return Ok(());
        }
        let reason = format!("key_columns must name 1 to {KEY_COLUMNS_MAX} different columns");
        Err(ConfigError::Invalid(reason))
    }
}

pub(crate) struct PostgresSink {
    config: PostgresSinkConfig,
    database: Database,
    /// The key of the advisory lock that the writing session holds.
    lock_key: String,
    session: Option<Session>,
    /// Whether the session's server shows the end of its log. Some hosted servers do not.
    shows_log: bool,
    /// Whether that server is known to have the earlier writes.
    is_audited: bool,
    /// The node's checkpoint before the current batch.
    checkpoint: Bytes,
    /// The latest transaction, until the node takes it.
    receipt: Option<Receipt>,
    /// The progress in the database, in mode `insert`.
    inserted: Option<InsertProgress>,
    /// The unfinished batch of each series.
    settled: BTreeMap<u32, SettledMessages>,
    /// The number of messages that the latest `write` wrote, if others wait for further rows.
    partial_write: Option<usize>,
    fields: Option<RowType>,
    /// Whether the rows come from a job or a source.
    is_derived: bool,
    /// The fields in the message keys, if they are known.
    key_fields: Option<KeyFields>,
    /// Otherwise, the messages' evidence about their keys.
    evidence: KeyEvidence,
    /// Whether later messages may free the unique values that a row needs.
    conflicts_can_pass: bool,
}

/// The messages of an unfinished batch that a repeated `write` leaves out.
#[derive(Clone, Default)]
struct SettledMessages {
    /// The start of the batch. Its end may grow.
    first_offset: u64,
    /// Whether a row waited for other rows in the latest attempt.
    lacks_rows: bool,
    /// The tombstones that waited for other rows in that attempt.
    held_deletions: Vec<String>,
    written: BTreeSet<u64>,
    rejections: Vec<Rejection>,
}

impl PostgresSink {
    pub(crate) fn new(
        config: PostgresSinkConfig,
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
        let lock_key = identity.id.cast_signed().to_string();
        let inserted = config.inserts().then(|| InsertProgress::new(&config.schema, identity.id));
        Self {
            config,
            database,
            lock_key,
            session: None,
            shows_log: false,
            is_audited: false,
            checkpoint: Bytes::new(),
            receipt: None,
            inserted,
            settled: BTreeMap::new(),
            partial_write: None,
            fields: None,
            is_derived: false,
            key_fields: None,
            evidence: KeyEvidence::default(),
            conflicts_can_pass: false,
        }
    }

    async fn take_over(&mut self) -> Result<(), ConnectorError> {
        if self.session.as_ref().is_some_and(|session| !session.client.is_closed()) {
            return Ok(());
        }
        let session = self.database.connect().await?;
        session.query(END_PREDECESSOR, &[&self.lock_key]).await?;
        session.query("SELECT pg_advisory_lock($1::int8)", &[&self.lock_key]).await?;
        if let Some(inserted) = &self.inserted {
            inserted.prepare(&session).await?;
        }
        self.shows_log = ServerHistory::read(&session).await.is_ok();
        self.is_audited = false;
        self.session = Some(session);
        Ok(())
    }

    /// Checks each session's server once, since a server loses no write while a session lasts.
    async fn audit_server(&mut self, receipts: &[Bytes]) -> Result<WriteAudit, ConnectorError> {
        if self.is_audited {
            return Ok(WriteAudit::Kept);
        }
        let session = self.take_session()?;
        let server = self.server_history(&session).await?;
        let result = audit(&session, server, self.inserted.as_ref(), receipts).await?;
        self.is_audited = result == WriteAudit::Kept;
        self.session = Some(session);
        Ok(result)
    }

    async fn server_history(
        &self,
        session: &Session,
    ) -> Result<Option<ServerHistory>, ConnectorError> {
        if !self.shows_log {
            return Ok(None);
        }
        ServerHistory::read(session).await.map(Some)
    }

    /// Takes the session, so that an error drops it. Connecting here would skip the node's commit
    /// after `connect`.
    fn take_session(&mut self) -> Result<Session, ConnectorError> {
        self.session.take().ok_or_else(|| ConnectorError::retryable("the sink is not connected"))
    }

    async fn write_batch(&mut self, batch: &SinkBatch) -> Result<Vec<Rejection>, ConnectorError> {
        let session = self.take_session()?;
        let SinkBatch { partition, first_offset, .. } = *batch;
        let known =
            self.settled.get(&batch.series()).filter(|one| one.first_offset == first_offset);
        let mut settled = SettledMessages { first_offset, ..known.cloned().unwrap_or_default() };
        if let Some(inserted) = &self.inserted {
            settled.written = inserted.read(&session, batch).await?;
        }
        let at_first = settled.written.len();
        let obstacle = loop {
            let before = settled.written.len();
            let obstacle = self.attempt(&session, batch, &mut settled).await?;
            self.settled.insert(batch.series(), settled.clone());
            // A row that was just written may be what another one waits for.
            if obstacle.is_none() || settled.written.len() == before {
                break obstacle;
            }
        };
        self.session = Some(session);
        if let Some((offset, reason)) = obstacle {
            self.partial_write = settled.lacks_rows.then_some(settled.written.len() - at_first);
            let reason = format!("offset {offset} of partition {partition} waits: {reason}");
            return Err(ConnectorError::retryable(reason));
        }
        self.settled.remove(&batch.series());
        let mut rejections = settled.rejections;
        rejections.sort_by_key(|rejection| rejection.offset);
        Ok(rejections)
    }

    /// Writes the unsettled messages in one transaction. Returns the first that waits, and why.
    async fn attempt(
        &mut self,
        session: &Session,
        batch: &SinkBatch,
        settled: &mut SettledMessages,
    ) -> Result<Option<(u64, String)>, ConnectorError> {
        let mut table = self.describe(session).await?;
        table.spelled = self.spelled_columns(&table, &batch.messages);
        self.observe_keys(&table, &batch.messages);
        let waits = self.config.on_error != Some(OnError::DeadLetter);
        let mut rows = Vec::new();
        let mut obstacle = None;
        let rejected: BTreeSet<u64> = settled.rejections.iter().map(|one| one.offset).collect();
        let mapping = self.mapping(&table);
        for message @ &SinkMessage { offset, .. } in &batch.messages {
            if settled.written.contains(&offset) || rejected.contains(&offset) {
                continue;
            }
            match mapping.write(message) {
                Ok(row) => rows.push(row),
                Err(error @ RowError::NoColumn { .. }) if waits => {
                    let reason = format!("{error}; add it, or set ignore_unknown_fields");
                    obstacle = Some((offset, reason));
                    break;
                }
                Err(RowError::OtherKey(reason)) if waits => {
                    obstacle = Some((offset, reason));
                    break;
                }
                Err(error) => {
                    let reason = one_line(&error.to_string());
                    settled.rejections.push(Rejection { offset, reason });
                }
            }
        }
        let waiting = match waits {
            true if self.conflicts_can_pass && !self.config.inserts() => {
                WaitPolicy::AlsoForConflicts
            }
            true => WaitPolicy::ForMissingObjects,
            false => WaitPolicy::Never,
        };
        let others = self.settled.iter().filter(|(series, _)| **series != batch.series());
        let held_elsewhere: Vec<&str> =
            others.flat_map(|(_, other)| &other.held_deletions).map(String::as_str).collect();
        let writer = RowWriter::prepare(session, &table, &rows).await?;
        let attempt = writer.attempt(waiting, &held_elsewhere).await?;
        settled.written.extend(attempt.written);
        settled.rejections.extend(attempt.rejections);
        if let Some(inserted) = &self.inserted {
            inserted.store(session, batch, &settled.written).await?;
        } else {
            check_policies(session, &table).await?;
        }
        self.commit(session).await?;
        settled.lacks_rows = attempt.lacks_rows;
        settled.held_deletions = attempt.held_deletions;
        Ok(attempt.obstacle.or(obstacle))
    }

    /// Commits the open transaction, and keeps its receipt (rule F7g). One that changed nothing
    /// needs it too: it may repeat a deletion whose own receipt was lost.
    async fn commit(&mut self, session: &Session) -> Result<(), ConnectorError> {
        let mut progress = None;
        if let Some(inserted) = &self.inserted {
            let xid: i64 = session.query_value(TRANSACTION_ID, &[]).await?;
            inserted.store_checkpoint(session, xid, &self.checkpoint).await?;
            progress = Some(StoredProgress { table: inserted.table().to_owned(), xid });
        }
        session.run("COMMIT").await?;
        let log_end = self.server_history(session).await?.map(|server| server.end);
        self.receipt = Some(Receipt { progress, log_end });
        Ok(())
    }

    /// Returns the key columns in which each spelling is a row of its own (rule F7h). That needs a
    /// writer which follows every change of a spelling with a tombstone.
    fn spelled_columns(&self, table: &Table, messages: &[SinkMessage]) -> Vec<usize> {
        let key = self.key_fields.as_ref().filter(|key| key.follows_changes);
        if !self.conflicts_can_pass || key.and_then(|key| key_order(table, key)).is_none() {
            return Vec::new();
        }
        let is_from_source =
            messages.iter().all(|one| one.headers.iter().any(|(name, _)| name == LSN_HEADER));
        // A job keeps the spelling of a text, but not that of a number or a document.
        let is_spelled = |index: &usize| {
            let column = &table.columns[*index];
            column.has_spellings && (is_from_source || column.kind == ValueKind::Text)
        };
        table.key.iter().copied().filter(is_spelled).collect()
    }

    async fn identify_rows(
        &mut self,
        messages: &[SinkMessage],
    ) -> Result<Vec<Option<Bytes>>, ConnectorError> {
        let session = self.take_session()?;
        let table = self.describe(&session).await?;
        self.session = Some(session);
        self.observe_keys(&table, messages);
        // A tombstone whose row is in doubt must still keep a redrive from restoring it.
        let mapping = RowMapping { trusts_key_order: true, ..self.mapping(&table) };
        Ok(messages.iter().map(|message| mapping.key(message).map(Bytes::from)).collect())
    }

    fn observe_keys(&mut self, table: &Table, messages: &[SinkMessage]) {
        if self.key_fields.is_some() || table.key.is_empty() {
            return;
        }
        let mut evidence = std::mem::take(&mut self.evidence);
        evidence.set_columns(table.key_columns().map(|column| column.name.clone()).collect());
        let mapping = self.mapping(table);
        for message in messages {
            mapping.observe(message, &mut evidence);
        }
        self.evidence = evidence;
    }

    fn mapping<'a>(&'a self, table: &'a Table) -> RowMapping<'a> {
        let ignores_unknown_fields = self.config.ignore_unknown_fields;
        let cascades = self.config.on_delete.map_or(!self.is_derived, |it| it == OnDelete::Cascade);
        let fields = self.fields.as_ref();
        let other_key = self.key_fields.as_ref().filter(|key| key_order(table, key).is_none());
        let key_mismatch = other_key.map(|key| key_mismatch(table, key));
        RowMapping {
            table,
            ignores_unknown_fields,
            cascades,
            fields,
            key_mismatch,
            evidence: self.key_fields.is_none().then_some(&self.evidence),
            trusts_key_order: self.config.key_columns.is_some(),
        }
    }

    /// Describes the table, with the configured key columns in the order of the message keys.
    async fn describe(&self, session: &Session) -> Result<Table, ConnectorError> {
        let mut table = Table::describe(session, &self.config.schema, &self.config.table).await?;
        if self.config.inserts() {
            table.key.clear();
            return Ok(table);
        }
        let unfit =
            |reason: &str| ConnectorError::retryable(format!("table {} {reason}", table.quoted));
        if let Some(names) = &self.config.key_columns {
            let positions = names.iter().map(Identifier::as_str).map(|name| {
                table.position(name).ok_or_else(|| unfit(&format!("has no column {}", quote(name))))
            });
            table.key = positions.collect::<Result<_, _>>()?;
        }
        if table.key.is_empty() {
            return Err(unfit("has no primary key; add one, or set key_columns or mode insert"));
        }
        if table.key_columns().any(|column| column.is_generated) {
            return Err(unfit("has a generated column in its key"));
        }
        let Some(key) = &self.key_fields else { return Ok(table) };
        if let Some(order) = key_order(&table, key) {
            table.key = order;
        }
        // An update of an unrelated key would leave the old row behind, without any tombstone.
        let is_unrelated =
            !key.parts.is_empty() && !table.key_columns().any(|column| key.contains(&column.name));
        if is_unrelated && key.follows_changes && self.config.key_columns.is_none() {
            return Err(ConnectorError::retryable(key_mismatch(&table, key)));
        }
        Ok(table)
    }
}

impl Connector for PostgresSink {
    fn connect(&mut self) -> ConnectorFuture<'_, ()> {
        Box::pin(async move { self.take_over().await.map_err(passing) })
    }

    fn write<'a>(&'a mut self, batch: &'a SinkBatch) -> ConnectorFuture<'a, Vec<Rejection>> {
        Box::pin(async move { self.write_batch(batch).await.map_err(passing) })
    }

    fn take_partial_write(&mut self) -> Option<usize> {
        self.partial_write.take()
    }

    fn set_checkpoint(&mut self, checkpoint: Bytes) {
        self.checkpoint = checkpoint;
    }

    fn take_receipt(&mut self) -> Option<Bytes> {
        self.receipt.take().map(|receipt| receipt.encode())
    }

    fn audit<'a>(&'a mut self, receipts: &'a [Bytes]) -> ConnectorFuture<'a, WriteAudit> {
        Box::pin(async move { self.audit_server(receipts).await.map_err(passing) })
    }

    fn row_keys<'a>(
        &'a mut self,
        messages: &'a [SinkMessage],
    ) -> ConnectorFuture<'a, Vec<Option<Bytes>>> {
        Box::pin(async move { self.identify_rows(messages).await.map_err(passing) })
    }

    fn set_columns(&mut self, columns: Option<RowType>) {
        self.fields = columns;
    }

    fn set_derived(&mut self, is_derived: bool) {
        self.is_derived = is_derived;
    }

    fn set_key_fields(&mut self, key: KeyFields) {
        self.key_fields = Some(key);
    }

    fn needs_key_samples(&self) -> bool {
        self.key_fields.is_none() && !self.config.inserts()
    }

    fn set_passing_conflicts(&mut self, can_pass: bool) {
        self.conflicts_can_pass = can_pass;
    }
}

/// Returns the table's key in the order of a message key's values, if they have the same names.
fn key_order(table: &Table, key: &KeyFields) -> Option<Vec<usize>> {
    let names: Vec<&str> = table.key_columns().map(|column| column.name.as_str()).collect();
    Some(key.order(&names)?.into_iter().map(|position| table.key[position]).collect())
}

fn key_mismatch(table: &Table, key: &KeyFields) -> String {
    format!(
        "the messages have the key ({}), but table {} has the key ({}); give the table the same \
         key, or write it from a SQL table with the option key",
        key.describe(),
        table.quoted,
        list(table.key_columns(), |column| column.quoted.clone()),
    )
}

/// A missing table, index or privilege can be added at any time, and a sink loses nothing by
/// trying again.
fn passing(error: ConnectorError) -> ConnectorError {
    ConnectorError::retryable(error.to_string())
}
