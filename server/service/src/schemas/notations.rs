//! The notations by which a sink reads the fields of a topic's messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_schemas::{Column, Format, Notations, NumberUnits, Shape, TimeUnit};

use super::cache::SchemaCache;
use super::rows::value_subject;
use super::store::Registry;

/// The fields of a topic that have a notation or hold one, by name.
#[derive(Debug, Default)]
pub struct TopicNotations(BTreeMap<String, FieldShape>);

#[derive(Debug)]
struct FieldShape {
    shape: Arc<Shape>,
    /// Whether a job copies the field from another topic, so that no schema of this one shows it.
    is_copied: bool,
}

impl SchemaCache {
    /// Reads the notations in the schema `id`, or else in the newest schema of a topic's values.
    /// It does not check access to the schema.
    pub fn topic_notations(
        &self,
        view: &View,
        topic: &TopicName,
        id: Option<u32>,
    ) -> TopicNotations {
        let subject = value_subject(view, topic).and_then(|name| Registry(view).subject(&name));
        let Ok(subject) = subject else { return TopicNotations::default() };
        let id = id.or_else(|| Some(subject.live().next_back()?.id));
        let schema = id.and_then(|id| self.get(Registry(view), id).ok());
        let older = self.older_schemas(view, &subject);
        let columns = schema.and_then(|one| one.input_columns_after(&older)).map(|all| all.columns);
        let fields = columns.into_iter().flatten().filter_map(|column| {
            Some((column.name, FieldShape { shape: column.shape?, is_copied: false }))
        });
        TopicNotations(fields.collect())
    }

    /// Finds the times whose JSON has changed its unit with a version of a topic's Avro schema. A
    /// column of numbers keeps the first unit, because it has rows in that.
    pub fn number_units(&self, view: &View, topic: &TopicName) -> NumberUnits {
        let subject = value_subject(view, topic).and_then(|name| Registry(view).subject(&name));
        let Ok(subject) = subject else { return NumberUnits::new() };
        let newest = subject.live().next_back().map(|one| self.get(Registry(view), one.id));
        let avro = newest.and_then(Result::ok).filter(|one| one.format() == Format::Avro);
        let mut columns = avro.and_then(|one| one.columns()).map_or(Vec::new(), |all| all.columns);
        columns.retain(|column| json_unit(column).is_some());
        let mut units = NumberUnits::new();
        if columns.is_empty() {
            return units;
        }
        // The oldest version comes last, and so decides.
        for older in self.older_schemas(view, &subject).iter().filter_map(|one| one.columns()) {
            for column in &columns {
                let is_same =
                    |one: &&Column| one.name == column.name || column.aliases.contains(&one.name);
                let former = older.columns.iter().find(is_same);
                let Some(unit) = former.and_then(|former| former_unit(former, column)) else {
                    continue;
                };
                for name in std::iter::once(&column.name).chain(&column.aliases) {
                    units.insert(name.clone(), unit);
                }
            }
        }
        units
    }
}

fn json_unit(column: &Column) -> Option<TimeUnit> {
    column.shape.as_ref()?.notation()?.json_unit()
}

/// As in Avro, a plain integer is a count in the unit that a later version gives it.
fn former_unit(former: &Column, newest: &Column) -> Option<TimeUnit> {
    if former.shape.is_none() && matches!(former.sql_type.as_str(), "integer" | "bigint") {
        return newest.shape.as_ref()?.notation()?.stored_unit();
    }
    json_unit(former)
}

impl TopicNotations {
    /// Returns the shape of a whole payload.
    pub fn shape(&self) -> Arc<Shape> {
        let fields = self.0.iter().map(|(name, field)| (name.clone(), Arc::clone(&field.shape)));
        Arc::new(Shape::Record(fields.collect()))
    }

    /// Records that a job writes a value of this shape unchanged, as the field `name`.
    pub fn add_copy(&mut self, name: String, shape: Arc<Shape>) {
        self.0.entry(name).or_insert(FieldShape { shape, is_copied: true });
    }

    /// Returns those of the fields that are not nested.
    pub fn of_scalars(&self) -> Notations {
        let scalars = self.0.iter().filter_map(|(name, field)| match *field.shape {
            Shape::Value(notation) => Some((name.clone(), notation)),
            Shape::Array(_) | Shape::Map(_) | Shape::Record(_) => None,
        });
        scalars.collect()
    }

    /// Returns those of a message that names no schema.
    pub fn of_plain_message(&self) -> Notations {
        let fields = self.0.iter();
        fields.filter_map(|(name, field)| Some((name.clone(), field.shape.notation()?))).collect()
    }

    /// Completes those of a decoded message. A JSON Schema has no rules of evolution, so a plain
    /// integer of an older one gets the unit of the newest one here.
    pub fn of_message(&self, decoded: Arc<Notations>) -> Arc<Notations> {
        let mut all = decoded;
        for (name, field) in &self.0 {
            if let Some(notation) = field.shape.notation()
                && (field.is_copied || notation.is_count())
                && !all.contains_key(name)
            {
                Arc::make_mut(&mut all).insert(name.clone(), notation);
            }
        }
        all
    }
}
