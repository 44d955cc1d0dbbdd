//! Plans statements: resolves their sources, checks their clauses, and lays out their rows.

mod bounds;
mod grouping;
mod job;
mod join;
mod layout;
mod options;
mod output;
mod select;

use self::select::{Purpose, plan_select};
use crate::catalog::Catalog;
use crate::error::{Result, refuse};
use crate::explain::explain_query;
use crate::statement::{Query, Statement, TableScan};
use crate::syntax::{Select, Syntax};

/// Plans a parsed statement.
pub(crate) fn plan(syntax: Syntax, catalog: &dyn Catalog) -> Result<Statement> {
    Ok(match syntax {
        Syntax::Create(create) => Statement::Create(Box::new(job::plan_job(&create, catalog)?)),
        Syntax::Select(select) => Statement::Select(Box::new(plan_query(&select, catalog)?)),
        Syntax::Explain(inner) => Statement::Explain(Box::new(plan(*inner, catalog)?)),
        Syntax::Command(statement) => statement,
    })
}

fn plan_query(select: &Select, catalog: &dyn Catalog) -> Result<Query> {
    let is_live = select.emit.is_some();
    if let Some((first, _)) = select.order_by.first().filter(|_| is_live) {
        let hint = "remove ORDER BY, or remove EMIT CHANGES to sort the rows that exist now";
        return refuse(first.at, "a live query cannot be sorted", hint);
    }
    let name = &select.from.name.value;
    let table = catalog.job(name).filter(|job| job.is_table && !is_live);
    let grace = options::live_grace(select.emit.as_deref().unwrap_or_default())?;
    let plan =
        plan_select(select, Purpose::Query { scans_table: table.is_some() }, grace, catalog)?;
    let table = table.map(|table| {
        let (from, to) = bounds::key_bounds(&plan, &table.plan);
        TableScan { name: name.clone(), from, to }
    });
    let order = select.order_by.iter().map(|(_, direction)| *direction).collect();
    let limit = select.limit.as_ref().map(|limit| limit.value);
    let mut query = Query { plan, order, limit, is_live, table, explanation: String::new() };
    query.explanation = explain_query(&query);
    Ok(query)
}
