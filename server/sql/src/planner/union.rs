//! Plans all `SELECT`s of a statement, and checks that those of `UNION ALL` fit together.

use sprawl_core::streams::{DataType, RowType};
use sqlparser::ast;

use super::select::{Context, Planned, Purpose, plan_select};
use crate::error::{Result, quoted, refuse};
use crate::syntax::Select;

/// The maximum number of `SELECT`s in a statement.
const BRANCHES_MAX: usize = 32;
const OWN_JOB_HINT: &str = "create a job for this SELECT, and use its name in the union";

pub(super) fn plan_branches(select: &Select, context: Context<'_>) -> Result<Planned> {
    let mut first = plan_select(select, None, context)?;
    if select.union.is_empty() {
        return Ok(first);
    }
    if let Some(extra) = select.union.get(BRANCHES_MAX - 1) {
        let message = format!("UNION ALL can combine at most {BRANCHES_MAX} SELECTs");
        return refuse(extra.at, message, "combine some of them in another job");
    }
    check_order(select, &first)?;
    check_branch(select, &first, context.purpose)?;
    for branch in &select.union {
        let next = plan_select(branch, Some(&first.names), context)?;
        check_branch(branch, &next, context.purpose)?;
        check_types(branch, &first.row_type, &next.row_type)?;
        let is_mixed = next.plan.follows_changes != first.plan.follows_changes;
        if is_mixed && matches!(context.purpose, Purpose::Job { .. }) {
            let message = "a job cannot combine rows that change with rows that are only appended";
            let hint = "turn the stream into a table first, or read the table with HISTORY(name)";
            return refuse(branch.from.name.at, message, hint);
        }
        first.row_type = first.row_type.union(&next.row_type);
        first.plan.union_all.push(next.plan);
    }
    Ok(first)
}

fn check_branch(select: &Select, planned: &Planned, purpose: Purpose<'_>) -> Result<()> {
    if let Some(join) = &select.join {
        return refuse(
            join.relation.name.at,
            "a part of UNION ALL cannot have a join",
            OWN_JOB_HINT,
        );
    }
    if let Some(on) = select.distinct.iter().flat_map(|distinct| &distinct.value).next() {
        return refuse(on.at, "a part of UNION ALL cannot have DISTINCT ON", OWN_JOB_HINT);
    }
    let has_state = planned.plan.aggregation.is_some() || select.distinct.is_some();
    if has_state && !matches!(purpose, Purpose::Query { .. }) {
        let message = "only in a one-off query can a part of UNION ALL aggregate or have DISTINCT";
        return refuse(select.at, message, OWN_JOB_HINT);
    }
    Ok(())
}

/// Each branch evaluates ORDER BY itself, so that must mean the same in all of them.
fn check_order(select: &Select, first: &Planned) -> Result<()> {
    let is_output = |expr: &ast::Expr| match expr {
        ast::Expr::Identifier(name) => (first.names.iter()).any(|known| {
            known.as_ref().is_none_or(|known| known.eq_ignore_ascii_case(&name.value))
        }),
        other => matches!(other, ast::Expr::Value(_)),
    };
    let Some(key) = select.order_by.iter().find(|key| !is_output(&key.by.value)) else {
        return Ok(());
    };
    let hint = "write the name or the position of a column of the first SELECT";
    refuse(key.by.at, "UNION ALL can be sorted only by its columns", hint)
}

fn check_types(select: &Select, first: &RowType, next: &RowType) -> Result<()> {
    use DataType::{Any, BigInt, Decimal, Double, Int, Real, SmallInt, Timestamp, TimestampTz};
    let family = |data_type: DataType| match data_type {
        SmallInt | Int | BigInt | Decimal(_) | Real => Double,
        Timestamp => TimestampTz,
        other => other,
    };
    let names = |row: &RowType| row.fields.iter().map(|one| one.name.clone()).collect::<Vec<_>>();
    if !first.is_open && !next.is_open && names(first) != names(next) {
        let message = "* stands for other columns here than in the first SELECT";
        return refuse(select.at, message, "list the columns");
    }
    for field in &first.fields {
        let Some(other) = next.field(&field.name) else { continue };
        let both = [field.data_type, other.data_type].map(family);
        if both[0] != both[1] && !both.contains(&Any) {
            let name = quoted(&field.name);
            let message = format!("column {name} has another type here than in the first SELECT");
            return refuse(select.at, message, "convert one of them with CAST");
        }
    }
    Ok(())
}
