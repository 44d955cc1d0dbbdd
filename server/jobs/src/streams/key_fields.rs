//! Traces the message keys of a topic to its fields, through the jobs and the source behind it.

use sprawl_connectors::KeyFields;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_core::streams::expression::{Operation, Operator};
use sprawl_core::streams::{Column, Expr, Plan, Selected};
use sprawl_core::tasks::connectors::SourceTable;
use sprawl_core::tasks::jobs::JobDefinition;

/// Returns the fields in a topic's keys; `None` if an application chooses the keys.
pub(crate) fn key_fields(view: &View, topic: &TopicName) -> Option<KeyFields> {
    let mut topic = topic.clone();
    let mut keep_keys = Vec::new();
    // Jobs form no cycle, so this ends.
    let origin = loop {
        let Some(writer) = JobDefinition::writer_of(view, &topic) else {
            break of_source(view, &topic)?;
        };
        let plan = JobDefinition::of(view, &writer)?.plan;
        if !plan.key.is_empty() || plan.aggregation.is_some() {
            break of_keyed_plan(&plan);
        }
        if plan.branches().count() > 1 {
            return None;
        }
        topic = plan.source.topic.clone();
        keep_keys.push(plan);
    };
    Some(keep_keys.iter().rfold(origin, |input, plan| passed_on(plan, &input)))
}

fn of_source(view: &View, topic: &TopicName) -> Option<KeyFields> {
    let table = SourceTable::find(view, topic).filter(|table| !table.key.is_empty())?;
    let parts = table.key.into_iter().map(|name| vec![name]).collect();
    Some(KeyFields { parts, whole: Vec::new(), follows_changes: true })
}

/// Describes the key of `GROUP BY`, `DISTINCT` or the option `key`.
fn of_keyed_plan(plan: &Plan) -> KeyFields {
    let mut parts = Vec::new();
    for part in plan.key.iter().map(without_casts) {
        let mut fields = selected_as(plan, |expr| expr == part);
        let copied = input_column(plan, part).and_then(Column::field_name);
        fields.extend(copied.filter(|name| is_kept_by_star(plan, name)).map(str::to_owned));
        parts.push(fields);
    }
    KeyFields { parts, whole: Vec::new(), follows_changes: plan.emits_changes(false) }
}

/// Describes the key of a plan whose rows keep the keys of their input messages.
fn passed_on(plan: &Plan, input: &KeyFields) -> KeyFields {
    let first_source = |expr: &Expr| {
        let Expr::Column(index) = expr else { return None };
        plan.source.columns.get(*index as usize)
    };
    let renamed = |names: &Vec<String>| {
        let mut fields = selected_as(plan, |expr| {
            let field = first_source(expr).and_then(Column::field_name);
            names.iter().any(|name| field == Some(name.as_str()))
        });
        fields.extend(names.iter().filter(|name| is_kept_by_star(plan, name)).cloned());
        fields
    };
    let mut whole = renamed(&input.whole);
    whole.extend(selected_as(plan, |expr| {
        matches!(first_source(expr), Some(Column::Key | Column::DecodedKey))
    }));
    let parts = input.parts.iter().map(renamed).collect();
    KeyFields { parts, whole, follows_changes: plan.emits_changes(false) }
}

/// Returns the names of the output columns whose expressions pass a test.
fn selected_as(plan: &Plan, is_wanted: impl Fn(&Expr) -> bool) -> Vec<String> {
    let names = plan.select.iter().filter_map(|item| {
        let Selected::Named(name, expr) = item else { return None };
        is_wanted(without_casts(expr)).then(|| name.clone())
    });
    names.collect()
}

/// Returns whether `*` selects a field, and no later column replaces it.
fn is_kept_by_star(plan: &Plan, field: &str) -> bool {
    for item in plan.select.iter().rev() {
        match item {
            Selected::AllFields(_) => return true,
            Selected::Named(name, _) if name == field => return false,
            Selected::Named(..) => {}
        }
    }
    false
}

fn input_column<'a>(plan: &'a Plan, expr: &Expr) -> Option<&'a Column> {
    let Expr::Column(index) = expr else { return None };
    plan.sources().flat_map(|source| &source.columns).nth(*index as usize)
}

/// A sink converts a key to the type of its column, as a cast has converted the field.
fn without_casts(expr: &Expr) -> &Expr {
    match expr {
        Expr::Operator(Operator::Cast(_), operands)
        | Expr::Typed(Operation::Cast(_) | Operation::Shortest, operands) => {
            operands.first().map_or(expr, without_casts)
        }
        _ => expr,
    }
}
