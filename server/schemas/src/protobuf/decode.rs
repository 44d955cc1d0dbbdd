//! Writes a valid Protobuf message as JSON.

use std::collections::{BTreeMap, HashMap};

use prost_types::field_descriptor_proto::{Label, Type};

use super::model::{Field, MessageType, ProtobufSchema};
use super::validate::{Occurrence, for_each_value, occurrences};
use crate::error::Violation;
use crate::output::Output;
use crate::wire::{Cursor, utf8, zigzag};

/// The messages of `google.protobuf` that are written as their only field.
const WRAPPERS: [&str; 11] = [
    "BoolValue",
    "BytesValue",
    "DoubleValue",
    "FloatValue",
    "Int32Value",
    "Int64Value",
    "ListValue",
    "StringValue",
    "Struct",
    "UInt32Value",
    "UInt64Value",
];

impl ProtobufSchema {
    pub(crate) fn decode(&self, body: &[u8], output: &mut Output) -> Result<(), Violation> {
        // Validation also bounds the recursion below.
        self.validate(body)?;
        let (message, bytes) = self.select(body)?;
        Decoder { schema: self, output }.message(message, &Fields::of(message, occurrences(bytes)))
    }
}

/// The only field of a message that stands for it in JSON.
pub(super) fn wrapped_field(message: &MessageType) -> Option<&Field> {
    let [field] = &message.fields[..] else { return None };
    WRAPPERS.contains(&message.name.strip_prefix("google.protobuf.")?).then_some(field)
}

/// The known fields of a message, sorted by number and then in the order of their arrival.
struct Fields<'a>(Vec<Occurrence<'a>>);

impl<'a> Fields<'a> {
    fn of(message: &MessageType, found: impl Iterator<Item = Occurrence<'a>>) -> Self {
        let mut found: Vec<_> = found.collect();
        // A member of a oneof clears the members before it.
        let mut chosen = HashMap::new();
        found.reverse();
        found.retain(|found| match message.field(found.number) {
            Some(Field { oneof: Some(oneof), .. }) => {
                let (number, cleared) = chosen.entry(oneof).or_insert((found.number, false));
                *cleared |= *number != found.number;
                !*cleared
            }
            known => known.is_some(),
        });
        found.reverse();
        found.sort_by_key(|found| found.number);
        Self(found)
    }

    fn get(&self, number: u32) -> &[Occurrence<'a>] {
        let start = self.0.partition_point(|found| found.number < number);
        let end = self.0.partition_point(|found| found.number <= number);
        &self.0[start..end]
    }

    /// Returns the value of a singular field; for an absent field, no bytes.
    fn last(&self, number: u32) -> &'a [u8] {
        self.get(number).last().map_or(&[], |found| found.bytes)
    }

    fn integer(&self, number: u32) -> i64 {
        let bytes = self.last(number);
        if bytes.is_empty() { 0 } else { Cursor(bytes).varint().unwrap_or(0).cast_signed() }
    }
}

struct Decoder<'a> {
    schema: &'a ProtobufSchema,
    output: &'a mut Output,
}

