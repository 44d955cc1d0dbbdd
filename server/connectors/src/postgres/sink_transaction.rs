//! The statements of one attempt to write a batch, and the classification of rejected rows.
//!
//! An attempt is one transaction, so readers never see the older rows that a repeat passes through.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt as _;
use futures_util::future::{join, join3};
use futures_util::stream::FuturesOrdered;
use tokio_postgres::Statement;
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::types::Type;

use super::cascade::{CHECK_REFERENCES, can_cascade, would_cascade};
use super::row::{RowStatement, RowWrite};
use super::session::{Session, TextParameter, is_row_error, timed};
use super::spelling::respell_sql;
use super::table::{Table, quote};
use crate::batch::Rejection;
use crate::error::{ConnectorError, one_line};

/// Checks deferred constraints now, while the transaction can still continue.
const CHECK_CONSTRAINTS: &str = "SET CONSTRAINTS ALL IMMEDIATE";
/// Keeps the latest row, and sets the savepoint for the next.
const KEEP_ROW: &str = "RELEASE one; SAVEPOINT one";
const UNDO_ROW: &str = "ROLLBACK TO one";
const IS_INHERITED: &str = "SELECT EXISTS (SELECT FROM pg_inherits WHERE inhparent = $1::oid)";

/// The conditions for which a row waits. Any other rejects it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitPolicy {
    Never,
    /// A foreign key is violated, or a partition or an enum value is missing.
    ForMissingObjects,
    /// Also, another row has its unique value.
    AlsoForConflicts,
}

/// The result of an attempt, which takes effect when the caller commits.
#[derive(Default)]
pub(super) struct Attempt {
    /// The offsets that must not be written again.
    pub(super) written: Vec<u64>,
    pub(super) rejections: Vec<Rejection>,
    /// The first offset that has to wait, and the reason. The reason quotes no value.
    pub(super) obstacle: Option<(u64, String)>,
    /// Whether a row waits because of a foreign key or a conflict, which other rows can resolve.
    pub(super) lacks_rows: bool,
    /// The values of the tombstones that wait because other rows refer to theirs.
    pub(super) held_deletions: Vec<String>,
}

/// Rows with their prepared statements.
pub(super) struct RowWriter<'a> {
    session: &'a Session,
    table: &'a Table,
    rows: &'a [RowWrite],
    statements: BTreeMap<&'a RowStatement, Statement>,
}

impl<'a> RowWriter<'a> {
    pub(super) async fn prepare(
        session: &'a Session,
        table: &'a Table,
        rows: &'a [RowWrite],
    ) -> Result<Self, ConnectorError> {
        let is_inherited = !table.is_partitioned
            && session.query_value::<bool>(IS_INHERITED, &[&table.oid.to_string()]).await?;
        let mut statements = BTreeMap::new();
        for row in rows {
            if !statements.contains_key(&row.statement) {
                let sql = row.statement.sql(table, is_inherited);
                let prepared = timed(session.client.prepare_typed(&sql, &[Type::TEXT])).await??;
                statements.insert(&row.statement, prepared);
            }
        }
        if statements.contains_key(&RowStatement::DeleteUnreferenced) {
            let sql = RowStatement::Lock.sql(table, is_inherited);
            let prepared = timed(session.client.prepare_typed(&sql, &[Type::TEXT])).await??;
            statements.insert(&RowStatement::Lock, prepared);
        }
        Ok(Self { session, table, rows, statements })
    }

    /// Begins a transaction, and writes the rows that PostgreSQL accepts. `held_elsewhere` are the
    /// [`Attempt::held_deletions`] of other batches.
    pub(super) async fn attempt(
        &self,
        waiting: WaitPolicy,
        held_elsewhere: &[&str],
    ) -> Result<Attempt, ConnectorError> {
        // The rows of one statement at the origin arrive as many statements.
        self.session.run("BEGIN; SET CONSTRAINTS ALL DEFERRED").await?;
        if self.write_all().await? {
            let written = self.rows.iter().map(|row| row.offset).collect();
            return Ok(Attempt { written, ..Attempt::default() });
        }
        self.session.run(&format!("ROLLBACK; BEGIN; {CHECK_CONSTRAINTS}; SAVEPOINT one")).await?;
        self.write_each(waiting, held_elsewhere).await
    }

