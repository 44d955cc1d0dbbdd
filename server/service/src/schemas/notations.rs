//! The notations by which a sink reads the fields of a topic's messages.

use std::sync::Arc;

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_schemas::{Column, Notations};

use super::cache::SchemaCache;
use super::rows::value_subject;
use super::store::Registry;

/// The fields that have a notation in the newest schema of a topic's values.
#[derive(Debug, Default)]
pub struct TopicNotations(Vec<Column>);

impl SchemaCache {
    /// Reads the notations of a topic, without checking access to its schema.
    pub fn topic_notations(&self, view: &View, topic: &TopicName) -> TopicNotations {
        let newest = || {
            let subject = Registry(view).subject(&value_subject(view, topic).ok()?).ok()?;
            let id = subject.live().next_back()?.id;
            self.get(Registry(view), id).ok()?.input_columns()
        };
        let columns = newest().into_iter().flat_map(|all| all.columns);
        TopicNotations(columns.filter(|column| column.notation.is_some()).collect())
    }
}

impl TopicNotations {
    /// Returns those of the fields that are not arrays.
    pub fn of_scalars(&self) -> Notations {
        let scalars = self.0.iter().filter(|column| !column.is_array);
        scalars.filter_map(|column| Some((column.name.clone(), column.notation?))).collect()
    }

    /// Returns those of a message whose schema has the notations `written`. As in Avro's own
    /// resolution, a plain integer of an older schema has the unit that the newest one gives it.
    pub fn of_message(&self, written: Arc<Notations>) -> Arc<Notations> {
        let mut all = written;
        for column in &self.0 {
            let Some(count) = column.notation.and_then(|one| one.of_plain_integer()) else {
                continue;
            };
            for name in std::iter::once(&column.name).chain(&column.aliases) {
                if !all.contains_key(name) {
                    Arc::make_mut(&mut all).insert(name.clone(), count);
                }
            }
        }
        all
    }
}
