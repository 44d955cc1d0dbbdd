//! A parsed schema of any format.

use std::sync::{Arc, OnceLock};
use std::{fmt, thread};

use serde::{Deserialize, Serialize};
use sprawl_core::streams::{Document, Part};

use crate::avro::AvroSchema;
use crate::columns::{Columns, of_json_schema};
use crate::error::{SchemaError, Violation};
use crate::evolution::{Evolution, ResolvedFields};
use crate::input::Input;
use crate::limits::{INCOMPATIBILITIES_MAX, REFERENCES_MAX, SCHEMA_BYTES_MAX, TOTAL_BYTES_MAX};
use crate::notation::Notations;
use crate::output::Output;
use crate::reference::Reference;
#[cfg(madsim)]
use crate::simulated::{JsonSchema, ProtobufSchema};
#[cfg(not(madsim))]
use crate::{json::JsonSchema, protobuf::ProtobufSchema};

/// The stack of the thread that parses a schema. Only the pages in use take memory.
const PARSER_STACK_BYTES: usize = 64 << 20;

/// A schema language.
///
/// This is a stored form: append new variants at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Format {
    /// Apache Avro, with its binary encoding.
    Avro,
    /// JSON Schema, drafts 4 to 2020-12. The default is draft 7.
    Json,
    /// Protocol Buffers, with the syntax `proto2` or `proto3`.
    Protobuf,
}

impl Format {
    /// Every format.
    pub const ALL: [Self; 3] = [Self::Avro, Self::Json, Self::Protobuf];

    /// Returns the `schemaType` of Confluent's API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Json => "JSON",
            Self::Protobuf => "PROTOBUF",
        }
    }
}

/// A valid schema, with its references resolved.
pub struct Schema {
    text: String,
    canonical: String,
    parsed: Parsed,
    notations: OnceLock<Arc<Notations>>,
}

enum Parsed {
    Avro(AvroSchema),
    Json(Box<JsonSchema>),
    Protobuf(ProtobufSchema),
}

impl Schema {
    /// Parses a schema. `references` is transitive, with dependencies before their users.
    ///
    /// A Protobuf text is a `.proto` file or a `FileDescriptorProto` in base64. The call blocks
    /// for as long as it takes to compile the schema.
    ///
    /// # Errors
    ///
    /// The schema or a reference is invalid, exceeds a limit, or needs a missing reference.
    pub fn parse(
        format: Format,
        text: &str,
        references: &[Reference],
    ) -> Result<Self, SchemaError> {
        check_sizes(text, references)?;
        // A simulation has no threads.
        if cfg!(madsim) {
            return Self::compile(format, text, references);
        }
        // The libraries recurse with large frames, so the caller's stack may be too small.
        thread::scope(|scope| {
            thread::Builder::new()
                .name("schema-parser".into())
                .stack_size(PARSER_STACK_BYTES)
                .spawn_scoped(scope, || Self::compile(format, text, references))
                .map_err(|error| SchemaError::new(format_args!("cannot start a parser: {error}")))?
                .join()
                .map_err(|_| SchemaError::new("the parser failed on this schema"))?
        })
    }

    /// Returns the schema's language.
    pub fn format(&self) -> Format {
        match self.parsed {
            Parsed::Avro(_) => Format::Avro,
            Parsed::Json(_) => Format::Json,
            Parsed::Protobuf(_) => Format::Protobuf,
        }
    }

    /// Returns a text that is equal for schemas that differ only in notation. It does not include
    /// the references.
    pub fn canonical(&self) -> &str {
        &self.canonical
    }

    /// Returns the text as it was given, or a `.proto` file for a `FileDescriptorProto`.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns a Protobuf schema as a `FileDescriptorProto` in base64.
    pub fn serialized(&self) -> Option<&str> {
        match &self.parsed {
            Parsed::Protobuf(schema) => Some(schema.serialized()),
            Parsed::Avro(_) | Parsed::Json(_) => None,
        }
    }

