//! Follows a column back through jobs to the PostgreSQL table that it is a copy of.

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_core::streams::{Expr, Plan, Selected, Source};
use sprawl_core::tasks::connectors::SourceTable;
use sprawl_core::tasks::jobs::JobDefinition;
use sprawl_sql::ordered_enums;

/// Returns the `sql_type` of the table's column.
pub(super) fn source_type(view: &View, topic: &TopicName, column: &str) -> Option<String> {
    let Some(writer) = JobDefinition::writer_of(view, topic) else {
        let mut columns = SourceTable::find(view, topic)?.columns.into_iter();
        return columns.find(|one| one.name == column).map(|one| one.sql_type);
    };
    // Jobs form no cycle, so the recursion ends.
    let plan = JobDefinition::of(view, &writer)?.plan;
    if plan.branches().count() > 1 {
        return None;
    }
    for item in plan.select.iter().rev() {
        match item {
            Selected::Named(name, expr) if name == column => {
                let (source, field) = copied_field(&plan, expr)?;
                return source_type(view, source, field);
            }
            // After a join, a later `*` may or may not have replaced the column.
            Selected::AllFields(_) if plan.join.is_some() => return None,
            Selected::AllFields(_) => return source_type(view, &plan.source.topic, column),
            Selected::Named(..) => {}
        }
    }
    None
}

/// Returns whether a plan orders an enum by labels that none of its columns has now.
pub(super) fn orders_outdated_enum(view: &View, plan: &Plan) -> bool {
    let mut outdated = ordered_enums(plan);
    if outdated.is_empty() {
        return false;
    }
    for source in plan.sources() {
        for name in source.columns.iter().filter_map(|column| column.field_name()) {
            if let Some(sql_type) = source_type(view, &source.topic, name)
                && let Some(labels) = sql_type.strip_prefix("enum ")
            {
                outdated.remove(labels);
            }
        }
    }
    !outdated.is_empty()
}

/// Returns the topic and the field that a result is a copy of.
fn copied_field<'a>(plan: &'a Plan, result: &Expr) -> Option<(&'a TopicName, &'a str)> {
    let (source, index) = locate(plan, input_index(plan, result)?)?;
    Some((&source.topic, source.columns[index].field_name()?))
}

/// Returns the index in the input row of the column that a result copies.
fn input_index(plan: &Plan, result: &Expr) -> Option<usize> {
    let copied = match (result, &plan.aggregation) {
        (Expr::Column(key), Some(aggregation)) => aggregation.keys.get(*key as usize)?,
        _ => result,
    };
    let Expr::Column(index) = copied else { return None };
    Some(*index as usize)
}

/// Returns the source of a column of the input row, and its index there.
fn locate(plan: &Plan, mut index: usize) -> Option<(&Source, usize)> {
    for source in plan.sources() {
        if index < source.columns.len() {
            return Some((source, index));
        }
        index -= source.columns.len();
    }
    None
}