    /// Sends all statements without waiting between them. Returns whether all rows were accepted.
    async fn write_all(&self) -> Result<bool, ConnectorError> {
        let checks_references = self.statements.contains_key(&RowStatement::Lock)
            && can_cascade(self.session, self.table).await?;
        // Each statement is sent when its future is first polled, which happens in this order.
        let mut results = FuturesOrdered::new();
        for row in self.rows {
            results.push_back(self.execute(row, checks_references));
        }
        while let Some(result) = timed(results.next()).await? {
            if row_error(result)?.is_some() {
                return Ok(false);
            }
        }
        let checked = timed(self.session.client.batch_execute(CHECK_CONSTRAINTS)).await?;
        Ok(row_error(checked)?.is_none())
    }

    /// Writes each row under a savepoint. A row that waits holds back only the later rows of its
    /// key, because one of the others may be what it, or another sink, is waiting for.
    async fn write_each(
        &self,
        waiting: WaitPolicy,
        held_elsewhere: &[&str],
    ) -> Result<Attempt, ConnectorError> {
        let mut attempt = Attempt::default();
        let mut held = BTreeSet::<&String>::new();
        let mut reset = KEEP_ROW;
        let mut conflicting = Vec::new();
        let mut versions = BTreeMap::<Option<String>, Vec<&RowWrite>>::new();
        for row in self.rows.iter().rev().filter(|row| row.key.is_some()) {
            versions.entry(row.key.clone()).or_default().push(row);
        }
        let is_replaced = |row: &RowWrite| {
            let newest_first = versions.get(&row.key).into_iter().flatten();
            newest_first.take_while(|one| one.offset > row.offset).any(|one| one.replaces(row))
        };
        for row in self.rows {
            if row.key.as_ref().is_some_and(|key| held.contains(key)) {
                continue;
            }
            let Some(report) = self.write_one(row, &mut reset).await? else {
                attempt.written.push(row.offset);
                continue;
            };
            match passing_condition(&report, waiting) {
                // Its parent may be gone for good, and the table does not need this version.
                Some(_) if is_replaced(row) => {
                    attempt.written.push(row.offset);
                }
                Some(reason) => {
                    attempt.lacks_rows |= violates_foreign_key(&report) || is_conflict(&report);
                    conflicting.extend(is_conflict(&report).then_some(row));
                    if row.statement == RowStatement::DeleteUnreferenced {
                        attempt.held_deletions.push(row.values.clone());
                    }
                    attempt.obstacle.get_or_insert((row.offset, reason));
                    held.extend(&row.key);
                }
                // A row that waits may be the cause, for example by keeping a unique value.
                None if attempt.obstacle.is_some() && !is_invalid(&report) => held.extend(&row.key),
                None => {
                    let reason = format!("SQLSTATE {}: {}", report.code().code(), report.message());
                    let reason = one_line(&reason);
                    attempt.rejections.push(Rejection { offset: row.offset, reason });
                }
            }
        }
        let mut deletions = held_elsewhere.to_vec();
        deletions.extend(attempt.held_deletions.iter().map(String::as_str));
        let has_respelled = self.respell(&conflicting, &deletions, &mut reset).await?;
        // Where each row needs the value of the next, going forward writes only one per attempt.
        if has_respelled || !attempt.written.is_empty() {
            for row in conflicting.into_iter().rev() {
                if self.write_one(row, &mut reset).await?.is_none() {
                    attempt.written.push(row.offset);
                }
            }
        }
        self.session.run(reset).await?;
        Ok(attempt)
    }

    /// Turns each waiting deletion, for which a row with an equal key waits, into an update of the
    /// key (rule F7h). Returns whether there was one.
    async fn respell(
        &self,
        conflicting: &[&RowWrite],
        deletions: &[&str],
        reset: &mut &'static str,
    ) -> Result<bool, ConnectorError> {
        if self.table.spelled.is_empty() || conflicting.is_empty() || deletions.is_empty() {
            return Ok(false);
        }
        let rows: Vec<&str> = conflicting.iter().map(|row| row.values.as_str()).collect();
        let rows = format!("[{}]", rows.join(","));
        let deletions = format!("[{}]", deletions.join(","));
        let client = &self.session.client;
        self.session.run(reset).await?;
        let sql = respell_sql(self.table);
        let statement = timed(client.prepare_typed(&sql, &[Type::TEXT, Type::TEXT])).await??;
        let values = [TextParameter(&rows), TextParameter(&deletions)];
        let result = timed(client.execute_raw(&statement, values)).await?;
        let has_changed = result.as_ref().is_ok_and(|count| *count > 0);
        *reset = if row_error(result.map(drop))?.is_some() { UNDO_ROW } else { KEEP_ROW };
        Ok(has_changed)
    }