impl Decoder<'_> {
    fn message(&mut self, message: &MessageType, fields: &Fields<'_>) -> Result<(), Violation> {
        match (message.name.strip_prefix("google.protobuf."), wrapped_field(message)) {
            (Some("Timestamp"), _) => {
                let nanos = i128::from(fields.integer(2) as i32);
                self.output.time(i128::from(fields.integer(1)) * 1_000_000_000 + nanos);
            }
            (Some("Value"), _) => match fields.0.last().and_then(|f| message.field(f.number)) {
                Some(field) if field.kind != Type::Enum => self.field(field, fields)?,
                _ => self.output.raw("null"),
            },
            (_, Some(field)) => self.field(field, fields)?,
            _ if message.name == "confluent.type.Decimal" => {
                self.output.decimal(fields.last(1), fields.integer(3) as i32);
            }
            _ => {
                self.output.raw("{");
                for (index, field) in message.fields.iter().enumerate() {
                    self.output.key(index, &field.name);
                    self.field(field, fields)?;
                }
                self.output.raw("}");
            }
        }
        Ok(())
    }

    fn field(&mut self, field: &Field, fields: &Fields<'_>) -> Result<(), Violation> {
        let found = fields.get(field.number);
        match (field.label, field.kind, found.last()) {
            _ if self.schema.is_map(field) => self.map(field, found)?,
            (Label::Repeated, _, _) => self.list(field, found)?,
            (_, _, None) => self.output.raw(&field.absent),
            // The occurrences of a singular message are merged.
            (_, Type::Message | Type::Group, _) => {
                let message = &self.schema.messages[field.target];
                let merged = found.iter().flat_map(|part| occurrences(part.bytes));
                self.message(message, &Fields::of(message, merged))?;
            }
            (_, _, Some(last)) => self.value(field, last.bytes)?,
        }
        self.output.check_size()
    }

    fn list(&mut self, field: &Field, found: &[Occurrence<'_>]) -> Result<(), Violation> {
        self.output.raw("[");
        let mut index = 0;
        for occurrence in found {
            for_each_value(field, *occurrence, |bytes| {
                self.output.separator(index);
                index += 1;
                self.value(field, bytes)?;
                self.output.check_size()
            })?;
        }
        self.output.raw("]");
        Ok(())
    }

    fn map(&mut self, field: &Field, found: &[Occurrence<'_>]) -> Result<(), Violation> {
        let entry = &self.schema.messages[field.target];
        let [key, value] = &entry.fields[..] else {
            return Err(Violation::new("the map has no key and value").in_field(&field.name));
        };
        // The last entry of a key wins.
        let mut entries = BTreeMap::new();
        for occurrence in found {
            let fields = Fields::of(entry, occurrences(occurrence.bytes));
            let name = if key.kind == Type::String {
                utf8(fields.last(1))?.to_owned()
            } else {
                let mut output = Output::for_body(&[]);
                Decoder { schema: self.schema, output: &mut output }.field(key, &fields)?;
                output.finish()?
            };
            entries.insert(name, occurrence.bytes);
        }
        self.output.raw("{");
        for (index, (name, bytes)) in entries.iter().enumerate() {
            self.output.key(index, name);
            self.field(value, &Fields::of(entry, occurrences(bytes)))?;
        }
        self.output.raw("}");
        Ok(())
    }

    fn value(&mut self, field: &Field, bytes: &[u8]) -> Result<(), Violation> {
        if let Type::Message | Type::Group = field.kind {
            let message = &self.schema.messages[field.target];
            return self.message(message, &Fields::of(message, occurrences(bytes)));
        }
        self.scalar(field, bytes)
    }

    fn scalar(&mut self, field: &Field, bytes: &[u8]) -> Result<(), Violation> {
        let mut input = Cursor(bytes);
        let output = &mut *self.output;
        match field.kind {
            Type::Double => output.float(f64::from_le_bytes(input.array()?)),
            Type::Float => output.float(f32::from_le_bytes(input.array()?)),
            Type::Fixed64 => output.literal(u64::from_le_bytes(input.array()?)),
            Type::Fixed32 => output.literal(u32::from_le_bytes(input.array()?)),
            Type::Sfixed64 => output.literal(i64::from_le_bytes(input.array()?)),
            Type::Sfixed32 => output.literal(i32::from_le_bytes(input.array()?)),
            Type::Uint64 => output.literal(input.varint()?),
            Type::Uint32 => output.literal(input.varint()? as u32),
            Type::Int64 => output.literal(input.varint()?.cast_signed()),
            Type::Int32 => output.literal(input.varint()? as i32),
            Type::Sint64 => output.literal(input.signed_varint()?),
            Type::Sint32 => output.literal(zigzag(input.varint()? & u64::from(u32::MAX))),
            Type::Bool => output.literal(input.varint()? != 0),
            Type::String => output.string(utf8(bytes)?),
            Type::Enum => {
                let number = input.varint()? as i32;
                match self.schema.enums[field.target].symbols.get(&number) {
                    Some(symbol) => output.string(symbol),
                    None => output.literal(number),
                }
            }
            Type::Bytes | Type::Message | Type::Group => output.bytes(bytes),
        }
        Ok(())
    }
}
