//! Refuses what a job or a live query would get wrong, because it cannot wait for the end of its
//! input or take a result back.

use sprawl_core::streams::{Plan, Window};

use super::select::Purpose;
use crate::error::{Result, quoted, refuse};
use crate::statement::JobKind;
use crate::syntax::Select;

/// Checks one `SELECT`. `has_changes` says whether the rows of its first source can change.
pub(super) fn check(
    select: &Select,
    plan: &Plan,
    purpose: Purpose<'_>,
    has_changes: bool,
) -> Result<()> {
    let (kind, key) = match purpose {
        Purpose::Query { .. } => return Ok(()),
        Purpose::Live => (None, None),
        Purpose::Job { kind, key } => (Some(kind), key),
    };
    let is_table = kind == Some(JobKind::Table);
    check_distinct(select, plan, is_table)?;
    if !has_changes {
        return Ok(());
    }
    // Such a stream is itself a change stream, in which the message key identifies a row.
    let keeps_keys = kind == Some(JobKind::Stream) && plan.aggregation.is_none();
    let (clause, remedy) = if matches!(plan.window(), Some(Window::Session { .. })) {
        ("a session window", "use TUMBLE or HOP")
    } else if plan.join.is_some() && plan.joined_table().is_none() {
        ("a join with a stream", "put the stream first")
    } else if !is_table && plan.distinct.is_some() {
        ("DISTINCT outside a table", "write CREATE TABLE")
    } else if keeps_keys && key.is_some() {
        ("a stream with the option key", "write CREATE TABLE")
    } else if keeps_keys && (select.unnest.is_some() || !select.union.is_empty()) {
        ("a stream with UNNEST or UNION ALL", "write CREATE TABLE with the option key")
    } else {
        return Ok(());
    };
    let name = quoted(&select.from.name.value);
    let message = format!("{clause} cannot follow the updates and deletes of {name}");
    let hint = format!("{remedy}; or write FROM HISTORY({name}) to read each message as a new row");
    refuse(select.from.name.at, message, hint)
}

fn check_distinct(select: &Select, plan: &Plan, is_table: bool) -> Result<()> {
    let Some((clause, distinct)) = select.distinct.as_ref().zip(plan.distinct.as_ref()) else {
        return Ok(());
    };
    if plan.aggregation.is_some() {
        let hint = "create a job for the aggregates, and select from its name";
        return refuse(clause.at, "only a one-off query can have DISTINCT with aggregates", hint);
    }
    if !is_table && !distinct.order.is_empty() {
        let message = "a stream keeps the first row that arrives, so ORDER BY cannot choose one";
        return refuse(clause.at, message, "remove ORDER BY, or write CREATE TABLE");
    }
    Ok(())
}
