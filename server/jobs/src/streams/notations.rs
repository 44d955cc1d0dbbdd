//! The notations of a topic's fields: those of its schema, and those of the values that jobs copy.
//!
//! SQL reads a time of day or one of Debezium's timestamps as the count that its schema stores, and
//! bytes as base64. A sink behind the job still has to know what they are.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sprawl_core::cluster::metadata::{SettingUpdate, View, WriteMode};
use sprawl_core::ids::TopicName;
use sprawl_core::streams::expression::{Function, Operation, Operator};
use sprawl_core::streams::{
    AggregateFunction, Column, DataType, Expr, Plan, RowType, Selected, Value,
};
use sprawl_core::tasks::jobs::JobDefinition;
use sprawl_server_service::schemas::{
    Notation, SchemaCache, Shape, TopicNotations, required_subject,
};

use super::recorded_shapes;

/// The maximum number of jobs through which the fields of one topic are followed.
const JOBS_MAX: usize = 32;

/// Returns the notations of a topic's fields.
pub(crate) fn topic_notations(
    schemas: &SchemaCache,
    view: &View,
    topic: &TopicName,
) -> TopicNotations {
    Search { schemas, view, jobs: 0 }.of(topic, None)
}

/// The shapes of the results of one `SELECT`, by name.
pub(super) type ResultShapes = BTreeMap<String, Arc<Shape>>;

/// Returns the shapes of the results of each `SELECT` of a plan.
pub(super) fn branch_shapes(schemas: &SchemaCache, view: &View, plan: &Plan) -> Vec<ResultShapes> {
    Search { schemas, view, jobs: 0 }.branches(plan)
}

/// Returns the update that records the notations of a job that is created or replaced. The columns
/// that only older rows have keep theirs.
pub(super) fn record_new(
    schemas: &SchemaCache,
    view: &View,
    job: &JobDefinition,
) -> Option<SettingUpdate> {
    let row = job.plan.row_type.as_ref()?;
    let mut shapes = recorded_shapes::read(view, &job.output);
    shapes.retain(|name, _| !row.is_open && row.field(name).is_none());
    shapes.extend(Search { schemas, view, jobs: 0 }.written(&job.plan));
    recorded_shapes::update(view, &job.output, shapes)
}

/// Returns the update that records what a job has come to copy since its creation.
pub(super) fn record_last(
    schemas: &SchemaCache,
    view: &View,
    job: &JobDefinition,
) -> Option<SettingUpdate> {
    let is_local = !matches!(view.settings.write_mode(&job.output), WriteMode::Mirror(_));
    RowType::of_topic(view, &job.output).filter(|_| is_local)?;
    let mut shapes = recorded_shapes::read(view, &job.output);
    shapes.extend(Search { schemas, view, jobs: 0 }.written(&job.plan));
    recorded_shapes::update(view, &job.output, shapes)
}

struct Search<'a> {
    schemas: &'a SchemaCache,
    view: &'a View,
    /// The number of jobs that were followed so far.
    jobs: usize,
}

/// The shape of each column of a row.
type RowShapes = Vec<Option<Arc<Shape>>>;

impl Search<'_> {
    /// `reader` is the schema with which a job reads the topic.
    fn of(&mut self, topic: &TopicName, reader: Option<u32>) -> TopicNotations {
        let mut found = self.schemas.topic_notations(self.view, topic, reader);
        if required_subject(self.view, topic).is_some() {
            return found;
        }
        let mut shapes = recorded_shapes::read(self.view, topic);
        if let Some(plan) = self.writer(topic) {
            shapes.extend(self.written(&plan));
        }
        shapes.into_iter().for_each(|(name, shape)| found.add_copy(name, shape));
        found
    }

    /// Returns the shapes that all results of a plan have.
    fn written(&mut self, plan: &Plan) -> ResultShapes {
        let mut branches = self.branches(plan).into_iter();
        let mut shapes = branches.next().unwrap_or_default();
        for other in branches {
            shapes.retain(|name, shape| other.get(name) == Some(shape));
        }
        if plan.writes_json_as_text {
            let fields = plan.row_type.iter().flat_map(|row| &row.fields);
            for field in fields.filter(|field| field.data_type == DataType::Json) {
                if !matches!(shapes.get(&field.name).map(Arc::as_ref), Some(Shape::Value(_))) {
                    shapes.insert(field.name.clone(), Arc::new(Shape::Value(Notation::JsonText)));
                }
            }
        }
        shapes
    }

    fn branches(&mut self, plan: &Plan) -> Vec<ResultShapes> {
        let sources: BTreeMap<_, _> = (plan.sources())
            .map(|one| (&one.topic, self.of(&one.topic, plan.reader_schema(&one.topic))))
            .collect();
        plan.branches().map(|branch| result_shapes(branch, &sources)).collect()
    }

    /// Returns the plan of the job that decides about the types of a topic's fields.
    fn writer(&mut self, topic: &TopicName) -> Option<Plan> {
        self.jobs += 1;
        if self.jobs > JOBS_MAX {
            return None;
        }
        // Only the output of a job has this, and looking for the job can decode all of them.
        RowType::of_topic(self.view, topic)?;
        Some(JobDefinition::of(self.view, &JobDefinition::writer_of(self.view, topic)?)?.plan)
    }
}

