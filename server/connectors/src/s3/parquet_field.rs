//! A field of a topic as a column of a Parquet file: its type, and the reading of values that
//! older and newer schemas have written.

use sprawl_core::streams::{DataType, Field, Part};
use sprawl_schemas::Notation;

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
            (None, Some(Notation::Bytes)) => None,
            (None, Some(Notation::Date)) => Some(DataType::Date),
            (None, Some(Notation::TimeOfDay(_))) => Some(DataType::Time),
            (None, Some(Notation::LocalTimestamp(_))) => Some(DataType::Timestamp),
            (None, Some(Notation::ZonedTimestamp)) => Some(DataType::TimestampTz),
            (None, Some(Notation::Duration(_))) => Some(DataType::BigInt),
            (None, Some(Notation::VariableScaleDecimal)) => Some(DataType::Text),
            (None, Some(Notation::Unsigned)) => Some(DataType::Decimal(Some((UNSIGNED_DIGITS, 0)))),
            // A job knows no type for the member of a record.
            (None, Some(Notation::Timestamp(_))) if !field.data_type.is_time() => {
                Some(DataType::TimestampTz)
            }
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

    /// Converts a value that has the notation `written`. Returns `None` for null, and if the column
    /// cannot hold the value.
    pub(super) fn cell(&self, value: Part<'_>, written: Option<Notation>) -> Option<Cell> {
        if self.stored == Some(DataType::Json) {
            return self.read(&value.explicit_json(), written);
        }
        self.read(value.json(), written)
    }

    /// Returns the value for a message that lacks the field.
    pub(super) fn default_cell(&self) -> Option<Cell> {
        self.read(self.default.as_ref()?, self.notation)
    }

    /// Whether the column, whose times have microseconds, lacks some digits of a value.
    pub(super) fn cuts_digits(&self, json: &str, written: Option<Notation>) -> bool {
        if !matches!(
            self.stored,
            Some(DataType::Time | DataType::Timestamp | DataType::TimestampTz)
        ) {
            return false;
        }
        let typed = written.filter(|one| one.is_count()).and_then(|one| one.typed_json(json));
        let json = typed.as_deref().unwrap_or(json);
        // Text has a fraction of seconds, and a number one of milliseconds.
        let kept = if json.starts_with('"') { 6 } else { 3 };
        let fraction = json.split_once('.').map_or("", |(_, rest)| rest);
        fraction.bytes().take_while(u8::is_ascii_digit).skip(kept).any(|digit| digit != b'0')
    }

    fn read(&self, json: &str, written: Option<Notation>) -> Option<Cell> {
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
