//! The notations by which a sink reads the fields of a topic's messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_schemas::{Notations, Shape};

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
