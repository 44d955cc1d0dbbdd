//! Messages as a Parquet file: a column for each typed field, and columns for everything else.
//!
//! No message is rejected, and no value is dropped: what fits no typed column goes to `_extra`, or
//! to `_raw` if the payload is not a JSON object.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parquet::basic::Compression;
use parquet::errors::Result;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::Type;
use serde_json::value::RawValue;
use sprawl_core::streams::{DataType, RowType};

use super::parquet_column::{Cell, ColumnBuffer, DeclaredType};
use crate::batch::SinkMessage;
use crate::envelope;
use crate::error::ConfigError;

/// The columns that every file has after those of the fields. `None` is binary.
const MESSAGE_COLUMNS: [(&str, Option<DataType>); 8] = [
    ("_partition", Some(DataType::Int)),
    ("_offset", Some(DataType::BigInt)),
    ("_timestamp", Some(DataType::TimestampTz)),
    ("_key", None),
    ("_headers", Some(DataType::Json)),
    ("_deleted", Some(DataType::Bool)),
    ("_extra", Some(DataType::Json)),
    ("_raw", None),
];

/// The fields that have columns of their own.
pub(super) struct ParquetLayout {
    fields: Vec<(String, DataType)>,
}

/// Checks the names in the option `columns`.
pub(super) fn check_names(declared: &BTreeMap<String, DeclaredType>) -> Result<(), ConfigError> {
    if ParquetLayout::new(None, declared).fields.len() == declared.len() {
        return Ok(());
    }
    let reserved = MESSAGE_COLUMNS.map(|(name, _)| name).join(", ");
    Err(ConfigError::invalid(format!(
        "the names in columns must not be empty, differ only in case, or be one of {reserved}"
    )))
}

impl ParquetLayout {
    /// Takes the topic's fields and the declared ones, whose types have precedence.
    pub(super) fn new(topic: Option<&RowType>, declared: &BTreeMap<String, DeclaredType>) -> Self {
        let known = topic.into_iter().flat_map(|row| &row.fields).map(|field| {
            let declared = declared.get(field.name.as_str());
            (field.name.clone(), declared.map_or(field.data_type, |one| one.data_type))
        });
        let all = known.chain(declared.iter().map(|(name, one)| (name.clone(), one.data_type)));
        // Most readers ignore the case of names.
        let mut taken = BTreeSet::from(MESSAGE_COLUMNS.map(|(name, _)| name.to_owned()));
        let fields = all.filter(|(name, _)| !name.is_empty() && taken.insert(name.to_lowercase()));
        Self { fields: fields.collect() }
    }

    /// Returns a file with one row group.
    pub(super) fn encode(&self, partition: u32, messages: &[&SinkMessage]) -> Result<Vec<u8>> {
        let typed = self.fields.iter().map(|(name, data_type)| (name.as_str(), Some(*data_type)));
        let mut columns: Vec<_> = typed.chain(MESSAGE_COLUMNS).map(ColumnBuffer::new).collect();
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

    fn cells(&self, partition: u32, message: &SinkMessage) -> Vec<Option<Cell>> {
        let object: Option<BTreeMap<String, &RawValue>> =
            message.payload.as_ref().and_then(|payload| serde_json::from_slice(payload).ok());
        let raw = message.payload.clone().filter(|_| object.is_none());
        let (mut extra, mut cells) = (object.unwrap_or_default(), Vec::new());
        for (name, data_type) in &self.fields {
            let json = extra.get(name).map(|json| json.get()).filter(|json| *json != "null");
            let cell = json.and_then(|json| Cell::read(json, *data_type));
            if cell.is_some() || json.is_none() {
                extra.remove(name);
            }
            cells.push(cell);
        }
        let mut headers = String::new();
        envelope::append_headers(&mut headers, message);
        let rest = || serde_json::to_vec(&extra).expect("JSON can be serialized");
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
