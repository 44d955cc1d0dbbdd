//! Refuses jobs in which rows would replace each other by the untyped key of a stream.
//!
//! A stream gives `2` and `"2"` the same message key. That loses nothing while rows are only
//! appended, but does in a compacted topic, or in a table that has the keys of its messages.

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::cluster::metadata::View;
use sprawl_core::streams::{Column, DataType, Expr, Plan, Selected};
use sprawl_core::tasks::jobs::JobDefinition;
use sprawl_server_service::ServiceError;

use super::job::JobEntry;

const REMEDY: &str = "select the stream's key with a CAST, or use a table with the option key";

/// Checks each chain of jobs that passes message keys from, through or to `new`.
pub(super) fn check(
    view: &View,
    others: &[JobEntry],
    new: &JobDefinition,
) -> Result<(), ServiceError> {
    if !new.plan.is_revised() {
        return Ok(());
    }
    let jobs = others.iter().map(|job| &*job.definition).chain([new]);
    let writers: BTreeMap<_, _> = jobs.map(|job| (&job.output, job)).collect();
    let replacing = writers.values().copied().filter(|job| job.is_table || is_compacted(view, job));
    let mut pending: Vec<_> = replacing.map(|job| (job, false)).collect();
    let mut seen = BTreeSet::new();
    while let Some((job, has_new)) = pending.pop() {
        let has_new = has_new || job.output == new.output;
        if !seen.insert((&job.output, has_new)) {
            continue;
        }
        if has_new && has_untyped_key(job) {
            return Err(ServiceError::Invalid(format!(
                "a compacted topic or a table would identify rows by the untyped key of a stream, \
                 so 2 and \"2\" would replace each other; {REMEDY}"
            )));
        }
        if job.plan.key.is_empty() && job.plan.aggregation.is_none() {
            let inputs = job.plan.branches().filter_map(|plan| writers.get(&plan.source.topic));
            pending.extend(inputs.map(|input| (*input, has_new)));
        }
    }
    Ok(())
}

/// Warns of a stream whose topic became compacted after the check.
pub(super) fn advice(view: &View, job: &JobDefinition) -> Option<String> {
    (job.plan.is_revised() && is_compacted(view, job) && has_untyped_key(job)).then(|| {
        format!("2 and \"2\" replace each other as keys in the job's compacted topic; {REMEDY}")
    })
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
    plan.columns().iter().find_map(|item| {
        let Selected::Named(name, expr) = item else { return None };
        plan.row_type()?.field(name).filter(|_| expr == key).map(|field| field.data_type)
    })
}

/// The type of the input column that the key copies. The parts of UNION ALL may differ in it.
fn input_type(plan: &Plan, key: &Expr) -> Option<DataType> {
    let index_of = |expr: &Expr| {
        let Expr::Column(index) = expr else { return None };
        Some(*index as usize)
    };
    let mut index = index_of(key).filter(|_| plan.branches().count() == 1)?;
    if let Some(aggregation) = &plan.aggregation {
        index = index_of(aggregation.keys.get(index)?)?;
    }
    let column = plan.sources().flat_map(|source| &source.columns).nth(index)?;
    let Column::Typed(field) = column else { return None };
    Some(field.data_type)
}
