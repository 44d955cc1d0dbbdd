//! Messages as a Parquet file: a column for each typed field, and columns for everything else.
//!
//! No message is rejected, and no value is dropped: what fits no typed column goes to the column
//! `extra`, or to `raw` if the payload is not a JSON object. Both names follow `column_prefix`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parquet::basic::Compression;
use parquet::errors::Result;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::Type;
use serde_json::value::RawValue;
use sprawl_core::streams::{DataType, Field, Part, RowType};
use sprawl_schemas::Notations;

use super::S3SinkConfig;
use super::parquet_column::{Cell, ColumnBuffer};
use super::parquet_field::ParquetField;
use super::time_path::TimePath;
use crate::batch::SinkMessage;
use crate::error::ConfigError;
use crate::key_fields::KeyFields;
use crate::{column_value, envelope};

/// The columns that every file has after the fields, without their prefix. `None` is binary.
const MESSAGE_COLUMNS: [(&str, Option<DataType>); 8] = [
    ("partition", Some(DataType::Int)),
    ("offset", Some(DataType::BigInt)),
    ("timestamp", Some(DataType::TimestampTz)),
    ("key", None),
    ("headers", Some(DataType::Json)),
    ("deleted", Some(DataType::Bool)),
    ("extra", Some(DataType::Json)),
    ("raw", None),
];

const COLUMN_PREFIX_BYTES_MAX: usize = 32;

/// The columns of a file.
pub(super) struct ParquetLayout<'a> {
    /// The fields that have columns of their own.
    fields: Vec<ParquetField>,
    /// The names of [`MESSAGE_COLUMNS`], with their prefix.
    message_columns: Vec<String>,
    /// The columns that the folders define.
    folders: Vec<String>,
    key: Option<&'a KeyFields>,
}

/// Checks the options `column_prefix` and `columns`.
pub(super) fn check_names(config: &S3SinkConfig) -> Result<(), ConfigError> {
    let prefix = config.column_prefix();
    let is_start = |c: char| c.is_ascii_lowercase() || c == '_';
    let is_name =
        prefix.starts_with(is_start) && prefix.chars().all(|c| is_start(c) || c.is_ascii_digit());
    if !is_name || prefix.len() > COLUMN_PREFIX_BYTES_MAX {
        return Err(ConfigError::invalid(format!(
            "column_prefix must have 1 to {COLUMN_PREFIX_BYTES_MAX} lower-case letters, digits and \
             '_', and not start with a digit"
        )));
    }
    let reserved = message_columns(config);
    let mut taken: BTreeSet<String> = reserved.iter().cloned().collect();
    if config.columns.keys().all(|name| !name.is_empty() && taken.insert(name.to_lowercase())) {
        return Ok(());
    }
    Err(ConfigError::invalid(format!(
        "the names in columns must not be empty, differ only in case, or be one of {}",
        reserved.join(", ")
    )))
}

/// Refuses a folder with the name of a column, whose values query engines would then replace.
pub(super) fn check_folders(
    config: &S3SinkConfig,
    topic: Option<&RowType>,
) -> Result<(), ConfigError> {
    let layout = ParquetLayout::new(config, topic, &Notations::new(), None);
    let mut names = layout.fields.iter().map(|field| &field.name).chain(&layout.message_columns);
    match names.find(|name| layout.is_hidden(name)) {
        Some(name) => Err(ConfigError::invalid(format!(
            "time_path has a folder with the name of column {name:?}, whose values it would hide; \
             rename the folder"
        ))),
        None => Ok(()),
    }
}

impl<'a> ParquetLayout<'a> {
    /// Takes the topic's fields and the declared ones, whose types have precedence.
    pub(super) fn new(
        config: &S3SinkConfig,
        topic: Option<&RowType>,
        notations: &Notations,
        key: Option<&'a KeyFields>,
    ) -> Self {
        let declared = &config.columns;
        let known = topic.into_iter().flat_map(|row| &row.fields).map(|field| {
            let declared = declared.get(field.name.as_str()).map(|one| one.data_type);
            ParquetField::new(field, notations.get(&field.name).copied(), declared)
        });
        let added = declared.iter().map(|(name, one)| {
            ParquetField::new(&Field::new(name, one.data_type), None, Some(one.data_type))
        });
        let message_columns = message_columns(config);
        // Most readers ignore the case of names.
        let mut taken: BTreeSet<String> = message_columns.iter().cloned().collect();
        let fields = known
            .chain(added)
            .filter(|one| !one.name.is_empty() && taken.insert(one.name.to_lowercase()));
        let folders = config.time_path.as_ref().map(TimePath::columns).unwrap_or_default();
        Self { fields: fields.collect(), message_columns, folders, key }
    }