    /// Checks the `body` that follows the header of the [wire format](crate::wire).
    ///
    /// # Errors
    ///
    /// The body does not conform to the schema, or exceeds a limit.
    pub fn validate(&self, body: &[u8]) -> Result<(), Violation> {
        match &self.parsed {
            Parsed::Avro(schema) => schema.decode(body, &mut Output::discarding()),
            Parsed::Json(schema) => schema.validate(body),
            Parsed::Protobuf(schema) => schema.validate(body),
        }
    }

    /// Converts a body to one line of [JSON](crate#messages-as-json).
    ///
    /// # Errors
    ///
    /// The body is not [valid](Self::validate), or its JSON is out of proportion to its size.
    pub fn decode(&self, body: &[u8]) -> Result<Document<'static>, Violation> {
        self.decode_into(body, Output::for_body(body))
    }

    /// Like [`Self::decode`], but a date is text, and the milliseconds of a time have a fraction.
    ///
    /// # Errors
    ///
    /// As for [`Self::decode`], or a date is beyond the year 9999.
    pub fn decode_exact(&self, body: &[u8]) -> Result<Document<'static>, Violation> {
        self.decode_into(body, Output::for_body(body).exact())
    }

    /// Like [`Self::decode_exact`], but reads the body as `reader` by the rules of its format:
    /// Avro's schema resolution, or Protobuf's field numbers. A value that the reader's type cannot
    /// hold stays as it was written.
    ///
    /// # Errors
    ///
    /// As for [`Self::decode_exact`], or a default that is needed is invalid.
    pub fn decode_for(
        &self,
        reader: &Self,
        evolution: Evolution<'_>,
        body: &[u8],
    ) -> Result<Document<'static>, Violation> {
        let mut output = Output::for_body(body).exact();
        match (&self.parsed, &reader.parsed) {
            (Parsed::Avro(writer), Parsed::Avro(reader)) => {
                writer.decode_for(reader, evolution, body, &mut output)?;
            }
            (Parsed::Protobuf(writer), Parsed::Protobuf(reader)) => {
                writer.decode_for(reader, evolution, body, &mut output)?;
            }
            _ => return self.decode_into(body, output),
        }
        output.finish()
    }

    /// Converts an [exact value](Self::decode_exact) to a valid body. A time may be RFC 3339 text.
    ///
    /// # Errors
    ///
    /// The JSON does not fit the schema, or has members that the schema lacks.
    pub fn encode(&self, value: Part<'_>) -> Result<Vec<u8>, Violation> {
        let body = match &self.parsed {
            Parsed::Avro(schema) => schema.encode(Input::of(value)?)?,
            Parsed::Json(_) => value.json().as_bytes().to_vec(),
            Parsed::Protobuf(schema) => schema.encode(Input::of(value)?)?,
        };
        self.validate(&body).map(|()| body)
    }

    /// Returns the top-level fields; `None` unless the schema describes one kind of record.
    pub fn columns(&self) -> Option<Columns> {
        match &self.parsed {
            Parsed::Avro(schema) => schema.columns(),
            Parsed::Json(_) => of_json_schema(&self.canonical),
            Parsed::Protobuf(schema) => schema.columns(),
        }
    }

    /// Returns the top-level fields of all kinds of record that the schema describes; `None` if it
    /// names none.
    pub fn input_columns(&self) -> Option<Columns> {
        self.input_columns_after(&[])
    }

    /// Like [`Self::input_columns`]. A Protobuf message that was a kind of record in an `older`
    /// version remains one, even if another message now contains it.
    pub fn input_columns_after(&self, older: &[Arc<Self>]) -> Option<Columns> {
        let Parsed::Protobuf(schema) = &self.parsed else { return self.columns() };
        let older = older.iter().filter_map(|one| match &one.parsed {
            Parsed::Protobuf(older) => Some(older),
            Parsed::Avro(_) | Parsed::Json(_) => None,
        });
        let columns = schema.input_columns(&older.collect::<Vec<_>>());
        (!columns.is_empty()).then_some(Columns { columns, is_open: false })
    }

    /// Returns the notations of the top-level fields of a body.
    ///
    /// # Errors
    ///
    /// The body selects no message of a Protobuf schema.
    pub fn notations(&self, body: &[u8]) -> Result<Arc<Notations>, Violation> {
        if let Parsed::Protobuf(schema) = &self.parsed {
            return schema.notations(body);
        }
        Ok(Arc::clone(self.notations.get_or_init(|| {
            let columns = self.columns().into_iter().flat_map(|all| all.columns);
            Arc::new(columns.filter_map(|one| Some((one.name, one.shape?.notation()?))).collect())
        })))
    }

    /// Describes the top-level fields that [`Self::decode_for`] gives a body.
    ///
    /// # Errors
    ///
    /// As for [`Self::notations`].
    pub fn resolved_fields(&self, reader: &Self, body: &[u8]) -> Result<ResolvedFields, Violation> {
        let notations = Notations::clone(&*self.notations(body)?);
        let mut resolved = ResolvedFields { notations, ..ResolvedFields::default() };
        match (&self.parsed, &reader.parsed) {
            (Parsed::Avro(writer), Parsed::Avro(reader)) => {
                writer.resolve_fields(reader, &mut resolved);
            }
            (Parsed::Protobuf(writer), Parsed::Protobuf(reader)) => {
                writer.resolve_fields(reader, body, &mut resolved);
            }
            _ => {}
        }
        Ok(resolved)
    }

    fn decode_into(&self, body: &[u8], mut output: Output) -> Result<Document<'static>, Violation> {
        match &self.parsed {
            Parsed::Avro(schema) => schema.decode(body, &mut output),
            Parsed::Json(schema) => schema.decode(body, &mut output),
            Parsed::Protobuf(schema) => schema.decode(body, &mut output),
        }?;
        output.finish()
    }

    fn compile(format: Format, text: &str, references: &[Reference]) -> Result<Self, SchemaError> {
        let (parsed, canonical) = match format {
            Format::Avro => AvroSchema::parse(text, references)
                .map(|(schema, canonical)| (Parsed::Avro(schema), canonical)),
            Format::Json => JsonSchema::parse(text, references)
                .map(|(schema, canonical)| (Parsed::Json(Box::new(schema)), canonical)),
            Format::Protobuf => ProtobufSchema::parse(text, references)
                .map(|(schema, canonical)| (Parsed::Protobuf(schema), canonical)),
        }?;
        let is_binary = format == Format::Protobuf && ProtobufSchema::is_serialized(text);
        let text = if is_binary { &canonical } else { text }.to_owned();
        Ok(Self { text, canonical, parsed, notations: OnceLock::new() })
    }
}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Schema").field("format", &self.format()).finish_non_exhaustive()
    }
}

