//! A Protobuf schema as tables of messages and enums that refer to each other by index.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, Value};
use prost_types::field_descriptor_proto::{Label, Type};

use super::{compile, print};
use crate::error::SchemaError;
use crate::notation::Notations;
use crate::output::Output;
use crate::reference::Reference;

pub(crate) struct ProtobufSchema {
    pub(super) package: String,
    /// The messages of the file and of its imports.
    pub(super) messages: Vec<MessageType>,
    pub(super) enums: Vec<EnumType>,
    /// The top-level messages of the file, in order.
    pub(super) top_level: Vec<usize>,
    serialized: String,
}

pub(super) struct MessageType {
    pub(super) name: String,
    /// Sorted by number.
    pub(super) fields: Vec<Field>,
    pub(super) required: usize,
    pub(super) nested: Vec<usize>,
    pub(super) is_map_entry: bool,
    pub(super) is_imported: bool,
    /// The notations of the fields, once a sink has needed them.
    pub(super) notations: OnceLock<Arc<Notations>>,
}

pub(super) struct EnumType {
    pub(super) name: String,
    pub(super) symbols: BTreeMap<i32, String>,
}

pub(super) struct Field {
    pub(super) name: String,
    pub(super) number: u32,
    pub(super) kind: Type,
    /// The index of the message or the enum, for these kinds.
    pub(super) target: usize,
    pub(super) label: Label,
    /// The name of the field's oneof.
    pub(super) oneof: Option<String>,
    /// The JSON of a singular field that a message omits.
    pub(super) absent: String,
}

impl ProtobufSchema {
    /// Returns the schema and its canonical text.
    pub(crate) fn parse(
        text: &str,
        references: &[Reference],
    ) -> Result<(Self, String), SchemaError> {
        let file = compile::compile(text, references)?;
        let pool = file.parent_pool();
        let names = pool.all_messages().map(|message| message.full_name().to_owned());
        let enum_names = pool.all_enums().map(|e| e.full_name().to_owned());
        let indexes = Indexes(names.zip(0..).chain(enum_names.zip(0..)).collect());
        let enums = pool.all_enums().map(|e| {
            // The first of several aliases names the number.
            let mut symbols = BTreeMap::new();
            for value in &e.enum_descriptor_proto().value {
                symbols.entry(value.number()).or_insert_with(|| value.name().to_owned());
            }
            EnumType { name: e.full_name().to_owned(), symbols }
        });
        let schema = Self {
            package: file.package_name().to_owned(),
            messages: pool.all_messages().map(|m| indexes.message(&m, &file)).collect(),
            enums: enums.collect(),
            top_level: file.messages().map(|m| indexes.0[m.full_name()]).collect(),
            serialized: BASE64_STANDARD.encode(print::descriptor(&file)?),
        };
        Ok((schema, print::source(&file)?))
    }

    /// Tells a `FileDescriptorProto` in base64 from a `.proto` file.
    pub(crate) fn is_serialized(text: &str) -> bool {
        compile::descriptor_bytes(text).is_some()
    }

    /// Returns the JSON of a field that a message omits.
    pub(super) fn absent_json<'a>(&self, field: &'a Field) -> &'a str {
        match field.label {
            Label::Repeated if self.is_map(field) => "{}",
            Label::Repeated => "[]",
            Label::Optional | Label::Required => &field.absent,
        }
    }

    pub(crate) fn serialized(&self) -> &str {
        &self.serialized
    }
}

impl MessageType {
    /// Returns the index of the field with this number.
    pub(super) fn position(&self, number: u32) -> Option<usize> {
        self.fields.binary_search_by_key(&number, |field| field.number).ok()
    }

    pub(super) fn field(&self, number: u32) -> Option<&Field> {
        self.position(number).map(|index| &self.fields[index])
    }
}

/// The index of each message and enum in its table, by full name.
struct Indexes(HashMap<String, usize>);

impl Indexes {
    fn message(&self, message: &MessageDescriptor, root: &FileDescriptor) -> MessageType {
        let mut fields: Vec<_> = message.fields().map(|field| self.field(&field)).collect();
        fields.sort_by_key(|field| field.number);
        MessageType {
            name: message.full_name().to_owned(),
            required: fields.iter().filter(|field| field.label == Label::Required).count(),
            fields,
            nested: message.child_messages().map(|m| self.0[m.full_name()]).collect(),
            is_map_entry: message.is_map_entry(),
            is_imported: message.parent_file() != *root,
            notations: OnceLock::new(),
        }
    }

    fn field(&self, field: &FieldDescriptor) -> Field {
        let declaration = field.field_descriptor_proto();
        let (kind, target) = match field.kind() {
            Kind::Message(message) if field.is_group() => {
                (Type::Group, self.0[message.full_name()])
            }
            Kind::Message(message) => (Type::Message, self.0[message.full_name()]),
            Kind::Enum(symbols) => (Type::Enum, self.0[symbols.full_name()]),
            _ => (declaration.r#type(), 0),
        };
        let oneof = if declaration.proto3_optional() { None } else { field.containing_oneof() };
        Field {
            name: field.name().to_owned(),
            number: field.number(),
            kind,
            target,
            label: declaration.label(),
            oneof: oneof.map(|oneof| oneof.name().to_owned()),
            absent: absent(field),
        }
    }
}

fn absent(field: &FieldDescriptor) -> String {
    let has_default = !field.supports_presence()
        || field.parent_message().is_map_entry()
        || field.field_descriptor_proto().default_value.is_some();
    let mut output = Output::for_body(field.field_descriptor_proto().default_value().as_bytes());
    let default = if has_default { Some(field.default_value()) } else { None };
    match default {
        Some(Value::Bool(value)) => output.literal(value),
        Some(Value::I32(value)) => output.literal(value),
        Some(Value::I64(value)) => output.literal(value),
        Some(Value::U32(value)) => output.literal(value),
        Some(Value::U64(value)) => output.literal(value),
        Some(Value::F32(value)) => output.float(value),
        Some(Value::F64(value)) => output.float(value),
        Some(Value::String(text)) => output.string(&text),
        Some(Value::Bytes(bytes)) => output.bytes(&bytes),
        Some(Value::EnumNumber(number)) => {
            match field.kind().as_enum().and_then(|e| e.get_value(number)) {
                Some(symbol) => output.string(symbol.name()),
                None => output.literal(number),
            }
        }
        Some(Value::Message(_) | Value::List(_) | Value::Map(_)) | None => output.raw("null"),
    }
    output.finish().map(|one| one.into_json().into_owned()).unwrap_or_else(|_| "null".to_owned())
}
