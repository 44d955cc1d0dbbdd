//! Builds the plan of a `SELECT`.

use sprawl_core::streams::plan::{Aggregation, Column, JoinKind, Selected, Source};
use sprawl_core::streams::{Distinct, Expr, Plan, RowType, Unnest};

use super::continuous;
use super::grouping::{Grouping, window_call};
use super::inputs::{Input, bind_unnest, qualifiers};
use super::join::plan_join;
use super::layout::Layout;
use super::ordering::Ordering;
use super::output::Output;
use crate::bind::{Binder, Clause, Slot, without_time_cast};
use crate::catalog::Catalog;
use crate::error::{Result, refuse};
use crate::statement::{Direction, JobKind};
use crate::syntax::{Expression, Located, Name, Select, SortKey};

/// The use of a `SELECT`.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// A one-off query, whose first source may be the rows of a table.
    Query { scans_table: bool },
    /// A query with `EMIT CHANGES`.
    Live,
    /// A job, with its option `key`.
    Job { kind: JobKind, key: Option<&'a Name> },
}

/// The context that all `SELECT`s of a statement share.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) catalog: &'a dyn Catalog,
    pub(super) purpose: Purpose<'a>,
    pub(super) grace: i64,
    pub(super) order_by: &'a [SortKey],
    pub(super) is_union: bool,
}

/// A plan, and the description of its results.
pub(super) struct Planned {
    pub(super) plan: Plan,
    /// The name of each item of the SELECT list; `None` for `*`.
    pub(super) names: Vec<Option<String>>,
    pub(super) row_type: RowType,
    /// In a query, the direction of each expression of the plan's key.
    pub(super) order: Vec<Direction>,
}

/// The expressions over the result row.
struct Results {
    output: Output,
    key: Vec<Located<Expr>>,
    having: Option<Located<Expr>>,
    ordering: Ordering,
}

/// Plans one `SELECT`, whose columns get `names` if it follows UNION ALL. Until [`lay_out`], the
/// plan's expressions refer to the binder's slots.
pub(super) fn plan_select(
    select: &Select,
    names: Option<&[Option<String>]>,
    context: Context<'_>,
) -> Result<Planned> {
    let Context { catalog, purpose, grace, .. } = context;
    let has_window = select.group_by.iter().any(|item| window_call(item).is_some());
    let scans_table = matches!(purpose, Purpose::Query { scans_table: true });
    let is_job = matches!(purpose, Purpose::Job { .. });
    let binder = &mut Binder::new(catalog, qualifiers(select)?, has_window, scans_table);
    let left = Input::bind(binder, 0, &select.from, catalog)?;
    let right = select.join.as_ref().map(|join| Input::bind(binder, 1, &join.relation, catalog));
    let right = right.transpose()?;
    let array = select.unnest.as_ref().map(|unnest| bind_unnest(binder, unnest)).transpose()?;
    binder.set_unnested(array.clone());
    let output = Output::bind(binder, select, names, is_job)?;
    let mut source = Source { topic: left.topic, columns: Vec::new(), time: None };
    let join =
        select.join.as_ref().zip(right).map(|(clause, right)| {
            plan_join(binder, clause, &mut source, right.topic, right.is_table)
        });
    let join = join.transpose()?;
    if is_job && join.iter().any(|join| join.kind != JoinKind::Table) {
        // A result has the timestamp of its left row, which may wait in the state.
        binder.refer(Slot::Input(0, Column::Timestamp));
    }
    let filter = select.filter.as_ref().map(|filter| binder.bind(filter, Clause::Where));
    let filter = filter.transpose()?;
    let mut grouping = Grouping::bind(binder, &select.group_by, &output)?;
    if let Some(time) = grouping.time.take() {
        set_window_time(binder, &mut source, time, join.as_ref().map(|join| join.kind))?;
    }
    let names = output.columns.iter().map(|column| column.name.clone()).collect();
    let columns = output.columns.iter().map(|column| (column.name.as_deref(), &column.expr.value));
    let row_type = binder.row_type(columns);
    let results = bind_results(binder, select, output, context)?;
    let order = results.ordering.keys.iter().map(|(_, direction)| *direction).collect();
    let is_aggregated = !select.group_by.is_empty()
        || select.having.is_some()
        || binder.slots().iter().any(|slot| matches!(slot, Slot::Aggregate(_)));
    let layout = Layout::new(binder);
    let plan = Plan { join, filter, grace, ..Plan::of_source(source) };
    let mut plan = lay_out(&layout, plan, is_aggregated.then_some(grouping), results)?;
    plan.has_typed_keys = has_keys(&plan);
    add_reader_schemas(&mut plan, catalog);
    if let Some((mut array, unnest)) = array.zip(select.unnest.as_ref()) {
        layout.over_source(&mut array);
        plan.unnest = Some(Unnest { array, is_left: unnest.is_left });
    }
    // A live query cannot take a row back, so without aggregates it shows each new version.
    if left.has_changes && !scans_table && (is_aggregated || !matches!(purpose, Purpose::Live)) {
        plan.follows_changes = true;
    }
    continuous::check(select, &plan, purpose, left.has_changes)?;
    Ok(Planned { plan, names, row_type, order })
}

fn has_keys(plan: &Plan) -> bool {
    plan.join.is_some()
        || plan.aggregation.is_some()
        || plan.distinct.is_some()
        || !plan.key.is_empty()
}

fn add_reader_schemas(plan: &mut Plan, catalog: &dyn Catalog) {
    let topics: Vec<_> = plan.sources().map(|source| source.topic.clone()).collect();
    for topic in topics {
        if let Some(id) = catalog.reader_schema(&topic) {
            plan.reader_schemas.push((topic, id));
        }
    }
}

fn bind_results(
    binder: &mut Binder<'_>,
    select: &Select,
    output: Output,
    context: Context<'_>,
) -> Result<Results> {
    let having = select.having.as_ref().map(|having| located(binder, having, Clause::Having));
    let having = having.transpose()?;
    let ordering = Ordering::bind(binder, &output, select, context)?;
    let key = match context.purpose {
        Purpose::Job { key: Some(names), .. } => output.key(binder, names)?,
        Purpose::Job { kind: JobKind::Table, .. } => ordering.distinct.clone(),
        Purpose::Job { .. } | Purpose::Live => Vec::new(),
        Purpose::Query { .. } => ordering.keys.iter().map(|(key, _)| key.clone()).collect(),
    };
    Ok(Results { output, key, having, ordering })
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
    if !results.ordering.distinct.is_empty() {
        let mut distinct = Distinct::default();
        for on in results.ordering.distinct {
            distinct.on.push(over_result(on)?);
        }
        for (key, direction) in results.ordering.ranking {
            distinct.order.push((over_result(key)?, direction == Direction::Descending));
        }
        plan.distinct = Some(distinct);
    }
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

fn set_window_time(
    binder: &Binder<'_>,
    source: &mut Source,
    time: Located<Expr>,
    join: Option<JoinKind>,
) -> Result<()> {
    let Located { at, value: time } = time;
    let is_element =
        |slot: &Slot| matches!(slot, Slot::Input(_, Column::Element | Column::Ordinal));
    if binder.only_source(&time) != Some(0) || binder.slots_in(&time).any(is_element) {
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
