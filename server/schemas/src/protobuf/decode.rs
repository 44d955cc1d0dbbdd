//! Writes a valid Protobuf message as JSON.
//!
//! With a reader's schema, fields are matched by number at every depth, and get the reader's names,
//! types and defaults. An integer keeps the value that was sent, even if the reader's is narrower.

use std::collections::{BTreeMap, HashMap, HashSet};

use prost_types::field_descriptor_proto::{Label, Type};

use super::model::{Field, MessageType, ProtobufSchema};
use super::validate::{Occurrence, for_each_value, occurrences};
use crate::error::Violation;
use crate::evolution::Evolution;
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
        let evolution = Evolution { is_reader_newer: false, names_field: &|_| false };
        let (message, fields) = self.open(body)?;
        Decoder { schema: self, reader: self, evolution, output }.message(message, None, &fields)
    }

    /// Decodes a message as the one of `reader` that has its name.
    pub(crate) fn decode_for(
        &self,
        reader: &Self,
        evolution: Evolution<'_>,
        body: &[u8],
        output: &mut Output,
    ) -> Result<(), Violation> {
        let (message, fields) = self.open(body)?;
        let mut decoder = Decoder { schema: self, reader, evolution, output };
        match reader.messages.iter().find(|one| one.name == message.name) {
            Some(wanted) if !is_well_known(message) => {
                decoder.resolved(message, wanted, &fields, true)
            }
            Some(_) | None => decoder.message(message, None, &fields),
        }
    }

    /// Returns whether the bytes of a written field are valid for the reader's.
    pub(super) fn is_read_as(&self, written: &Field, reader: &Self, read: &Field) -> bool {
        use Type as T;
        let is_varint = |kind| is_integer(kind) || matches!(kind, T::Bool | T::Enum);
        match (read.kind, written.kind) {
            (T::String | T::Bytes, T::String | T::Bytes) | (T::Group, T::Group) => true,
            (T::Message, T::Message) => reader.is_map(read) == self.is_map(written),
            _ if (read.label == Label::Repeated) != (written.label == Label::Repeated) => false,
            (T::Sint32 | T::Sint64, T::Sint32 | T::Sint64)
            | (T::Fixed32 | T::Sfixed32, T::Fixed32 | T::Sfixed32)
            | (T::Fixed64 | T::Sfixed64, T::Fixed64 | T::Sfixed64) => true,
            (wanted, own) => wanted == own || (is_varint(wanted) && is_varint(own)),
        }
    }

    fn open<'a>(&self, body: &'a [u8]) -> Result<(&MessageType, Fields<'a>), Violation> {
        // Validation also bounds the recursion of the decoder.
        self.validate(body)?;
        let (message, bytes) = self.select(body)?;
        Ok((message, Fields::of(message, occurrences(bytes))))
    }
}

/// Returns whether a message never changes, and may have a JSON form of its own.
pub(super) fn is_well_known(message: &MessageType) -> bool {
    message.name.starts_with("google.protobuf.") || message.name == "confluent.type.Decimal"
}

fn is_integer(kind: Type) -> bool {
    matches!(kind, Type::Int32 | Type::Int64 | Type::Uint32 | Type::Uint64)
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
    /// The schema of every `wanted` message and field.
    reader: &'a ProtobufSchema,
    evolution: Evolution<'a>,
    output: &'a mut Output,
}

