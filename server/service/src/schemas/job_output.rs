//! The schema with which a job writes its results: the one that the topic requires, or a new one.

use std::collections::BTreeSet;

use serde_json::json;
use sprawl_core::ids::TopicName;
use sprawl_core::streams::{DataType as T, Field, OutputFormat, RowType};
use sprawl_schemas::{Column, Format, Schema};

use super::Schemas;
use super::error::RegistryError;
use super::registration::NewSchema;
use super::requirement::required_subject;
use super::rows::{data_type, value_subject};
use crate::{Caller, ServiceError};

/// The reason why a job's results cannot have a schema.
#[derive(Debug, thiserror::Error)]
enum Mismatch {
    #[error("the columns of * are not all known; list them, or declare them after FROM")]
    UnknownColumns,
    #[error("the type of column {0:?} is not known; cast it, or declare it after FROM")]
    Untyped(String),
    #[error("Avro needs the scale of column {0:?}; cast it to DECIMAL(precision, scale)")]
    Unscaled(String),
    #[error("{0:?} cannot name a field; use letters, digits and _")]
    Name(String),
    #[error("the topic requires a schema, and has none yet; register one, or set format")]
    NoVersion,
    #[error("the topic requires a schema of the type {0}; remove the option format")]
    Format(&'static str),
    #[error("the schema that the topic requires does not describe one kind of row")]
    NotRows,
    #[error("the schema that the topic requires has no field {0:?}")]
    Extra(String),
    #[error("the schema that the topic requires needs the column {0:?}")]
    Missing(String),
    #[error("column {0:?} is {1}, but {2} in the schema that the topic requires")]
    Type(String, T, T),
}

impl Schemas<'_> {
    /// Returns the id of the schema for a job's results, and registers it if necessary. Returns
    /// `None` if the job writes plain JSON.
    pub async fn output_schema(
        self,
        caller: &Caller,
        topic: &TopicName,
        format: Option<OutputFormat>,
        row: &RowType,
    ) -> Result<Option<u32>, ServiceError> {
        let view = self.service.view();
        let is_required = required_subject(&view, topic).is_some();
        let format = format.map(|format| match format {
            OutputFormat::Avro => Format::Avro,
            OutputFormat::Protobuf => Format::Protobuf,
            OutputFormat::Json => Format::Json,
        });
        if !is_required && matches!(format, None | Some(Format::Json)) {
            return Ok(None);
        }
        let refused = |mismatch: Mismatch| ServiceError::invalid("sql", mismatch);
        let failed = |error| match error {
            RegistryError::Service(error) => error,
            other => ServiceError::invalid("sql", format!("the schema of the output: {other}")),
        };
        let name = value_subject(&view, topic).map_err(failed)?;
        self.authorize_subject_read(caller, Some(&name))?;
        let subject = name.clone();
        let newest = self.read_registry(move |registry, cache| {
            let version = registry.subject(&subject)?.live().next_back();
            version.map(|one| Ok((one.id, cache.get(registry, one.id)?))).transpose()
        });
        let (schema_type, text) = match (newest.await.map_err(failed)?, format) {
            (Some((id, schema)), _) if is_required => {
                return check_fit(row, format, &schema).map(|()| Some(id)).map_err(refused);
            }
            (_, Some(Format::Avro)) => (Format::Avro, avro(row)),
            (newest, Some(Format::Protobuf)) => {
                let older = newest.and_then(|(_, schema)| schema.columns()).map(|one| one.columns);
                (Format::Protobuf, protobuf(row, &older.unwrap_or_default()))
            }
            (_, None | Some(Format::Json)) => {
                return Err(ServiceError::Conflict(Mismatch::NoVersion.to_string()));
            }
        };
        let text = text.map_err(refused)?;
        let (id, version, metadata, normalize) = Default::default();
        let new = NewSchema {
            schema_type,
            text,
            references: Vec::new(),
            id,
            version,
            metadata,
            normalize,
        };
        self.register_schema(caller, (name, new)).await.map(Some).map_err(failed)
    }
}

