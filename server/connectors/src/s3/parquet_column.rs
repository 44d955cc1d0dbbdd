//! One column of a Parquet file: its type, and the conversion and buffering of its values.

use bytes::Bytes;
use parquet::basic::{LogicalType, Repetition, TimeUnit as Unit, Type as Physical};
use parquet::column::writer::ColumnWriter;
use parquet::data_type::{ByteArray, FixedLenByteArray};
use parquet::errors::Result;
use parquet::schema::types::Type;
use serde::{Deserialize, Serialize};
use sprawl_core::streams::{DataType, Value};
use sprawl_schemas::{Notation, TimeUnit};

use crate::column_value;
use crate::error::ConfigError;

/// The digits that fit 16 bytes, which is also the limit of most readers.
const DECIMAL_DIGITS_MAX: u16 = 38;
const DECIMAL_BYTES: i32 = 16;
const NANOS_PER_DAY: i64 = 86_400_000_000_000;

/// A type in the option `columns`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) struct DeclaredType {
    pub(super) data_type: DataType,
}

impl TryFrom<String> for DeclaredType {
    type Error = ConfigError;

    fn try_from(name: String) -> Result<Self, ConfigError> {
        let name = name.to_lowercase().replace(", ", ",").replace("decimal", "numeric");
        let data_type = match name.as_str() {
            "int" => DataType::Int,
            "double" => DataType::Double,
            "timestamp" => DataType::Timestamp,
            "timestamptz" => DataType::TimestampTz,
            other => DataType::of_postgres(other),
        };
        if stored_type(data_type) == data_type {
            return Ok(Self { data_type });
        }
        Err(ConfigError::invalid(format!(
            "expected boolean, smallint, integer, bigint, real, double, text, json, date, \
             timestamp, timestamptz, or decimal(P,S) with up to {DECIMAL_DIGITS_MAX} digits"
        )))
    }
}

impl From<DeclaredType> for String {
    fn from(declared: DeclaredType) -> Self {
        declared.data_type.to_string().to_lowercase()
    }
}

/// Returns the type in which a field is stored. Text keeps all digits of a decimal without a fixed
/// scale.
pub(super) fn stored_type(data_type: DataType) -> DataType {
    use DataType as T;
    match data_type {
        T::Decimal(Some((digits @ 1..=DECIMAL_DIGITS_MAX, scale))) if scale <= digits => data_type,
        T::Bool | T::Real | T::Double => data_type,
        T::Any | T::Json => T::Json,
        _ if data_type.is_integer() || data_type.is_time() => data_type,
        _ => T::Text,
    }
}

/// A value in one of Parquet's physical types.
pub(super) enum Cell {
    Bool(bool),
    Int(i32),
    Long(i64),
    Float(f32),
    Double(f64),
    Bytes(Bytes),
}

impl Cell {
    /// Converts the JSON of a field to a stored type. Returns `None` if that cannot hold the value.
    pub(super) fn read(json: &str, data_type: DataType) -> Option<Self> {
        use DataType as T;
        let value = match data_type {
            T::Json => return Some(Self::Bytes(json.to_owned().into())),
            T::Text => return Some(Self::Bytes(column_value::text(json).into())),
            T::Time => {
                let nanos =
                    Notation::TimeOfDay(TimeUnit::Nanos).count_of(&column_value::text(json))?;
                // Readers refuse 24:00:00.
                return (nanos < NANOS_PER_DAY).then_some(Self::Long(nanos / 1_000));
            }
            _ => column_value::read(json, data_type.unconstrained())?,
        };
        Some(match (data_type, value) {
            (T::Bool, Value::Bool(flag)) => Self::Bool(flag),
            (T::SmallInt | T::Int, Value::Int(number)) => Self::Int(number.try_into().ok()?),
            (T::BigInt, Value::Int(number)) => Self::Long(number),
            (T::Real, Value::Real(number)) => Self::Float(number),
            (T::Real, Value::Float(number)) => Self::Float(number as f32),
            (T::Double, Value::Float(number)) => Self::Double(number),
            // Readers take the negated maximum for minus infinity.
            (T::Date, Value::Date(days)) => Self::Int(days.max(-i32::MAX)),
            (T::Timestamp | T::TimestampTz, Value::Timestamp(time)) => {
                Self::Long(time.micros.max(-i64::MAX))
            }
            (T::Decimal(Some((digits, scale))), number) => {
                let number = unscaled(&number.to_sql_text(), digits, scale)?;
                Self::Bytes(number.to_be_bytes().to_vec().into())
            }
            _ => return None,
        })
    }
}