/// Returns the reasons why `reader` cannot read every message of `writer`; none if it can.
///
/// The rules are those of Confluent's registry. A change to a JSON Schema that cannot be shown to
/// be safe counts as incompatible.
pub fn can_read(reader: &Schema, writer: &Schema) -> Vec<String> {
    let problems = match (&reader.parsed, &writer.parsed) {
        (Parsed::Avro(reader), Parsed::Avro(writer)) => reader.incompatibilities(writer),
        (Parsed::Json(reader), Parsed::Json(writer)) => reader.incompatibilities(writer),
        (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => reader.incompatibilities(writer),
        _ => vec![Violation::new(format_args!(
            "the reader's schema type is {}, but the writer's is {}",
            reader.format().name(),
            writer.format().name()
        ))],
    };
    let reported = problems.iter().take(INCOMPATIBILITIES_MAX);
    reported.map(Violation::to_string).collect()
}

fn check_sizes(text: &str, references: &[Reference]) -> Result<(), SchemaError> {
    let sizes = || references.iter().map(|r| r.text.len()).chain([text.len()]);
    let message = if references.len() > REFERENCES_MAX {
        format!("the schema has more than {REFERENCES_MAX} references")
    } else if sizes().any(|size| size > SCHEMA_BYTES_MAX) {
        format!("the schema is larger than {SCHEMA_BYTES_MAX} bytes")
    } else if sizes().sum::<usize>() > TOTAL_BYTES_MAX {
        format!("the schema and its references are larger than {TOTAL_BYTES_MAX} bytes")
    } else {
        return Ok(());
    };
    Err(SchemaError::new(message))
}
