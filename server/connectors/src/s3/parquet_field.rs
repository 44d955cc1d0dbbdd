//! A field of a topic as a column of a Parquet file: its type, and the reading of values that
//! older and newer schemas have written.

use sprawl_core::streams::{DataType, Field, unmarked};
use sprawl_schemas::{Notation, Notations};

use super::parquet_column::{Cell, stored_type};
use crate::column_value;

/// The digits of the largest unsigned integer of 64 bits. Every reader has such decimals.
const UNSIGNED_DIGITS: u16 = 20;

/// A field that has a column of its own.
pub(super) struct ParquetField {
    pub(super) name: String,
    /// `None` is binary.
    pub(super) stored: Option<DataType>,
    /// The names that it had in older schemas.
    aliases: Vec<String>,
    /// Its JSON for the messages of older schemas that lack it.
    default: Option<String>,
    /// Its notation in the newest schema.
    notation: Option<Notation>,
    is_declared: bool,
}

impl ParquetField {
    /// Describes a field. A type that is `declared` in the option `columns` has precedence.
    pub(super) fn new(
        field: &Field,
        notation: Option<Notation>,
        declared: Option<DataType>,
    ) -> Self {
        let stored = match (declared, notation) {
            (Some(declared), _) => Some(declared),
            (None, Some(Notation::Bytes | Notation::TextAsBytes)) => None,
            (None, Some(Notation::Date)) => Some(DataType::Date),
            (None, Some(Notation::TimeOfDay(_))) => Some(DataType::Time),
            (None, Some(Notation::LocalTimestamp(_))) => Some(DataType::Timestamp),
            (None, Some(Notation::ZonedTimestamp)) => Some(DataType::TimestampTz),
            (None, Some(Notation::Duration(_))) => Some(DataType::BigInt),
            (None, Some(Notation::VariableScaleDecimal)) => Some(DataType::Text),
            (None, Some(Notation::Unsigned)) => Some(DataType::Decimal(Some((UNSIGNED_DIGITS, 0)))),
            (None, Some(Notation::Timestamp(_) | Notation::JsonText) | None) => {
                Some(stored_type(field.data_type))
            }
        };
        Self {
            name: field.name.clone(),
            stored,
            aliases: field.aliases.clone(),
            default: field.default.clone(),
            notation,
            is_declared: declared.is_some(),
        }
    }

    /// Returns the names under which a payload may have the field, the current one first.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.name).chain(&self.aliases).map(String::as_str)
    }

    /// Converts the JSON that a message has under `name`. Returns `None` for null, and if the
    /// column cannot hold the value.
    pub(super) fn cell(
        &self,
        json: &str,
        name: &str,
        notations: Option<&Notations>,
    ) -> Option<Cell> {
        self.read(json, notations.and_then(|all| all.get(name)).copied())
    }

    /// Returns the value for a message that lacks the field.
    pub(super) fn default_cell(&self) -> Option<Cell> {
        self.read(self.default.as_ref()?, self.notation)
    }

    fn read(&self, json: &str, written: Option<Notation>) -> Option<Cell> {
        let json = if self.stored == Some(DataType::Json) { json } else { unmarked(json) };
        if json == "null" {
            return None;
        }
        let is_count = written.is_some_and(Notation::is_count) && !json.starts_with('"');
        let is_time = |stored: DataType| stored.is_time() || stored == DataType::Time;
        match (self.stored, written) {
            (None, Some(Notation::Bytes)) => Some(Cell::Bytes(column_value::bytes(json)?.into())),
            // Avro and Protobuf let a field change between text and bytes.
            (None, _) => Some(Cell::Bytes(serde_json::from_str::<String>(json).ok()?.into())),
            (Some(DataType::Text), Some(Notation::Bytes)) if !self.is_declared => {
                Some(Cell::Bytes(String::from_utf8(column_value::bytes(json)?).ok()?.into()))
            }
            // Base64 can look like a number.
            (Some(stored), Some(Notation::Bytes)) if stored.is_number() => None,
            (Some(stored), Some(count)) if is_count && is_time(stored) => {
                Cell::read(&count.typed_json(json)?, stored)
            }
            (Some(stored), Some(decimal @ Notation::VariableScaleDecimal))
                if stored != DataType::Json =>
            {
                Cell::read(&decimal.typed_json(json)?, stored)
            }
            (Some(stored), _) => Cell::read(json, stored),
        }
    }
}
