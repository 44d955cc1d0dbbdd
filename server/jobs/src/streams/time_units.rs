//! Refuses the statements that would put times of different units into one column.
//!
//! A job passes a count on as it is, such as Debezium's microseconds. Nothing in a row tells it
//! from the milliseconds that another `SELECT`, an earlier statement or a required schema has.

use std::collections::BTreeMap;
use std::sync::Arc;

use sprawl_core::cluster::metadata::View;
use sprawl_core::streams::{DataType, Plan, RowType};
use sprawl_core::tasks::jobs::JobDefinition;
use sprawl_server_service::ServiceError;
use sprawl_server_service::schemas::{Notation, SchemaCache, Shape, TimeUnit, required_subject};
use sprawl_sql::{Step, TimeCount};

use super::notations::{ResultShapes, branch_shapes};
use super::recorded_shapes;

/// The maximum number of nested values that are compared for one column.
const COMPARISONS_MAX: usize = 10_000;

/// Returns what the value at a path counts.
pub(super) fn count_at(mut shape: &Shape, path: &[Step<'_>]) -> Option<TimeCount> {
    for step in path {
        shape = match step {
            Step::Member(name) => shape.member(name)?,
            Step::Item => shape.item()?,
        };
    }
    let per_milli = |unit| match unit {
        TimeUnit::Millis => 1,
        TimeUnit::Micros => 1_000,
        TimeUnit::Nanos => 1_000_000,
    };
    let Shape::Value(notation) = shape else { return None };
    Some(match *notation {
        Notation::Date => TimeCount::Date,
        Notation::Timestamp(_) => TimeCount::MILLISECONDS,
        Notation::LocalTimestamp(unit) => TimeCount::Timestamp { per_milli: per_milli(unit) },
        Notation::TimeOfDay(unit) => TimeCount::TimeOfDay { per_milli: per_milli(unit) },
        Notation::Duration(unit) => TimeCount::Duration { per_milli: per_milli(unit) },
        _ => return None,
    })
}

/// Checks that the parts of `UNION ALL` agree.
pub(super) fn check_union(
    schemas: &SchemaCache,
    view: &View,
    plan: &Plan,
) -> Result<(), ServiceError> {
    if plan.union_all.is_empty() {
        return Ok(());
    }
    let branches = branch_shapes(schemas, view, plan);
    for (index, one) in branches.iter().enumerate() {
        for other in &branches[..index] {
            check(one, other, "another part of UNION ALL", "cast it to its type of time")?;
        }
    }
    Ok(())
}

/// Checks that a job's results agree with the schema that its topic requires.
pub(super) fn check_output(
    schemas: &SchemaCache,
    view: &View,
    job: &JobDefinition,
) -> Result<(), ServiceError> {
    if required_subject(view, &job.output).is_none() {
        return Ok(());
    }
    let required = schemas.topic_notations(view, &job.output, None).shape();
    let Shape::Record(required) = &*required else { return Ok(()) };
    let advice = "cast it to its type of time, and that to TEXT";
    let mut results = with_typed_times(schemas, view, &job.plan);
    results.try_for_each(|own| check(&own, required, "the topic's schema", advice))
}

/// Checks that the new rows of a stream agree with those that its topic has. `old` is the job that
/// it replaces.
pub(super) fn check_successor(
    schemas: &SchemaCache,
    view: &View,
    old: Option<&JobDefinition>,
    new: &JobDefinition,
) -> Result<(), ServiceError> {
    // A table writes its rows again, and a required schema gives all rows one unit.
    if new.is_table || required_subject(view, &new.output).is_some() {
        return Ok(());
    }
    let mut written = recorded_shapes::read(view, &new.output);
    if let Some(old) = old {
        written.extend(branch_shapes(schemas, view, &old.plan).into_iter().take(1).flatten());
    }
    add_typed_times(&mut written, RowType::of_topic(view, &new.output).as_ref());
    let advice = "rename the column, or create a job with another topic";
    for mut own in with_typed_times(schemas, view, &new.plan) {
        // The older rows would lose their unit, and a number without one counts milliseconds.
        let fields = new.plan.row_type.iter().flat_map(|row| &row.fields);
        for field in fields.filter(|field| field.data_type != DataType::Date) {
            own.entry(field.name.clone()).or_insert_with(milliseconds);
        }
        check(&own, &written, "the rows already written", advice)?;
    }
    Ok(())
}

/// Returns the shapes of each `SELECT`, with those of its timestamps.
fn with_typed_times<'a>(
    schemas: &SchemaCache,
    view: &View,
    plan: &'a Plan,
) -> impl Iterator<Item = ResultShapes> + use<'a> {
    branch_shapes(schemas, view, plan).into_iter().map(|mut shapes| {
        add_typed_times(&mut shapes, plan.row_type.as_ref());
        shapes
    })
}

/// A computed timestamp counts milliseconds.
fn add_typed_times(shapes: &mut ResultShapes, row: Option<&RowType>) {
    for field in row.iter().flat_map(|row| &row.fields) {
        if matches!(field.data_type, DataType::Timestamp | DataType::TimestampTz) {
            shapes.entry(field.name.clone()).or_insert_with(milliseconds);
        }
    }
}

fn milliseconds() -> Arc<Shape> {
    Arc::new(Shape::Value(Notation::Timestamp(TimeUnit::Millis)))
}

fn check(
    own: &ResultShapes,
    other: &BTreeMap<String, Arc<Shape>>,
    place: &str,
    advice: &str,
) -> Result<(), ServiceError> {
    let differs = |name: &&String| other.get(*name).is_some_and(|one| differ(&own[*name], one));
    match own.keys().find(differs) {
        Some(name) => Err(ServiceError::invalid(
            "sql",
            format!("column {name:?} has a time in another unit than in {place}; {advice}"),
        )),
        None => Ok(()),
    }
}

/// Whether two values have counts of different units in the same place.
fn differ(own: &Shape, other: &Shape) -> bool {
    let mut pending = vec![(own, other)];
    for _ in 0..COMPARISONS_MAX {
        match pending.pop() {
            None => break,
            Some(
                (Shape::Array(own), Shape::Array(other)) | (Shape::Map(own), Shape::Map(other)),
            ) => {
                pending.push((own, other));
            }
            Some((Shape::Record(own), Shape::Record(other))) => {
                let pairs =
                    own.iter().filter_map(|(name, one)| Some((&**one, &**other.get(name)?)));
                pending.extend(pairs);
            }
            Some((own, other)) => {
                if count_at(own, &[])
                    .zip(count_at(other, &[]))
                    .is_some_and(|(own, other)| own != other)
                {
                    return true;
                }
            }
        }
    }
    false
}
