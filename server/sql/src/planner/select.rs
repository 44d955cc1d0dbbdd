//! Builds the plan of a `SELECT`.

use sprawl_core::ids::TopicName;
use sprawl_core::streams::plan::{Aggregation, JoinKind, Selected, Source};
use sprawl_core::streams::{Expr, Plan};
use sprawl_core::wire;

use super::grouping::{Grouping, window_call};
use super::join::plan_join;
use super::layout::Layout;
use super::output::Output;
use crate::bind::{Binder, Clause, Slot, without_time_cast};
use crate::catalog::Catalog;
use crate::error::{Result, START, quoted, refuse, suggest};
use crate::syntax::{Expression, Located, Name, Select};
use crate::{PLAN_BYTES_MAX, plan_too_large};

/// The use of a `SELECT`.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// A query, whose first source may be the rows of a table.
    Query { scans_table: bool },
    /// A job, with its option `key`.
    Job { key: Option<&'a Name> },
}

/// Plans a `SELECT`. Until [`lay_out`], the plan's expressions refer to the binder's slots.
pub(super) fn plan_select(
    select: &Select,
    purpose: Purpose<'_>,
    grace: i64,
    catalog: &dyn Catalog,
) -> Result<Plan> {
    let (topic, _) = resolve(&select.from.name, catalog)?;
    let mut source = Source { topic, columns: Vec::new(), time: None };
    let has_window = select.group_by.iter().any(|item| window_call(item).is_some());
    let scans_table = matches!(purpose, Purpose::Query { scans_table: true });
    let binder = &mut Binder::new(catalog, qualifiers(select)?, has_window, scans_table);
    let output = Output::bind(binder, &select.items, matches!(purpose, Purpose::Job { .. }))?;
    let join = select.join.as_ref().map(|clause| {
        plan_join(binder, clause, &mut source, resolve(&clause.relation.name, catalog)?)
    });
    let join = join.transpose()?;
    let filter = select.filter.as_ref().map(|filter| binder.bind(filter, Clause::Where));
    let filter = filter.transpose()?;
    let mut grouping = Grouping::bind(binder, &select.group_by, &output)?;
    if let Some(time) = grouping.time.take() {
        set_window_time(binder, &mut source, time, join.as_ref().map(|join| join.kind))?;
    }
    let having = select.having.as_ref().map(|having| located(binder, having, Clause::Having));
    let having = having.transpose()?;
    let key = match purpose {
        Purpose::Job { key: Some(names) } => output.key(binder, names)?,
        _ => select
            .order_by
            .iter()
            .map(|(by, _)| output.sort_key(binder, by))
            .collect::<Result<_>>()?,
    };
    let is_aggregated = !select.group_by.is_empty()
        || having.is_some()
        || binder.slots().iter().any(|slot| matches!(slot, Slot::Aggregate(_)));
    let plan = Plan {
        source,
        join,
        filter,
        aggregation: None,
        select: Vec::new(),
        key: Vec::new(),
        grace,
    };
    let results = Results { output, key, having };
    let plan = lay_out(&Layout::new(binder), plan, is_aggregated.then_some(grouping), results)?;
    if wire::length(&plan) > PLAN_BYTES_MAX {
        return Err(plan_too_large(START));
    }
    Ok(plan)
}

/// The expressions over the result row.
struct Results {
    output: Output,
    key: Vec<Located<Expr>>,
    having: Option<Located<Expr>>,
}

