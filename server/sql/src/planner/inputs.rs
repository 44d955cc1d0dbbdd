//! Resolves the inputs of a `SELECT`, and finds out whether their rows can change.

use sprawl_core::ids::TopicName;
use sprawl_core::streams::{Column, Expr};

use crate::bind::{Binder, Clause, Slot};
use crate::catalog::Catalog;
use crate::error::{Result, quoted, refuse, suggest};
use crate::syntax::{Name, Relation, Select, Unnest};

/// The topic that a relation stands for.
pub(super) struct Input {
    pub(super) topic: TopicName,
    /// Whether a message replaces or deletes the row of its key.
    pub(super) has_changes: bool,
    /// Whether a join looks up its newest rows.
    pub(super) is_table: bool,
}

impl Input {
    /// Resolves the source with this number, and gives the binder its columns.
    pub(super) fn bind(
        binder: &mut Binder<'_>,
        source: usize,
        relation: &Relation,
        catalog: &dyn Catalog,
    ) -> Result<Self> {
        let (topic, is_compacted) = resolve(&relation.name, catalog)?;
        let declared = binder.declared_fields(&relation.columns)?;
        binder.describe_source(source, &topic, &declared);
        let has_changes =
            !relation.is_history && catalog.has_changes(&topic).unwrap_or(is_compacted);
        let is_table = has_changes || is_compacted && !relation.is_history;
        Ok(Self { topic, has_changes, is_table })
    }
}

/// Binds the array of `UNNEST`, and defines the names of its columns.
pub(super) fn bind_unnest(binder: &mut Binder<'_>, unnest: &Unnest) -> Result<Expr> {
    let array = binder.bind(&unnest.array, Clause::On)?;
    let array = binder.to_array(array);
    for (name, value) in unnest_columns(binder, unnest) {
        binder.define(&unnest.alias, name, value);
    }
    Ok(array)
}

/// The columns that `UNNEST` adds, with their names.
pub(super) fn unnest_columns<'a>(
    binder: &mut Binder<'_>,
    unnest: &'a Unnest,
) -> Vec<(&'a str, Expr)> {
    let names = std::iter::once(&unnest.element).chain(&unnest.ordinal);
    let columns = names.zip([Column::Element, Column::Ordinal]);
    columns.map(|(name, column)| (name.as_str(), binder.refer(Slot::Input(0, column)))).collect()
}

/// The names that qualify the columns of each source.
pub(super) fn qualifiers(select: &Select) -> Result<Vec<&str>> {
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
    let topic = job
        .as_ref()
        .map(|job| job.output.clone())
        .or_else(|| TopicName::parse_any(&name.value).ok());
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
