//! The PostgreSQL sink: upserts messages by key, and deletes on tombstones.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use serde::{Deserialize, Serialize};
use tokio_postgres::Statement;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::row::{RowStatement, RowWrite};
use super::session::{Database, Session, TextParameter, is_row_error, timed};
use super::table::{Identifier, Table, quote};
use super::url::PostgresUrl;
use crate::batch::{Rejection, SinkBatch};
use crate::connector::{Connector, ConnectorFuture, ConnectorIdentity};
use crate::environment::Environment;
use crate::error::{ConfigError, ConnectorError, one_line};
use crate::secrets::SecretName;
use crate::tls::CaPem;

/// PostgreSQL's limit for the columns of an index.
const KEY_COLUMNS_MAX: usize = 32;

/// Ends the session that holds the advisory lock `$1`, which is an earlier instance of this sink.
const END_PREDECESSOR: &str = "SELECT pg_terminate_backend(pid) FROM pg_locks \
    WHERE locktype = 'advisory' AND objsubid = 1 AND granted \
    AND ((classid::int8 << 32) | objid::int8) = $1::int8 \
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";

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
}

impl PostgresSinkConfig {
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        let Some(columns) = &self.key_columns else { return Ok(()) };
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
        Self { config, database, lock_key: identity.id.cast_signed().to_string(), session: None }
    }

    async fn take_over(&mut self) -> Result<(), ConnectorError> {
        if self.session.as_ref().is_some_and(|session| !session.client.is_closed()) {
            return Ok(());
        }
        let session = self.database.connect().await?;
        session.query(END_PREDECESSOR, &[&self.lock_key]).await?;
        session.query("SELECT pg_advisory_lock($1::int8)", &[&self.lock_key]).await?;
        self.session = Some(session);
        Ok(())
    }

    async fn write_batch(&mut self, batch: &SinkBatch) -> Result<Vec<Rejection>, ConnectorError> {
        // Connecting here would skip the node's commit after `connect`. An error drops the session.
        let session = self.session.take();
        let session =
            session.ok_or_else(|| ConnectorError::retryable("the sink is not connected"))?;
        let table = self.describe(&session).await?;
        let (mut rows, mut rejections) = (Vec::new(), Vec::new());
        for message in &batch.messages {
            match RowWrite::new(&table, message, self.config.ignore_unknown_fields) {
                Ok(row) => rows.push(row),
                Err(reason) => {
                    rejections
                        .push(Rejection { offset: message.offset, reason: one_line(&reason) });
                }
            }
        }
        rejections.extend(write_rows(&session, &table, &rows).await?);
        rejections.sort_by_key(|rejection| rejection.offset);
        self.session = Some(session);
        Ok(rejections)
    }

    /// Describes the table, with the configured key columns as its key.
    async fn describe(&self, session: &Session) -> Result<Table, ConnectorError> {
        let mut table = Table::describe(session, &self.config.schema, &self.config.table).await?;
        let fatal =
            |reason: &str| ConnectorError::fatal(format!("table {} {reason}", table.quoted));
        if let Some(names) = &self.config.key_columns {
            let positions = names.iter().map(Identifier::as_str).map(|name| {
                table.position(name).ok_or_else(|| fatal(&format!("has no column {}", quote(name))))
            });
            table.key = positions.collect::<Result<_, _>>()?;
        }
        if table.key.is_empty() {
            return Err(fatal("has no primary key; add one, or set key_columns"));
        }
        if table.key_columns().any(|column| column.is_generated) {
            return Err(fatal("has a generated column in its key"));
        }
        Ok(table)
    }
}

impl Connector for PostgresSink {
    fn connect(&mut self) -> ConnectorFuture<'_, ()> {
        Box::pin(self.take_over())
    }

    fn write<'a>(&'a mut self, batch: &'a SinkBatch) -> ConnectorFuture<'a, Vec<Rejection>> {
        Box::pin(self.write_batch(batch))
    }
}

/// Writes all rows in one transaction. If PostgreSQL rejects one, writes each in its own instead.
async fn write_rows(
    session: &Session,
    table: &Table,
    rows: &[RowWrite],
) -> Result<Vec<Rejection>, ConnectorError> {
    let mut statements = BTreeMap::new();
    for row in rows {
        if !statements.contains_key(&row.statement) {
            let sql = row.statement.sql(table);
            let prepared = timed(session.client.prepare_typed(&sql, &[Type::TEXT])).await??;
            statements.insert(row.statement.clone(), prepared);
        }
    }
    session.run("BEGIN").await?;
    if execute(session, &statements, rows, 1).await?.is_empty() {
        // A deferred constraint fails here.
        match timed(session.client.batch_execute("COMMIT")).await? {
            Ok(()) => return Ok(Vec::new()),
            Err(error) if is_row_error(&error) => {}
            Err(error) => return Err(error.into()),
        }
    } else {
        session.run("ROLLBACK").await?;
    }
    execute(session, &statements, rows, rows.len()).await
}

/// Runs the rows' statements in order, without waiting between them, and collects up to
/// `rejections_max` rejections.
async fn execute(
    session: &Session,
    statements: &BTreeMap<RowStatement, Statement>,
    rows: &[RowWrite],
    rejections_max: usize,
) -> Result<Vec<Rejection>, ConnectorError> {
    // Each statement is sent when its future is first polled, which happens in this order.
    let mut results = FuturesOrdered::new();
    for row in rows {
        let values = [TextParameter(&row.values)];
        results.push_back(session.client.execute_raw(&statements[&row.statement], values));
    }
    let mut rejections = Vec::new();
    for row in rows {
        let Some(Err(error)) = timed(results.next()).await? else { continue };
        // Extensions such as PostGIS report an invalid value as an internal error.
        let is_rejected = is_row_error(&error) || error.code() == Some(&SqlState::INTERNAL_ERROR);
        let Some(report) = error.as_db_error().filter(|_| is_rejected) else {
            return Err(error.into());
        };
        let reason = format!("SQLSTATE {}: {}", report.code().code(), report.message());
        rejections.push(Rejection { offset: row.offset, reason: one_line(&reason) });
        if rejections.len() == rejections_max {
            break;
        }
    }
    Ok(rejections)
}