/// Completes a plan, and replaces the references to slots by indexes into rows.
fn lay_out(
    layout: &Layout<'_>,
    mut plan: Plan,
    grouping: Option<Grouping>,
    results: Results,
) -> Result<Plan> {
    plan.source.columns = layout.columns(0);
    plan.source.time.iter_mut().for_each(|time| layout.over_source(time));
    if let Some(join) = &mut plan.join {
        join.source.columns = layout.columns(1);
        let keys = join.left_key.iter_mut().chain(&mut join.right_key);
        keys.chain(&mut join.source.time).for_each(|expr| layout.over_source(expr));
        join.condition.iter_mut().for_each(|condition| layout.over_input(condition));
    }
    plan.filter.iter_mut().for_each(|filter| layout.over_input(filter));
    let over_result = |Located { at, value: mut expr }| {
        match &grouping {
            Some(grouping) => layout.over_group(&mut expr, &grouping.keys, at)?,
            None => layout.over_input(&mut expr),
        }
        Ok(expr)
    };
    for column in results.output.columns {
        plan.select.push(match (column.name, over_result(column.expr)?) {
            (None, Expr::Column(index)) => Selected::AllFields(index),
            (name, expr) => Selected::Named(name.unwrap_or_default(), expr),
        });
    }
    plan.key = results.key.into_iter().map(over_result).collect::<Result<_>>()?;
    let having = results.having.map(over_result).transpose()?;
    if let Some(Grouping { mut keys, window, .. }) = grouping {
        keys.iter_mut().for_each(|key| layout.over_input(key));
        plan.aggregation =
            Some(Aggregation { keys, window, aggregates: layout.aggregates(), having });
    }
    Ok(plan)
}

fn located(binder: &mut Binder<'_>, expr: &Expression, clause: Clause) -> Result<Located<Expr>> {
    Ok(Located { at: expr.at, value: binder.bind(expr, clause)? })
}

fn qualifiers(select: &Select) -> Result<Vec<&str>> {
    let left = select.from.qualifier().value.as_str();
    let Some(right) = select.join.as_ref().map(|join| join.relation.qualifier()) else {
        return Ok(vec![left]);
    };
    if right.value == left {
        let message = format!("both sides of the join are named {}", quoted(left));
        return refuse(right.at, message, "give each an alias: FROM orders a JOIN orders b");
    }
    Ok(vec![left, &right.value])
}

/// Finds the topic that a name stands for. Also returns whether it is compacted.
fn resolve(name: &Name, catalog: &dyn Catalog) -> Result<(TopicName, bool)> {
    let job = catalog.job(&name.value);
    let topic = job.as_ref().map(|job| job.output.clone()).or_else(|| name.value.parse().ok());
    if topic.as_ref().is_some_and(TopicName::is_internal) {
        let message = format!("topic {} is internal, and cannot be queried", quoted(&name.value));
        return refuse(name.at, message, "use SHOW JOBS or DESCRIBE to inspect jobs");
    }
    if let Some(topic) = topic
        && let Some(entry) = catalog.topic(&topic)
    {
        return Ok((topic, entry.is_compacted));
    }
    if let Some(job) = job {
        let message = format!("topic \"{}\", the output of this job, does not exist", job.output);
        return refuse(name.at, message, "create the topic again, or drop the job");
    }
    let names = catalog.source_names();
    let visible = names.iter().map(String::as_str).filter(|name| !name.starts_with("_sys."));
    let hint = suggest(&name.value, visible, "create the topic first; names are case-sensitive");
    refuse(name.at, format!("there is no topic or job named {}", quoted(&name.value)), hint)
}

fn set_window_time(
    binder: &Binder<'_>,
    source: &mut Source,
    time: Located<Expr>,
    join: Option<JoinKind>,
) -> Result<()> {
    let Located { at, value: time } = time;
    if binder.only_source(&time) != Some(0) {
        let message = "the time of a window must come from the source after FROM";
        return refuse(at, message, "use one of its fields, or its _timestamp");
    }
    let is_other = |known: &Expr| without_time_cast(known) != without_time_cast(&time);
    if matches!(join, Some(JoinKind::Interval { .. })) && source.time.iter().any(is_other) {
        let message = "a window after an interval join must use the left side's time in the join";
        return refuse(at, message, "use the same time in ON and in the window");
    }
    source.time = Some(time);
    Ok(())
}
