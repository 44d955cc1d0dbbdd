//! Plans `CREATE STREAM` and `CREATE TABLE`, and refuses the jobs that could not run correctly.

use sprawl_core::ids::TopicName;
use sprawl_core::streams::{Division, Expr, Plan};

use super::options::Options;
use super::select::{Context, Planned, Purpose};
use super::union::plan_branches;
use crate::catalog::Catalog;
use crate::error::{Result, refuse};
use crate::explain::explain_job;
use crate::statement::{CreateJob, JobKind};
use crate::syntax::{Create, Item, Select};

pub(super) fn plan_job(create: &Create, catalog: &dyn Catalog) -> Result<CreateJob> {
    check_clauses(&create.select)?;
    let settings = Options::of_job(&create.options)?;
    let options = settings.for_job(&create.name)?;
    let purpose =
        Purpose::Job { kind: create.kind, key: settings.get("key").map(|key| &key.value) };
    let context = Context {
        catalog,
        purpose,
        grace: settings.grace()?,
        order_by: &create.select.order_by,
        is_union: !create.select.union.is_empty(),
    };
    let Planned { mut plan, row_type, .. } = plan_branches(&create.select, context)?;
    check_key(create, &settings, &plan)?;
    settings.add_timing(&mut plan)?;
    check_ttl(create, &settings, &plan)?;
    plan.row_type = Some(row_type);
    settings.add_ttl_and_format(&mut plan)?;
    if let Some(aggregation) = plan.aggregation.as_ref()
        && plan.key.is_empty()
    {
        // In the group row, `window_start` follows the keys.
        let has_start = create.kind == JobKind::Table && aggregation.window.is_some();
        let width = aggregation.keys.len() as u32 + u32::from(has_start);
        plan.key = (0..width).map(Expr::Column).collect();
    }
    settings.add_mqtt_retain(&mut plan)?;
    let mut job = CreateJob {
        name: create.name.value.clone(),
        kind: create.kind,
        if_not_exists: create.if_not_exists,
        plan,
        options,
        explanation: String::new(),
    };
    check_parallelism(&job, &settings)?;
    check_topics(&job, create, &settings, catalog)?;
    job.explanation = explain_job(&job);
    Ok(job)
}

fn check_clauses(select: &Select) -> Result<()> {
    const HINT: &str = "a job never ends; sort or limit its output with a SELECT from the job";
    let has_distinct_on = select.distinct.iter().any(|distinct| !distinct.value.is_empty());
    if let Some(first) = select.order_by.first()
        && !has_distinct_on
    {
        return refuse(first.by.at, "a job cannot have ORDER BY", HINT);
    }
    if let Some(limit) = &select.limit {
        return refuse(limit.at, "a job cannot have LIMIT", HINT);
    }
    if let Some(setting) = select.emit.iter().flatten().next() {
        let hint = "write CREATE … name WITH (…) AS SELECT …";
        return refuse(setting.name.at, "the options of a job come before AS", hint);
    }
    Ok(())
}

fn check_key(create: &Create, settings: &Options<'_>, plan: &Plan) -> Result<()> {
    let select = &create.select;
    match (create.kind, &plan.aggregation, settings.get("key"), &select.join) {
        (JobKind::Stream, Some(aggregation), ..) if aggregation.window.is_none() => {
            let at = select.group_by.first().map_or(create.name.at, |first| first.at);
            let hint = "write CREATE TABLE for running totals, or add a window to GROUP BY: \
                        TUMBLE(_timestamp, INTERVAL '1' MINUTE)";
            refuse(at, "a stream can aggregate only within a window", hint)
        }
        (JobKind::Table, Some(_), Some(key), _) => {
            let hint = "remove the option: the key of this table is its GROUP BY clause";
            refuse(key.name.at, "an aggregated table cannot have the option key", hint)
        }
        (JobKind::Table, None, Some(key), _) if select.distinct.is_some() => {
            let hint = "remove the option: the key of this table is what DISTINCT compares";
            refuse(key.name.at, "a table with DISTINCT cannot have the option key", hint)
        }
        (JobKind::Table, None, None, _) if select.distinct.is_some() => {
            let has_star = select.items.iter().any(|item| matches!(item, Item::AllFields(_)));
            let Some(distinct) =
                select.distinct.iter().find(|one| has_star && one.value.is_empty())
            else {
                return Ok(());
            };
            let hint = "list the columns, or write DISTINCT ON (column) *";
            refuse(distinct.at, "a whole payload cannot be the key of a table", hint)
        }
        (JobKind::Table, None, None, None)
            if select.unnest.is_some() || !select.union.is_empty() =>
        {
            let hint = "add WITH (key = 'a, b') before AS, with columns that identify a result";
            refuse(create.name.at, "a table over UNNEST or UNION ALL needs a key", hint)
        }
        (JobKind::Table, None, None, Some(join)) => {
            let hint = "add WITH (key = 'column') before AS, or a GROUP BY clause";
            refuse(join.relation.name.at, "a table over a join needs a key", hint)
        }
        _ => Ok(()),
    }
}

fn check_ttl(create: &Create, settings: &Options<'_>, plan: &Plan) -> Result<()> {
    let has_keys = create.kind == JobKind::Table || plan.distinct.is_some();
    match settings.get("state_ttl") {
        Some(ttl) if !has_keys || plan.window().is_some() => {
            let message = "state_ttl applies only to DISTINCT, and to a table without a window";
            refuse(
                ttl.name.at,
                message,
                "remove it; windows and interval joins expire by themselves",
            )
        }
        _ => Ok(()),
    }
}

/// Tasks divide a join by its key, so the rows of one group or table key could reach several.
fn check_parallelism(job: &CreateJob, settings: &Options<'_>) -> Result<()> {
    let is_single = job.plan.division(job.kind == JobKind::Table) == Division::Single;
    let is_split = is_single && job.options.parallelism > 1;
    if let Some(setting) = settings.get("parallelism")
        && is_split
    {
        let message = "a join with GROUP BY or DISTINCT, or into a table, needs parallelism = 1";
        let hint = "create a parallel stream for the join, and a second job that reads it";
        return refuse(setting.value.at, message, hint);
    }
    Ok(())
}

fn check_topics(
    job: &CreateJob,
    create: &Create,
    settings: &Options<'_>,
    catalog: &dyn Catalog,
) -> Result<()> {
    let output = &job.options.topic;
    let errors = &job.options.errors_topic;
    let is_compacted = |topic: &TopicName| catalog.topic(topic).map(|entry| entry.is_compacted);
    let is_source = |topic: &TopicName| job.plan.sources().any(|source| source.topic == *topic);
    let (option, message) = if is_source(output) {
        ("topic", format!("the job would write to its own source \"{output}\""))
    } else if is_source(errors) {
        ("errors_topic", format!("the job would write errors to its own source \"{errors}\""))
    } else if output == errors {
        ("errors_topic", format!("topic \"{errors}\" cannot hold both the results and the errors"))
    } else if job.kind == JobKind::Table && is_compacted(output) == Some(false) {
        ("topic", format!("topic \"{output}\" exists and is not compacted, as a table's must be"))
    } else if is_compacted(errors) == Some(true) {
        ("errors_topic", format!("topic \"{errors}\" is compacted, so it would lose errors"))
    } else {
        return Ok(());
    };
    let at = settings.get(option).map_or(create.name.at, |setting| setting.value.at);
    refuse(at, message, format!("choose another topic with WITH ({option} = 'name')"))
}