    /// Returns a file with one row group.
    pub(super) fn encode(&self, partition: u32, messages: &[&SinkMessage]) -> Result<Vec<u8>> {
        let typed = self.fields.iter().map(|field| (field.name.as_str(), field.stored));
        let types = MESSAGE_COLUMNS.map(|(_, data_type)| data_type);
        let fixed = self.message_columns.iter().map(String::as_str).zip(types);
        let mut columns: Vec<_> = typed
            .chain(fixed)
            .map(|(name, data_type)| ColumnBuffer::new(name, data_type))
            .collect();
        for message in messages {
            for (column, cell) in columns.iter_mut().zip(self.cells(partition, message)) {
                column.push(cell);
            }
        }
        let fields = columns.iter().map(|one| one.schema().map(Arc::new)).collect::<Result<_>>()?;
        let schema = Type::group_type_builder("message").with_fields(fields).build()?;
        let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).build();
        let mut file = SerializedFileWriter::new(Vec::new(), schema.into(), properties.into())?;
        let mut group = file.next_row_group()?;
        for column in columns {
            let mut writer = group.next_column()?.expect("the schema has this column");
            column.write(writer.untyped())?;
            writer.close()?;
        }
        group.close()?;
        file.into_inner()
    }

    fn is_hidden(&self, column: &str) -> bool {
        self.folders.iter().any(|folder| folder.eq_ignore_ascii_case(column))
    }

    /// Returns the value that a message key has for a field.
    fn key_cell(&self, message: &SinkMessage, column: &ParquetField) -> Option<Cell> {
        let key = str::from_utf8(message.key.as_ref()?).ok()?;
        let field = column.name.as_str();
        let notation = message.key_notations.as_ref().and_then(|all| all.get(field)).copied();
        let read = |json: &str| column.cell(Part::plain(json), notation);
        let Some(known) = self.key else {
            let record: BTreeMap<String, &RawValue> = serde_json::from_str(key).ok()?;
            return read(record.get(field)?.get());
        };
        let holds_field = |names: &Vec<String>| names.iter().any(|name| name == field);
        if holds_field(&known.whole) {
            return read(&envelope::json_string(key));
        }
        let position = known.parts.iter().position(holds_field)?;
        if known.parts.len() > 1 {
            let values: Vec<&RawValue> = serde_json::from_str(key).ok()?;
            if values.len() != known.parts.len() {
                return None;
            }
            return read(values.get(position)?.get());
        }
        // A single value is written as its text, so a string has no quotes.
        let is_text = column.stored == Some(DataType::Text) && key != "null";
        if is_text || serde_json::from_str::<&RawValue>(key).is_err() {
            return read(&envelope::json_string(key));
        }
        read(key)
    }

    fn cells(&self, partition: u32, message: &SinkMessage) -> Vec<Option<Cell>> {
        let document = column_value::payload(message);
        let object: Option<BTreeMap<String, Part<'_>>> =
            document.and_then(|one| one.members().ok());
        let raw = match document {
            _ if object.is_some() => None,
            Some(value) if value.has_tags() => Some(value.explicit_json().into_owned().into()),
            Some(_) | None => message.payload.clone(),
        };
        let mut extra = object.unwrap_or_default();
        let mut cells = Vec::new();
        let notations = message.notations.as_deref();
        let json_nulls = column_value::json_null_fields(message);
        for field in &self.fields {
            if message.payload.is_none() {
                cells.push(self.key_cell(message, field));
                continue;
            }
            let Some((name, value)) =
                field.names().find_map(|name| Some((name, *extra.get(name)?)))
            else {
                cells.push(if raw.is_none() { field.default_cell() } else { None });
                continue;
            };
            let notation = notations.and_then(|all| all.get(name)).copied();
            let is_json_null = value.json() == "null" && json_nulls.iter().any(|one| one == name);
            let cell = match field.stored {
                Some(DataType::Json) if is_json_null => Some(Cell::Bytes("null".into())),
                _ => field.cell(value, notation),
            };
            // A topic can gain a field that a folder hides. Its value stays readable as an extra.
            let is_whole = cell.is_some()
                && !self.is_hidden(&field.name)
                && !field.cuts_digits(value.json(), notation);
            if is_whole || value.json() == "null" {
                extra.remove(name);
            }
            cells.push(cell);
        }
        let mut headers = String::new();
        envelope::append_headers(&mut headers, message);
        let member = |(name, value): (&String, &Part<'_>)| {
            format!("{}:{}", envelope::json_string(name), value.explicit_json())
        };
        let rest = || format!("{{{}}}", extra.iter().map(member).collect::<Vec<_>>().join(","));
        cells.extend([
            Some(Cell::Int(partition.cast_signed())),
            Some(Cell::Long(message.offset.cast_signed())),
            Some(Cell::Long(message.timestamp_ms.saturating_mul(1_000))),
            message.key.clone().map(Cell::Bytes),
            Some(Cell::Bytes(headers.into())),
            Some(Cell::Bool(message.payload.is_none())),
            (!extra.is_empty()).then(|| Cell::Bytes(rest().into())),
            raw.map(Cell::Bytes),
        ]);
        cells
    }
}

fn message_columns(config: &S3SinkConfig) -> Vec<String> {
    let prefix = config.column_prefix();
    MESSAGE_COLUMNS.iter().map(|(name, _)| format!("{prefix}{name}")).collect()
}
