//! The messages of a subject as typed rows.

use std::sync::Arc;

use sprawl_core::cluster::access::Permissions;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_core::streams::{self, DataType, Document, Field, RowType};
use sprawl_schemas::{Column, Evolution, Format, Notations, Schema, WrittenNames};

use super::cache::{DecodeError, SchemaCache, split};
use super::error::RegistryError;
use super::requirement::required_subject;
use super::store::Registry;
use super::subject::{Subject, SubjectName, Version};

/// The number of older versions that are searched for fields that have changed since.
const VERSIONS_MAX: usize = 16;

/// A key or a payload for a destination with columns.
#[derive(Debug)]
pub struct DecodedRow {
    /// The value.
    pub document: Document<'static>,
    /// The notations of its top-level fields.
    pub notations: Arc<Notations>,
    /// The fields that an older schema has written under another name, or not at all.
    pub written_names: WrittenNames,
}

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
        let newest = self.get(Registry(view), subject.live().next_back()?.id).ok()?;
        let older = self.older_schemas(view, &subject);
        let former = older.iter().filter_map(|one| one.input_columns());
        let former: Vec<_> = former.flat_map(|one| one.columns).collect();
        let newest = newest.input_columns_after(&older)?;
        let has_history = subject.versions.len() > 1;
        let is_current = |name: &String| newest.columns.iter().any(|one| one.name == *name);
        let fields = newest.columns.iter().map(|column| {
            let mut field = Field::new(&column.name, data_type(column));
            // Protobuf renames a field by keeping its number.
            let renamed = former.iter().filter(|old| old.number > 0 && old.number == column.number);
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

    /// Returns the id of that schema, if its format has rules of evolution.
    pub fn reader_schema(
        &self,
        view: &View,
        granted: Option<&Permissions>,
        topic: &TopicName,
    ) -> Option<u32> {
        let id = self.readable_subject(view, granted, topic)?.live().next_back()?.id;
        (Registry(view).schema(id).ok()?.schema_type != Format::Json).then_some(id)
    }

    /// Like [`Self::reader_schema`], for a plan that was made at an unknown time. Chooses the
    /// newest of the versions that have most of its columns, by name and then by type.
    pub fn fitting_reader_schema(
        &self,
        view: &View,
        granted: Option<&Permissions>,
        topic: &TopicName,
        planned: &[&streams::Column],
    ) -> Option<u32> {
        self.reader_schema(view, granted, topic)?;
        let fit = |id: u32| {
            let schema = self.get(Registry(view), id).ok();
            let known = schema.and_then(|schema| schema.input_columns());
            let columns = known.map(|known| known.columns).unwrap_or_default();
            let mut names = 0;
            let mut types = 0;
            for wanted in planned {
                let name = wanted.field_name();
                let Some(column) = columns.iter().find(|one| Some(one.name.as_str()) == name)
                else {
                    continue;
                };
                names += 1;
                if let streams::Column::Typed(field) = wanted
                    && field.data_type == data_type(column)
                {
                    types += 1;
                }
            }
            (names, types)
        };
        let subject = self.readable_subject(view, granted, topic)?;
        let versions = subject.versions.iter();
        let best = versions.max_by_key(|one| (fit(one.id), !one.is_deleted, one.number))?;
        Some(best.id)
    }

    /// Like [`Self::decode_exact`], but reads a payload of `topic` as the schema `reader`. Once
    /// that is deleted, only the messages of later schemas can be read. A top-level field that the
    /// reader has dropped stays only if `names_field` wants it.
    pub fn decode_for(
        &self,
        view: &View,
        topic: &TopicName,
        reader: u32,
        names_field: &dyn Fn(&str) -> bool,
        payload: &[u8],
    ) -> Result<Document<'static>, DecodeError> {
        let (id, body) = split(payload)?;
        if id == reader || id > reader && Registry(view).schema_entry(reader).is_none() {
            return self.decode_exact(view, payload);
        }
        let evolution =
            Evolution { is_reader_newer: follows(view, topic, reader, id), names_field };
        self.convert(view, reader, |reader| {
            Ok(self.convert(view, id, |writer| writer.decode_for(reader, evolution, body)))
        })?
    }

    /// Decodes a payload of `topic` as the schema `reader`, if that is a later version of its own.
    /// A top-level field that the reader has dropped stays, because a table may still want it.
    pub fn decode_row(
        &self,
        view: &View,
        topic: &TopicName,
        reader: Option<u32>,
        payload: &[u8],
    ) -> Result<DecodedRow, DecodeError> {
        let (id, body) = split(payload)?;
        let Some(reader) = reader.filter(|one| *one != id && follows(view, topic, *one, id)) else {
            return self.convert(view, id, |schema| {
                let document = schema.decode_exact(body)?;
                let notations = schema.notations(body)?;
                Ok(DecodedRow { document, notations, written_names: WrittenNames::new() })
            });
        };
        let evolution = Evolution { is_reader_newer: true, names_field: &|_| true };
        let resolve = |writer: &Schema, reader: &Schema| {
            let document = writer.decode_for(reader, evolution, body)?;
            let fields = writer.resolved_fields(reader, body)?;
            let notations = Arc::new(fields.notations);
            Ok(DecodedRow { document, notations, written_names: fields.written_names })
        };
        self.convert(view, reader, |reader| Ok(self.convert(view, id, |own| resolve(own, reader))))?
    }

    /// Returns the versions just before the newest one, and the first. That one knows the kind of
    /// the rows, however many versions have followed it.
    pub(super) fn older_schemas(&self, view: &View, subject: &Subject) -> Vec<Arc<Schema>> {
        let mut older: Vec<Version> = subject.live().rev().skip(1).take(VERSIONS_MAX).collect();
        if let Some(first) = subject.versions.first()
            && older.last().is_none_or(|oldest| oldest.number != first.number)
        {
            older.push(*first);
        }
        older.iter().filter_map(|version| self.get(Registry(view), version.id).ok()).collect()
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

/// Returns whether one schema is a later version of a topic's values than another. Ids do not tell,
/// because subjects share them.
fn follows(view: &View, topic: &TopicName, later: u32, earlier: u32) -> bool {
    let subject = value_subject(view, topic).and_then(|name| Registry(view).subject(&name));
    let Ok(Subject { versions, .. }) = subject else { return false };
    let position = |id: u32| versions.iter().rposition(|version| version.id == id);
    position(later).zip(position(earlier)).is_some_and(|(later, earlier)| later > earlier)
}

/// The subject that a topic requires, or else the one that serializers use for its values.
pub(super) fn value_subject(view: &View, topic: &TopicName) -> Result<SubjectName, RegistryError> {
    required_subject(view, topic).unwrap_or_else(|| format!("{topic}-value")).parse()
}

pub(super) fn data_type(column: &Column) -> DataType {
    DataType::of_postgres(&column.sql_type)
}
