//! Confluent's compatibility rules for Protobuf. Messages match by name and fields by number.

use std::collections::{BTreeMap, HashMap, HashSet};

use prost_types::field_descriptor_proto::{Label, Type};

use super::model::{Field, MessageType, ProtobufSchema};
use crate::error::{Violation, join};

impl ProtobufSchema {
    pub(crate) fn incompatibilities(&self, writer: &Self) -> Vec<Violation> {
        if self.package != writer.package {
            return vec![Violation::new(format_args!(
                "the reader's package is {:?}, but the writer's is {:?}",
                self.package, writer.package
            ))];
        }
        let known: HashMap<_, _> = self.messages.iter().map(|m| (&m.name, m)).collect();
        let mut problems = Vec::new();
        for written in writer.messages.iter().filter(|message| !message.is_map_entry) {
            let Some(message) = known.get(&written.name) else {
                if !written.is_imported {
                    let name = &written.name;
                    problems.push(Violation::new(format_args!("the reader lacks message {name}")));
                }
                continue;
            };
            let mut report = |field: &Field, reason: String| {
                problems.push(Violation::new(reason).in_field(&join(&message.name, &field.name)));
            };
            for field in &message.fields {
                if let Some(old) = written.field(field.number)
                    && let Some(reason) = self.type_change(field, writer, old)
                {
                    report(field, reason);
                }
            }
            compare_presence(message, written, &mut report);
            compare_oneofs(message, written, &mut report);
        }
        problems
    }

    fn type_change(&self, field: &Field, writer: &Self, written: &Field) -> Option<String> {
        // A singular field cannot read packed numbers. Other types read the last or merged value.
        let is_number =
            !matches!(field.kind, Type::String | Type::Bytes | Type::Message | Type::Group);
        let repeats = |field: &Field| field.label == Label::Repeated;
        let compatible = self.encoding(field) == writer.encoding(written)
            && (!is_number || repeats(field) == repeats(written));
        (!compatible).then(|| {
            format!(
                "number {} is {} for the reader, but {} for the writer",
                field.number,
                self.describe(field),
                writer.describe(written)
            )
        })
    }

    /// Returns a text that is equal for types that can replace each other.
    fn encoding(&self, field: &Field) -> String {
        if self.is_map(field) {
            let parts = self.messages[field.target].fields.iter();
            return parts.map(|part| self.encoding(part) + ";").collect();
        }
        match field.kind {
            Type::Message => return format!("message {}", self.messages[field.target].name),
            Type::Group => return format!("group {}", self.messages[field.target].name),
            Type::Int32 | Type::Int64 | Type::Uint32 | Type::Uint64 | Type::Bool | Type::Enum => {
                "varint"
            }
            Type::Sint32 | Type::Sint64 => "zigzag",
            Type::String | Type::Bytes => "bytes",
            Type::Fixed32 | Type::Sfixed32 => "fixed32",
            Type::Fixed64 | Type::Sfixed64 => "fixed64",
            Type::Float => "float",
            Type::Double => "double",
        }
        .to_owned()
    }

    fn describe(&self, field: &Field) -> String {
        if self.is_map(field) {
            let parts = self.messages[field.target].fields.iter();
            let parts: Vec<_> = parts.map(|part| self.describe(part)).collect();
            return format!("map<{}>", parts.join(", "));
        }
        let label = if field.label == Label::Repeated { "repeated " } else { "" };
        match field.kind {
            Type::Message | Type::Group => format!("{label}{}", self.messages[field.target].name),
            Type::Enum => format!("{label}{}", self.enums[field.target].name),
            scalar => format!("{label}{scalar:?}").to_lowercase(),
        }
    }
}

fn compare_presence(
    reader: &MessageType,
    writer: &MessageType,
    report: &mut impl FnMut(&Field, String),
) {
    for field in reader.fields.iter().filter(|field| field.label == Label::Required) {
        if writer.field(field.number).is_none_or(|old| old.label != Label::Required) {
            report(field, "the reader requires it, but the writer does not".into());
        }
    }
    for field in writer.fields.iter().filter(|field| field.label == Label::Required) {
        if reader.field(field.number).is_none() {
            report(field, "the writer requires it, but the reader lacks it".into());
        }
    }
}

fn compare_oneofs(
    reader: &MessageType,
    writer: &MessageType,
    report: &mut impl FnMut(&Field, String),
) {
    // The writer's counterpart of the first member of each of the reader's oneofs.
    let mut first_members = BTreeMap::new();
    for field in &reader.fields {
        if let (Some(oneof), Some(written)) = (&field.oneof, writer.field(field.number)) {
            let first: &Field = first_members.entry(oneof).or_insert(written);
            if first.number != written.number
                && (first.oneof.is_none() || first.oneof != written.oneof)
            {
                let other = &first.name;
                report(
                    field,
                    format!("the writer may also set {other}, of the reader's oneof {oneof}"),
                );
            }
        }
    }
    // A oneof lives on under its name, or in the oneof that has one of its members. If that lacks
    // another member, the reader cannot tell it from no value. One that has only moved is readable.
    let names: HashSet<_> = reader.fields.iter().flat_map(|field| &field.oneof).collect();
    let mut successors = HashMap::new();
    for written in &writer.fields {
        let Some(oneof) = &written.oneof else { continue };
        let moved_to = reader.field(written.number).and_then(|field| field.oneof.as_ref());
        if let Some(successor) = names.get(oneof).copied().or(moved_to) {
            successors.entry(oneof).or_insert(successor);
        }
    }
    for written in writer.fields.iter().filter(|field| reader.field(field.number).is_none()) {
        if let Some(oneof) = written.oneof.as_ref().and_then(|oneof| successors.get(oneof)) {
            report(written, format!("the reader's oneof {oneof} lacks it"));
        }
    }
}
