//! Streaming SQL: turns a statement into a plan that `sprawl_core::streams` runs. The language is
//! described in `docs/reference/sql.md`.
//!
//! [`compile`] parses the text (`syntax`), resolves its expressions (`bind`), builds and checks the
//! plan (`planner`), and describes it in words (`explain`). It performs no I/O.

mod bind;
mod catalog;
mod error;
mod explain;
mod planner;
mod statement;
mod syntax;
mod units;

use std::collections::BTreeSet;

use sprawl_core::streams::expression::Operation;
use sprawl_core::streams::plan::Selected;
use sprawl_core::streams::{Expr, Plan, Value};
use sqlparser::tokenizer::Location;

pub use self::bind::is_builtin_function;
pub use self::catalog::{Catalog, JobEntry, Step, TimeCount, TopicEntry};
pub use self::error::SqlError;
pub use self::planner::key_type;
pub use self::statement::{
    CreateJob, Direction, JobKind, JobOptions, Listing, Query, Start, Statement, TableScan,
};

/// The maximum size of a statement, in bytes.
pub const SQL_BYTES_MAX: usize = 16 << 10;
/// The maximum depth of an expression. A run of AND or of OR is one level.
pub const DEPTH_MAX: usize = 64;
/// The maximum number of items of a SELECT list.
pub const COLUMNS_MAX: usize = 256;
/// The maximum size of an encoded plan, in bytes. With its statement and its description, it fits
/// in one setting of the metadata.
pub const PLAN_BYTES_MAX: usize = 32 << 10;
/// The maximum length of a job's name.
pub(crate) const JOB_NAME_BYTES_MAX: usize = 100;

/// The size of the stack on which a statement is compiled. `sqlparser` builds a run of operators as
/// a tree with one level for each, and drops it recursively. Only the pages in use take memory.
const STACK_BYTES: usize = 32 << 20;

/// Checks and plans one statement.
///
/// # Errors
///
/// The statement is malformed, unsupported or beyond a limit, or it names something that the
/// catalog does not have.
pub fn compile(sql: &str, catalog: &dyn Catalog) -> Result<Statement, SqlError> {
    if sql.len() > SQL_BYTES_MAX {
        let message = format!("the statement is longer than {} KiB", SQL_BYTES_MAX >> 10);
        return error::refuse(error::START, message, SIZE_HINT);
    }
    stacker::grow(STACK_BYTES, || planner::plan(syntax::parse(sql)?, catalog))
}

/// The names of the custom functions that a plan calls.
#[must_use]
pub fn custom_functions(plan: &Plan) -> BTreeSet<&str> {
    plan.branches().flat_map(expressions).flat_map(Expr::custom_functions).collect()
}

/// The labels of each enum that a plan orders, as JSON arrays.
#[must_use]
pub fn ordered_enums(plan: &Plan) -> BTreeSet<&str> {
    let mut enums = BTreeSet::new();
    for node in plan.branches().flat_map(expressions).flat_map(Expr::nodes) {
        if let Expr::Typed(Operation::EnumRank, operands) = node
            && let [_, Expr::Literal(Value::Json(labels))] = operands.as_slice()
        {
            enums.insert(labels.as_str());
        }
    }
    enums
}

fn expressions(plan: &Plan) -> impl Iterator<Item = &Expr> {
    let mut all: Vec<&Expr> = plan.sources().flat_map(|source| &source.time).collect();
    if let Some(join) = &plan.join {
        all.extend(join.left_key.iter().chain(&join.right_key).chain(&join.condition));
    }
    if let Some(aggregation) = &plan.aggregation {
        all.extend(aggregation.keys.iter().chain(&aggregation.having));
        all.extend(aggregation.aggregates.iter().map(|aggregate| &aggregate.argument));
    }
    if let Some(distinct) = plan.distinct.as_ref() {
        all.extend(distinct.on.iter().chain(distinct.order.iter().map(|(key, _)| key)));
    }
    all.extend(plan.unnest.as_ref().map(|unnest| &unnest.array));
    all.extend(plan.select.iter().filter_map(|item| match item {
        Selected::Named(_, expr) => Some(expr),
        Selected::AllFields(_) => None,
    }));
    all.into_iter().chain(&plan.filter).chain(&plan.key)
}

const SIZE_HINT: &str =
    "split it into several jobs, or join with a table instead of listing values";

fn plan_too_large(at: Location) -> SqlError {
    error::error(at, format!("the plan is larger than {} KiB", PLAN_BYTES_MAX >> 10), SIZE_HINT)
}
