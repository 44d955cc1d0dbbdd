//! The notations by which a sink reads the fields of a topic's messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_schemas::{Notation, Notations};

use super::cache::SchemaCache;
use super::rows::value_subject;
use super::store::Registry;

/// The fields of a topic that have a notation, by name.
#[derive(Debug, Default)]
pub struct TopicNotations(BTreeMap<String, FieldNotation>);

#[derive(Debug)]
struct FieldNotation {
    notation: Notation,
    is_array: bool,
    /// The names that the field had in older schemas.
    aliases: Vec<String>,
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
            let field = FieldNotation {
                notation: column.notation?,
                is_array: column.is_array,
                aliases: column.aliases,
                is_copied: false,
            };
            Some((column.name, field))
        });
        TopicNotations(fields.collect())
    }
}

impl TopicNotations {
    /// Returns the names of the fields.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Records that a job writes the field `from` of `source` unchanged, as the field `name`.
    pub fn add_copy(&mut self, name: &str, source: &Self, from: &str) {
        if let Some(&FieldNotation { notation, is_array, .. }) = source.0.get(from) {
            let copy = FieldNotation { notation, is_array, aliases: Vec::new(), is_copied: true };
            self.0.entry(name.to_owned()).or_insert(copy);
        }
    }

    /// Returns those of the fields that are not arrays.
    pub fn of_scalars(&self) -> Notations {
        let scalars = self.0.iter().filter(|(_, field)| !field.is_array);
        scalars.map(|(name, field)| (name.clone(), field.notation)).collect()
    }

    /// Returns those of a message that names no schema.
    pub fn of_plain_message(&self) -> Notations {
        self.0.iter().map(|(name, field)| (name.clone(), field.notation)).collect()
    }

    /// Returns those of a message whose schema has the notations `written`. As in Avro's own
    /// resolution, a plain integer of an older schema has the unit that the newest one gives it.
    pub fn of_message(&self, written: Arc<Notations>) -> Arc<Notations> {
        let mut all = written;
        for (name, field) in &self.0 {
            let own = field.notation;
            let Some(notation) = (if field.is_copied { Some(own) } else { own.of_older_value() })
            else {
                continue;
            };
            for name in std::iter::once(name).chain(&field.aliases) {
                if !all.contains_key(name) {
                    Arc::make_mut(&mut all).insert(name.clone(), notation);
                }
            }
        }
        all
    }
}