/// Returns the digits of a decimal at a scale, unless it would have to be rounded or is too large.
fn unscaled(text: &str, digits: u16, scale: u16) -> Option<i128> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let fraction = fraction.trim_end_matches('0');
    let scale = usize::from(scale);
    let number: i128 = format!("{whole}{fraction:0<scale$}").parse().ok()?;
    (fraction.len() <= scale && number.unsigned_abs() < 10_u128.pow(digits.into()))
        .then_some(number)
}

/// The values of a nullable column. Only the list of its physical type is used.
#[derive(Default)]
pub(super) struct ColumnBuffer<'a> {
    name: &'a str,
    /// The stored type. `None` is binary.
    data_type: Option<DataType>,
    /// For each row, 1 if it has a value.
    levels: Vec<i16>,
    flags: Vec<bool>,
    ints: Vec<i32>,
    longs: Vec<i64>,
    floats: Vec<f32>,
    doubles: Vec<f64>,
    arrays: Vec<ByteArray>,
}

impl<'a> ColumnBuffer<'a> {
    pub(super) fn new(name: &'a str, data_type: Option<DataType>) -> Self {
        Self { name, data_type, ..Self::default() }
    }

    pub(super) fn push(&mut self, cell: Option<Cell>) {
        self.levels.push(cell.is_some().into());
        match cell {
            Some(Cell::Bool(flag)) => self.flags.push(flag),
            Some(Cell::Int(number)) => self.ints.push(number),
            Some(Cell::Long(number)) => self.longs.push(number),
            Some(Cell::Float(number)) => self.floats.push(number),
            Some(Cell::Double(number)) => self.doubles.push(number),
            Some(Cell::Bytes(bytes)) => self.arrays.push(bytes.into()),
            None => {}
        }
    }

    pub(super) fn schema(&self) -> Result<Type> {
        use DataType as T;
        let plain = |physical| Type::primitive_type_builder(self.name, physical);
        let logical = |physical, logical| plain(physical).with_logical_type(Some(logical));
        let time = |is_utc| logical(Physical::INT64, LogicalType::timestamp(is_utc, Unit::MICROS));
        let builder = match self.data_type {
            None => plain(Physical::BYTE_ARRAY),
            Some(T::Bool) => plain(Physical::BOOLEAN),
            Some(T::SmallInt | T::Int) => plain(Physical::INT32),
            Some(T::BigInt) => plain(Physical::INT64),
            Some(T::Real) => plain(Physical::FLOAT),
            Some(T::Double) => plain(Physical::DOUBLE),
            Some(T::Date) => logical(Physical::INT32, LogicalType::Date),
            Some(T::Time) => logical(Physical::INT64, LogicalType::time(false, Unit::MICROS)),
            Some(T::Timestamp) => time(false),
            Some(T::TimestampTz) => time(true),
            Some(T::Decimal(Some((digits, scale)))) => {
                let digits = digits.into();
                let scale = scale.into();
                logical(Physical::FIXED_LEN_BYTE_ARRAY, LogicalType::decimal(scale, digits))
                    .with_length(DECIMAL_BYTES)
                    .with_precision(digits)
                    .with_scale(scale)
            }
            // JSON too: a reader that validates it would reject a whole file for one odd escape.
            Some(_) => logical(Physical::BYTE_ARRAY, LogicalType::String),
        };
        builder.with_repetition(Repetition::OPTIONAL).build()
    }

    pub(super) fn write(self, writer: &mut ColumnWriter<'_>) -> Result<usize> {
        use ColumnWriter as W;
        let levels = Some(self.levels.as_slice());
        match writer {
            W::BoolColumnWriter(writer) => writer.write_batch(&self.flags, levels, None),
            W::Int32ColumnWriter(writer) => writer.write_batch(&self.ints, levels, None),
            W::Int64ColumnWriter(writer) => writer.write_batch(&self.longs, levels, None),
            W::FloatColumnWriter(writer) => writer.write_batch(&self.floats, levels, None),
            W::DoubleColumnWriter(writer) => writer.write_batch(&self.doubles, levels, None),
            W::ByteArrayColumnWriter(writer) => writer.write_batch(&self.arrays, levels, None),
            W::FixedLenByteArrayColumnWriter(writer) => {
                let values: Vec<_> = self.arrays.into_iter().map(FixedLenByteArray::from).collect();
                writer.write_batch(&values, levels, None)
            }
            W::Int96ColumnWriter(_) => unreachable!("no column has this type"),
        }
    }
}