fn result_shapes(plan: &Plan, sources: &BTreeMap<&TopicName, TopicNotations>) -> ResultShapes {
    let row = result_row(plan, sources);
    let mut shapes = BTreeMap::new();
    // A later item replaces an earlier one of the same name.
    let mut replaced = BTreeSet::new();
    for item in plan.select.iter().rev() {
        match item {
            Selected::Named(name, expr) => {
                if replaced.insert(name) {
                    shapes.extend(shape_of(expr, &row).map(|shape| (name.clone(), shape)));
                }
            }
            Selected::AllFields(index) => {
                if let Some(Shape::Record(fields)) = row[*index as usize].as_deref() {
                    let kept = fields.iter().filter(|(name, _)| !replaced.contains(name));
                    shapes.extend(kept.map(|(name, shape)| (name.clone(), Arc::clone(shape))));
                }
                // This `*` may or may not have replaced any earlier column.
                break;
            }
        }
    }
    shapes
}

/// Returns the shapes of the input row, or with an aggregation those of the group row.
fn result_row(plan: &Plan, sources: &BTreeMap<&TopicName, TopicNotations>) -> RowShapes {
    let mut row = RowShapes::new();
    for source in std::iter::once(&plan.source).chain(plan.join.iter().map(|join| &join.source)) {
        let payload = sources.get(&source.topic).map(TopicNotations::shape);
        row.extend(source.columns.iter().map(|column| match column {
            Column::Payload => payload.clone(),
            other => payload.as_ref()?.member(other.field_name()?).cloned(),
        }));
    }
    let element = plan.source.columns.iter().position(|column| *column == Column::Element);
    if let Some((index, unnest)) = element.zip(plan.unnest.as_ref()) {
        row[index] = shape_of(&unnest.array, &row).and_then(|array| array.item().cloned());
    }
    let Some(aggregation) = &plan.aggregation else { return row };
    let keys = aggregation.keys.iter().map(|key| shape_of(key, &row));
    let aggregates = aggregation.aggregates.iter().map(|one| match (one.function, &one.argument) {
        (AggregateFunction::Min | AggregateFunction::Max, argument) => shape_of(argument, &row),
        (_, Expr::Typed(Operation::ListElement { .. }, operands)) => {
            Some(Arc::new(Shape::Array(shape_of(operands.get(1)?, &row)?)))
        }
        _ => None,
    });
    // The bounds of the window lie between the two.
    keys.chain([None, None]).chain(aggregates).collect()
}

/// Returns the shape of an expression that passes a value on.
fn shape_of(expr: &Expr, row: &RowShapes) -> Option<Arc<Shape>> {
    use Function as F;
    let operands = expr.operands();
    match expr {
        Expr::Column(index) => row.get(*index as usize)?.clone(),
        Expr::Typed(Operation::Function(F::Member) | Operation::Element, _) => {
            let (container, path) = operands.split_first()?;
            path.iter().try_fold(shape_of(container, row)?, |shape, step| match step {
                Expr::Literal(Value::Text(name)) => shape.member(name).cloned(),
                _ => shape.item().cloned(),
            })
        }
        Expr::Typed(Operation::ToArray(_) | Operation::Function(F::NullIf), _) => {
            shape_of(operands.first()?, row)
        }
        Expr::Operator(Operator::Coalesce, _)
        | Expr::Typed(Operation::Function(F::Greatest | F::Least), _) => {
            common_shape(operands.iter(), row)
        }
        // Tests and results alternate, and the last operand is the result of ELSE.
        Expr::Operator(Operator::Case, _) => {
            common_shape(operands.iter().skip(1).step_by(2).chain(operands.last()), row)
        }
        Expr::Operator(Operator::CaseOf, _)
        | Expr::Typed(Operation::Operator(Operator::CaseOf), _) => {
            common_shape(operands.iter().skip(2).step_by(2).chain(operands.last()), row)
        }
        _ => None,
    }
}

/// Returns the shape that all alternatives have. A constant, such as 0 for a count, fits any.
fn common_shape<'a>(all: impl Iterator<Item = &'a Expr>, row: &RowShapes) -> Option<Arc<Shape>> {
    let values = all.filter(|one| !matches!(one, Expr::Literal(Value::Null | Value::Int(_))));
    let mut shapes = values.map(|one| shape_of(one, row));
    let first = shapes.next()??;
    shapes.all(|other| other.as_ref() == Some(&first)).then_some(first)
}