    /// Writes a row, or returns its rejection. `reset` ends the previous row's savepoint in the
    /// same round trip, and becomes the statement that ends this one's.
    async fn write_one(
        &self,
        row: &RowWrite,
        reset: &mut &'static str,
    ) -> Result<Option<DbError>, ConnectorError> {
        let both = join(self.session.client.batch_execute(reset), self.execute(row, true));
        let (was_reset, result) = timed(both).await?;
        was_reset?;
        let report = row_error(result)?;
        *reset = if report.is_some() { UNDO_ROW } else { KEEP_ROW };
        Ok(report)
    }

    async fn execute(
        &self,
        row: &RowWrite,
        checks_references: bool,
    ) -> Result<(), tokio_postgres::Error> {
        if !checks_references || row.statement != RowStatement::DeleteUnreferenced {
            return self.send(&row.statement, row).await;
        }
        // The first poll sends all three, ahead of the next row. A failure aborts those after it.
        let (locked, checked, deleted) = join3(
            self.send(&RowStatement::Lock, row),
            self.session.client.batch_execute(CHECK_REFERENCES),
            self.send(&row.statement, row),
        )
        .await;
        locked.and(checked).and(deleted)
    }

    async fn send(
        &self,
        statement: &RowStatement,
        row: &RowWrite,
    ) -> Result<(), tokio_postgres::Error> {
        let values = [TextParameter(&row.values)];
        self.session.client.execute_raw(&self.statements[statement], values).await.map(drop)
    }
}

/// Separates the rejection of a row from a failure of the whole attempt.
fn row_error(result: Result<(), tokio_postgres::Error>) -> Result<Option<DbError>, ConnectorError> {
    let Err(error) = result else { return Ok(None) };
    // Extensions such as PostGIS report an invalid value as an internal error.
    let is_rejected = is_row_error(&error) || error.code() == Some(&SqlState::INTERNAL_ERROR);
    if is_rejected && let Some(report) = error.as_db_error() {
        return Ok(Some(report.clone()));
    }
    Err(error.into())
}

fn violates_foreign_key(report: &DbError) -> bool {
    matches!(report.code().code(), "23503" | "23001")
}

/// Returns whether a row breaks a unique or an exclusion constraint.
fn is_conflict(report: &DbError) -> bool {
    matches!(report.code().code(), "23505" | "23P01")
}

/// Returns whether a row's own values break a type, a `CHECK` or a `NOT NULL`.
fn is_invalid(report: &DbError) -> bool {
    let code = report.code().code();
    // A trigger that raises these codes names no schema, and may depend on other rows.
    code.starts_with("22") || (matches!(code, "23502" | "23514") && report.schema().is_some())
}

/// Describes a rejection that another writer or a migration can end.
fn passing_condition(report: &DbError, waiting: WaitPolicy) -> Option<String> {
    if waiting == WaitPolicy::Never {
        return None;
    }
    let code = report.code().code();
    let condition = match (code, report.routine()) {
        ("23503", _) if would_cascade(report) => format!(
            "foreign key {} would cascade the deletion; change or delete the referring rows, or \
             set on_delete to cascade if keys never change",
            quote(report.constraint().unwrap_or_default())
        ),
        _ if violates_foreign_key(report) => {
            let name = quote(report.constraint().unwrap_or_default());
            format!("foreign key {name} needs a parent row, or still refers to a deleted one")
        }
        _ if is_conflict(report) && waiting == WaitPolicy::AlsoForConflicts => format!(
            "it conflicts with another row under constraint {}; if no later change resolves that, \
             change the other row, or set on_error to dead_letter",
            quote(report.constraint().unwrap_or_default())
        ),
        // These two share their codes with invalid values, and their messages are translated.
        ("23514", Some("ExecFindPartition")) => "the table has no partition for it".to_owned(),
        ("22P02", Some("enum_in")) => "an enum type lacks one of its values".to_owned(),
        _ => return None,
    };
    Some(format!("{condition} (SQLSTATE {code})"))
}
