//! Finds the jobs whose rows replace each other by the untyped key of a stream.
//!
//! A stream gives `2` and `"2"` the same message key. That loses nothing while rows are only
//! appended, but does in a compacted topic, or in a table that has the keys of its messages.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use sprawl_core::cluster::metadata::View;
use sprawl_core::streams::{Column, DataType, Expr, Plan, Selected};
use sprawl_core::tasks::jobs::JobDefinition;

use super::job::JobEntry;

/// Warns if a job's rows are identified by an untyped key: its own, or one from a stream before it.
pub(super) fn advice(view: &View, job: &JobDefinition) -> Option<String> {
    if !job.plan.is_revised || !(job.is_table || is_compacted(view, job)) {
        return None;
    }
    let jobs = LazyCell::new(|| JobEntry::all(view).collect::<Vec<_>>());
    let mut pending = vec![job];
    let mut seen = BTreeSet::new();
    while let Some(job) = pending.pop() {
        if has_untyped_key(job) {
            return Some(String::from(
                "rows are identified by the text of a stream's untyped key, so 2 and \"2\" are one \
                 key; select that key with a CAST, or use a table with the option key",
            ));
        }
        if seen.insert(&job.output) && job.plan.key.is_empty() && job.plan.aggregation.is_none() {
            let is_input = |other: &&JobDefinition| {
                job.plan.branches().any(|plan| plan.source.topic == other.output)
            };
            pending.extend(jobs.iter().map(|other| &*other.definition).filter(is_input));
        }
    }
    None
}

fn is_compacted(view: &View, job: &JobDefinition) -> bool {
    view.topics.get(&job.output).is_some_and(|topic| topic.config.compaction)
}

/// A table keeps the types of its keys apart, and so does the JSON of a key with several columns.
fn has_untyped_key(job: &JobDefinition) -> bool {
    let plan = &job.plan;
    let [key] = &plan.key[..] else { return false };
    let mut types = [selected_type(plan, key), input_type(plan, key)].into_iter().flatten();
    !job.is_table && types.all(|one| matches!(one, DataType::Any | DataType::Json))
}

/// The type of the output column that holds the key.
fn selected_type(plan: &Plan, key: &Expr) -> Option<DataType> {
    plan.select.iter().find_map(|item| {
        let Selected::Named(name, expr) = item else { return None };
        if expr != key {
            return None;
        }
        plan.row_type.as_ref()?.field(name).map(|field| field.data_type)
    })
}

/// The type of the input column that the key copies. The parts of UNION ALL may differ in it.
fn input_type(plan: &Plan, key: &Expr) -> Option<DataType> {
    let index_of = |expr: &Expr| {
        let Expr::Column(index) = expr else { return None };
        Some(*index as usize)
    };
    if plan.branches().count() != 1 {
        return None;
    }
    let mut index = index_of(key)?;
    if let Some(aggregation) = &plan.aggregation {
        index = index_of(aggregation.keys.get(index)?)?;
    }
    let column = plan.sources().flat_map(|source| &source.columns).nth(index)?;
    let Column::Typed(field) = column else { return None };
    column.message_part().is_none().then_some(field.data_type)
}
