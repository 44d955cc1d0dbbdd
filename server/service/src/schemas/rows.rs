//! The messages of a subject as typed rows.

use sprawl_core::cluster::access::Permissions;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_core::streams::{DataType, Field, RowType};
use sprawl_schemas::Column;

use super::cache::SchemaCache;
use super::error::RegistryError;
use super::requirement::required_subject;
use super::store::Registry;
use super::subject::{Subject, SubjectName};

/// The number of older versions that are searched for fields that have changed since.
const VERSIONS_MAX: usize = 16;

impl SchemaCache {
    /// Returns the columns of the newest schema of a topic's values, if the client may read it.
    /// Call it off the threads that serve connections.
    pub fn row_type(
        &self,
        view: &View,
        granted: Option<&Permissions>,
        topic: &TopicName,
    ) -> Option<RowType> {
        let subject = self.readable_subject(view, granted, topic)?;
        let mut versions =
            subject.live().rev().map(|one| self.get(Registry(view), one.id).ok()?.input_columns());
        let newest = versions.next().flatten()?;
        let older: Vec<_> =
            versions.take(VERSIONS_MAX).flatten().flat_map(|one| one.columns).collect();
        let has_history = subject.versions.len() > 1;
        let is_current = |name: &String| newest.columns.iter().any(|one| one.name == *name);
        let fields = newest.columns.iter().map(|column| {
            let mut field = Field::new(&column.name, data_type(column));
            // Protobuf renames a field by keeping its number.
            let renamed = older.iter().filter(|old| old.number > 0 && old.number == column.number);
            let aliases = column.aliases.iter().chain(renamed.map(|old| &old.name));
            field.aliases = aliases.filter(|alias| !is_current(alias)).cloned().collect();
            field.aliases.dedup();
            field.default.clone_from(&column.default);
            field.completes_payload =
                has_history && (field.default.is_some() || !field.aliases.is_empty());
            field
        });
        Some(RowType::new(fields.collect(), newest.is_open))
    }

    /// Returns the id of that schema, if it has defaults or aliases for nested records.
    pub fn reader_schema(
        &self,
        view: &View,
        granted: Option<&Permissions>,
        topic: &TopicName,
    ) -> Option<u32> {
        let id = self.readable_subject(view, granted, topic)?.live().next_back()?.id;
        self.get(Registry(view), id).ok()?.resolves_nested_fields().then_some(id)
    }

    fn readable_subject(
        &self,
        view: &View,
        granted: Option<&Permissions>,
        topic: &TopicName,
    ) -> Option<Subject> {
        let name = value_subject(view, topic).ok()?;
        if !self.reader(view, granted).has_subject(&name) {
            return None;
        }
        Registry(view).subject(&name).ok()
    }
}

/// The subject that a topic requires, or else the one that serializers use for its values.
pub(super) fn value_subject(view: &View, topic: &TopicName) -> Result<SubjectName, RegistryError> {
    required_subject(view, topic).unwrap_or_else(|| format!("{topic}-value")).parse()
}

pub(super) fn data_type(column: &Column) -> DataType {
    DataType::of_postgres(&column.sql_type)
}