/// Finds the mismatches that would fail every row.
fn check_fit(row: &RowType, format: Option<Format>, schema: &Schema) -> Result<(), Mismatch> {
    if format.is_some_and(|format| format != schema.format()) {
        return Err(Mismatch::Format(schema.format().name()));
    }
    let is_json = schema.format() == Format::Json;
    let Some(known) = schema.columns() else {
        return if is_json { Ok(()) } else { Err(Mismatch::NotRows) };
    };
    for Field { name, data_type: own, .. } in &row.fields {
        match known.columns.iter().find(|column| column.name == *name).map(data_type) {
            Some(wanted) if !fits(*own, wanted) => {
                return Err(Mismatch::Type(name.clone(), *own, wanted));
            }
            None if !(is_json && known.is_open) => return Err(Mismatch::Extra(name.clone())),
            _ => {}
        }
    }
    let is_missing =
        |one: &Column| one.is_required && !row.is_open && row.field(&one.name).is_none();
    known
        .columns
        .into_iter()
        .find(is_missing)
        .map_or(Ok(()), |one| Err(Mismatch::Missing(one.name)))
}

fn fits(own: T, wanted: T) -> bool {
    let is_numeric = own.is_number() || matches!(own, T::Timestamp | T::TimestampTz | T::Interval);
    match (own, wanted) {
        (T::Any | T::Json, _) | (_, T::Text | T::Json) => true,
        (_, T::Bool) => own == T::Bool,
        (T::Text | T::Date, _) => wanted.is_time(),
        _ => is_numeric && wanted != T::Date,
    }
}

/// The columns, if each can be a field.
fn fields(row: &RowType) -> Result<&[Field], Mismatch> {
    for Field { name, data_type, .. } in &row.fields {
        let is_word = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        if !is_word || !name.starts_with(|c: char| !c.is_ascii_digit()) {
            return Err(Mismatch::Name(name.clone()));
        }
        if *data_type == T::Any {
            return Err(Mismatch::Untyped(name.clone()));
        }
    }
    if row.is_open { Err(Mismatch::UnknownColumns) } else { Ok(&row.fields) }
}

fn avro(row: &RowType) -> Result<String, Mismatch> {
    let logical = |base: &str, name: &str| json!({"type": base, "logicalType": name});
    let fields = fields(row)?.iter().map(|Field { name, data_type, .. }| {
        let own = match data_type {
            T::Bool => json!("boolean"),
            T::SmallInt | T::Int => "int".into(),
            T::BigInt => "long".into(),
            T::Real => "float".into(),
            T::Double | T::Interval => "double".into(),
            T::Decimal(None) => return Err(Mismatch::Unscaled(name.clone())),
            T::Decimal(Some((precision, scale))) => json!({
                "type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale
            }),
            T::Date => logical("int", "date"),
            T::Timestamp => logical("long", "local-timestamp-micros"),
            T::TimestampTz => logical("long", "timestamp-micros"),
            T::Uuid => logical("string", "uuid"),
            _ => "string".into(),
        };
        Ok(json!({"name": name, "type": ["null", own], "default": null}))
    });
    let fields = fields.collect::<Result<Vec<_>, _>>()?;
    Ok(json!({"type": "record", "name": "Row", "namespace": "sprawl", "fields": fields})
        .to_string())
}

/// Fields keep the numbers that they have in the `older` version, which deployed readers rely on.
/// Its other numbers stay in use for the same reason.
fn protobuf(row: &RowType, older: &[Column]) -> Result<String, Mismatch> {
    let mut all = RowType::new(
        older.iter().map(|one| Field::new(&one.name, data_type(one))).collect(),
        false,
    );
    fields(row)?.iter().for_each(|field| all.insert(field.clone()));
    let last = older.iter().map(|one| one.number).max().unwrap_or(0);
    let numbers = older.iter().map(|one| one.number).filter(|one| *one > 0).chain(last + 1..);
    let mut imports = BTreeSet::new();
    let mut body = String::new();
    for (Field { name, data_type, .. }, number) in all.fields.iter().zip(numbers) {
        let own = match data_type {
            T::Bool => "optional bool",
            T::SmallInt | T::Int => "optional int32",
            T::BigInt => "optional int64",
            T::Real | T::Double | T::Interval => "optional double",
            T::Decimal(_) => {
                imports.insert("import \"confluent/type/decimal.proto\";\n");
                ".confluent.type.Decimal"
            }
            T::Timestamp | T::TimestampTz => {
                imports.insert("import \"google/protobuf/timestamp.proto\";\n");
                ".google.protobuf.Timestamp"
            }
            _ => "optional string",
        };
        body += &format!("  {own} {name} = {number};\n");
    }
    let imports = String::from_iter(imports);
    Ok(format!("syntax = \"proto3\";\npackage sprawl;\n{imports}\nmessage Row {{\n{body}}}\n"))
}