impl Decoder<'_> {
    fn message(
        &mut self,
        message: &MessageType,
        wanted: Option<&MessageType>,
        fields: &Fields<'_>,
    ) -> Result<(), Violation> {
        if let Some(wanted) = wanted.filter(|one| !is_well_known(one) && !is_well_known(message)) {
            return self.resolved(message, wanted, fields, false);
        }
        match (message.name.strip_prefix("google.protobuf."), wrapped_field(message)) {
            (Some("Timestamp"), _) => {
                let nanos = i128::from(fields.integer(2) as i32);
                self.output.time(i128::from(fields.integer(1)) * 1_000_000_000 + nanos);
            }
            (Some("Value"), _) => match fields.0.last().and_then(|f| message.field(f.number)) {
                Some(field) if field.kind != Type::Enum => self.field(field, None, fields)?,
                _ => self.output.raw("null"),
            },
            (_, Some(field)) => self.field(field, None, fields)?,
            _ if message.name == "confluent.type.Decimal" => {
                self.output.decimal(fields.last(1), fields.integer(3) as i32);
            }
            _ => {
                self.output.raw("{");
                for (index, field) in message.fields.iter().enumerate() {
                    self.output.key(index, &field.name);
                    self.field(field, None, fields)?;
                }
                self.output.raw("}");
            }
        }
        Ok(())
    }

    /// Writes the reader's fields, and then those that only the writer has and that stay.
    fn resolved(
        &mut self,
        message: &MessageType,
        wanted: &MessageType,
        fields: &Fields<'_>,
        is_top_level: bool,
    ) -> Result<(), Violation> {
        self.output.raw("{");
        for (index, read) in wanted.fields.iter().enumerate() {
            self.output.key(index, &read.name);
            match message.field(read.number) {
                Some(written) if self.schema.is_read_as(written, self.reader, read) => {
                    self.field(written, Some(read), fields)?;
                }
                // The type has changed. The column decides whether the value still fits.
                Some(written) if written.name == read.name => self.field(written, None, fields)?,
                // The number was used again for another field, so no default is true.
                Some(_) => self.output.raw("null"),
                None => self.output.raw(self.reader.absent_json(read)),
            }
            self.output.check_size()?;
        }
        if is_top_level || !self.evolution.is_reader_newer {
            let evolution = self.evolution;
            let others = message.fields.iter().filter(|field| wanted.field(field.number).is_none());
            let mut names: Option<HashSet<&String>> = None;
            let mut members = wanted.fields.len();
            for field in others.filter(|field| evolution.keeps(&field.name, is_top_level)) {
                let all = || wanted.fields.iter().map(|read| &read.name).collect();
                if !names.get_or_insert_with(all).contains(&field.name) {
                    self.output.key(members, &field.name);
                    members += 1;
                    self.field(field, None, fields)?;
                }
            }
        }
        self.output.raw("}");
        Ok(())
    }

    fn field(
        &mut self,
        field: &Field,
        wanted: Option<&Field>,
        fields: &Fields<'_>,
    ) -> Result<(), Violation> {
        let found = fields.get(field.number);
        let shown = wanted.unwrap_or(field);
        match (shown.label, field.kind, found.last()) {
            _ if self.schema.is_map(field) => self.map(field, wanted, found)?,
            (Label::Repeated, _, _) => self.list(field, wanted, found)?,
            (_, _, None) => self.output.raw(&shown.absent),
            // The occurrences of a singular message are merged.
            (_, Type::Message | Type::Group, _) => {
                let merged = found.iter().flat_map(|part| occurrences(part.bytes));
                self.nested(field, wanted, merged)?;
            }
            (_, _, Some(last)) => self.value(field, wanted, last.bytes)?,
        }
        self.output.check_size()
    }

    fn nested<'b>(
        &mut self,
        field: &Field,
        wanted: Option<&Field>,
        found: impl Iterator<Item = Occurrence<'b>>,
    ) -> Result<(), Violation> {
        let message = &self.schema.messages[field.target];
        let reader = self.reader;
        let wanted = wanted.map(|read| &reader.messages[read.target]);
        self.message(message, wanted, &Fields::of(message, found))
    }

    fn list(
        &mut self,
        field: &Field,
        wanted: Option<&Field>,
        found: &[Occurrence<'_>],
    ) -> Result<(), Violation> {
        self.output.raw("[");
        let mut index = 0;
        for occurrence in found {
            for_each_value(field, *occurrence, |bytes| {
                self.output.separator(index);
                index += 1;
                self.value(field, wanted, bytes)?;
                self.output.check_size()
            })?;
        }
        self.output.raw("]");
        Ok(())
    }

    fn map(
        &mut self,
        field: &Field,
        wanted: Option<&Field>,
        found: &[Occurrence<'_>],
    ) -> Result<(), Violation> {
        let Self { schema, reader, evolution, .. } = *self;
        let entry = &schema.messages[field.target];
        let [key, value] = &entry.fields[..] else {
            return Err(Violation::new("the map has no key and value").in_field(&field.name));
        };
        let wanted = wanted.and_then(|read| reader.messages[read.target].field(value.number));
        let wanted = wanted.filter(|read| schema.is_read_as(value, reader, read));
        // The last entry of a key wins.
        let mut entries = BTreeMap::new();
        for occurrence in found {
            let fields = Fields::of(entry, occurrences(occurrence.bytes));
            let name = if key.kind == Type::String {
                utf8(fields.last(1))?.to_owned()
            } else {
                let mut output = Output::for_body(&[]);
                let mut decoder = Decoder { schema, reader, evolution, output: &mut output };
                decoder.field(key, None, &fields)?;
                output.finish()?.into_json().into_owned()
            };
            entries.insert(name, occurrence.bytes);
        }
        self.output.raw("{");
        for (index, (name, bytes)) in entries.iter().enumerate() {
            self.output.key(index, name);
            self.field(value, wanted, &Fields::of(entry, occurrences(bytes)))?;
        }
        self.output.raw("}");
        Ok(())
    }

    fn value(
        &mut self,
        field: &Field,
        wanted: Option<&Field>,
        bytes: &[u8],
    ) -> Result<(), Violation> {
        if let Type::Message | Type::Group = field.kind {
            return self.nested(field, wanted, occurrences(bytes));
        }
        match wanted.map(|read| (read, read.kind)) {
            Some((read, Type::Enum)) => self.symbol(field, Some(read), bytes),
            Some((_, kind @ (Type::String | Type::Bytes | Type::Bool))) => self.scalar(kind, bytes),
            Some(_) if matches!(field.kind, Type::Enum | Type::Bool) => {
                self.scalar(Type::Int32, bytes)
            }
            None if field.kind == Type::Enum => self.symbol(field, None, bytes),
            Some(_) | None => self.scalar(field.kind, bytes),
        }
    }

    /// Writes the reader's symbol for a number, or else the writer's if that has added it.
    fn symbol(
        &mut self,
        field: &Field,
        wanted: Option<&Field>,
        bytes: &[u8],
    ) -> Result<(), Violation> {
        let number = Cursor(bytes).varint()? as i32;
        let mut symbol =
            wanted.and_then(|read| self.reader.enums[read.target].symbols.get(&number));
        let is_dropped = wanted.is_some() && self.evolution.is_reader_newer;
        if symbol.is_none() && field.kind == Type::Enum && !is_dropped {
            symbol = self.schema.enums[field.target].symbols.get(&number);
        }
        match symbol {
            Some(symbol) => self.output.string(symbol),
            None => self.output.literal(number),
        }
        Ok(())
    }

    fn scalar(&mut self, kind: Type, bytes: &[u8]) -> Result<(), Violation> {
        let mut input = Cursor(bytes);
        let output = &mut *self.output;
        match kind {
            Type::Double => output.float(f64::from_le_bytes(input.array()?)),
            Type::Float => output.float(f32::from_le_bytes(input.array()?)),
            Type::Fixed64 => output.literal(u64::from_le_bytes(input.array()?)),
            Type::Fixed32 => output.literal(u32::from_le_bytes(input.array()?)),
            Type::Sfixed64 => output.literal(i64::from_le_bytes(input.array()?)),
            Type::Sfixed32 => output.literal(i32::from_le_bytes(input.array()?)),
            Type::Uint64 => output.literal(input.varint()?),
            Type::Uint32 => output.literal(input.varint()? as u32),
            Type::Int64 => output.literal(input.varint()?.cast_signed()),
            Type::Int32 | Type::Enum => output.literal(input.varint()? as i32),
            Type::Sint64 => output.literal(input.signed_varint()?),
            Type::Sint32 => output.literal(zigzag(input.varint()? & u64::from(u32::MAX))),
            Type::Bool => output.literal(input.varint()? != 0),
            Type::String => output.string(utf8(bytes)?),
            Type::Bytes | Type::Message | Type::Group => output.bytes(bytes),
        }
        Ok(())
    }
}
