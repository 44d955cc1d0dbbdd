//! Plans statements: resolves their sources, checks their clauses, and lays out their rows.

mod bounds;
mod continuous;
mod grouping;
mod inputs;
mod job;
mod join;
mod layout;
mod options;
mod ordering;
mod output;
mod select;
mod union;

use sprawl_core::wire;

pub use self::bounds::key_type;
use self::select::{Context, Planned, Purpose};
use crate::catalog::Catalog;
use crate::error::{Result, START, refuse};
use crate::explain::explain_query;
use crate::statement::{Query, Statement, TableScan};
use crate::syntax::{Select, Syntax};
use crate::{PLAN_BYTES_MAX, plan_too_large};

/// Plans a parsed statement.
pub(crate) fn plan(syntax: Syntax, catalog: &dyn Catalog) -> Result<Statement> {
    let statement = match syntax {
        Syntax::Create(create) if create.or_replace => {
            Statement::Replace(Box::new(job::plan_job(&create, catalog)?))
        }
        Syntax::Create(create) => Statement::Create(Box::new(job::plan_job(&create, catalog)?)),
        Syntax::Select(select) => Statement::Select(Box::new(plan_query(&select, catalog)?)),
        Syntax::Explain(inner) => Statement::Explain(Box::new(plan(*inner, catalog)?)),
        Syntax::Command(statement) => statement,
    };
    if statement.plan().is_some_and(|(plan, _)| wire::length(plan) > PLAN_BYTES_MAX) {
        return Err(plan_too_large(START));
    }
    Ok(statement)
}

fn plan_query(select: &Select, catalog: &dyn Catalog) -> Result<Query> {
    let is_live = select.emit.is_some();
    if let Some(first) = select.order_by.first()
        && is_live
    {
        let hint = "remove ORDER BY, or remove EMIT CHANGES to sort the rows that exist now";
        return refuse(first.by.at, "a live query cannot be sorted", hint);
    }
    let name = &select.from.name.value;
    let may_scan = !is_live && !select.from.is_history && select.union.is_empty();
    let table = catalog.job(name).filter(|job| job.is_table && may_scan);
    let settings = options::Options::of_live_query(select.emit.as_deref().unwrap_or_default())?;
    let grace = settings.grace()?;
    let purpose =
        if is_live { Purpose::Live } else { Purpose::Query { scans_table: table.is_some() } };
    let context = Context {
        catalog,
        purpose,
        grace,
        order_by: &select.order_by,
        is_union: !select.union.is_empty(),
    };
    let Planned { mut plan, order, .. } = union::plan_branches(select, context)?;
    if is_live {
        settings.add_timing(&mut plan)?;
    }
    let table = table.map(|table| {
        let (from, to) = bounds::key_bounds(&plan, &table.plan);
        TableScan { name: name.clone(), from, to }
    });
    let limit = select.limit.as_ref().map(|limit| limit.value);
    let mut query = Query { plan, order, limit, is_live, table, explanation: String::new() };
    query.explanation = explain_query(&query);
    Ok(query)
}
