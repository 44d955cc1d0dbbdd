//! Splits a Protobuf message into its fields, and checks them against the schema.
//!
//! Unknown fields and unknown enum numbers are valid, as in every Protobuf implementation.

use prost_types::field_descriptor_proto::{Label, Type};

use super::model::{Field, MessageType, ProtobufSchema};
use crate::error::Violation;
use crate::limits::MESSAGE_DEPTH_MAX;
use crate::wire::{Cursor, utf8};

/// The depth of messages. A repeated field adds a level to the JSON, so this is half of its limit.
const NESTING_MAX: usize = MESSAGE_DEPTH_MAX / 2;
const NUMBER_MAX: u64 = (1 << 29) - 1;

const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const DELIMITED: u64 = 2;
const GROUP_START: u64 = 3;
const GROUP_END: u64 = 4;
const FIXED32: u64 = 5;

/// One occurrence of a field in a message.
#[derive(Clone, Copy)]
pub(super) struct Occurrence<'a> {
    pub(super) number: u32,
    wire_type: u8,
    /// The encoded value, without its tag, length or end tag.
    pub(super) bytes: &'a [u8],
}

impl ProtobufSchema {
    pub(crate) fn validate(&self, body: &[u8]) -> Result<(), Violation> {
        let (message, bytes) = self.select(body)?;
        self.check_message(message, bytes, 1)
    }

    /// Reads the message indexes, a path through the nested messages of the file. Returns the
    /// message type at its end and the rest of the body.
    pub(super) fn select<'a>(&self, body: &'a [u8]) -> Result<(&MessageType, &'a [u8]), Violation> {
        let unknown = || Violation::new("the message indexes name no message of the schema");
        let mut input = Cursor(body);
        let count = u64::try_from(input.signed_varint()?).map_err(|_| unknown())?;
        let mut candidates = &self.top_level;
        // An empty path stands for the first message.
        let mut selected = *candidates.first().ok_or_else(unknown)?;
        for _ in 0..count {
            let index = usize::try_from(input.signed_varint()?).map_err(|_| unknown())?;
            selected = *candidates.get(index).ok_or_else(unknown)?;
            candidates = &self.messages[selected].nested;
        }
        Ok((&self.messages[selected], input.0))
    }

    fn check_message(
        &self,
        message: &MessageType,
        bytes: &[u8],
        depth: usize,
    ) -> Result<(), Violation> {
        if depth > NESTING_MAX {
            return Err(too_deep());
        }
        let mut input = Cursor(bytes);
        let mut present = Vec::new();
        while !input.0.is_empty() {
            let start = input;
            let (number, wire_type) = tag(&mut input)?;
            let Some(field) = message.field(number) else {
                value(&mut input, number, wire_type, depth)?;
                continue;
            };
            value(&mut input, number, wire_type, depth)
                .and_then(|occurrence| self.check_field(field, occurrence, depth))
                .map_err(|error| {
                    self.locate(error, field, &bytes[..bytes.len() - start.0.len()])
                })?;
            if field.label == Label::Required {
                present.push(number);
            }
        }
        if message.required == 0 {
            return Ok(());
        }
        present.sort_unstable();
        present.dedup();
        if present.len() == message.required {
            return Ok(());
        }
        let mut required = message.fields.iter().filter(|field| field.label == Label::Required);
        let missing = required.find(|field| present.binary_search(&field.number).is_err());
        let name = missing.map_or("", |field| &field.name);
        Err(Violation::new("the required field is missing").in_field(name))
    }

    fn check_field(
        &self,
        field: &Field,
        found: Occurrence<'_>,
        depth: usize,
    ) -> Result<(), Violation> {
        for_each_value(field, found, |bytes| match field.kind {
            Type::String => utf8(bytes).map(drop),
            Type::Message | Type::Group => {
                self.check_message(&self.messages[field.target], bytes, depth + 1)
            }
            _ => Ok(()),
        })
    }

    /// Adds a field to the path of an error, with its index if it repeats. `before` holds the
    /// valid fields that precede it.
    fn locate(&self, error: Violation, field: &Field, before: &[u8]) -> Violation {
        let is_indexed = field.label == Label::Repeated
            && matches!(wire_type_of(field.kind), DELIMITED | GROUP_START)
            && !self.is_map(field);
        if !is_indexed {
            return error.in_field(&field.name);
        }
        let index = occurrences(before).filter(|found| found.number == field.number).count();
        error.in_item(index).in_field(&field.name)
    }

    pub(super) fn is_map(&self, field: &Field) -> bool {
        field.label == Label::Repeated
            && field.kind == Type::Message
            && self.messages[field.target].is_map_entry
    }
}

/// Iterates over the fields of a valid message.
pub(super) fn occurrences(bytes: &[u8]) -> impl Iterator<Item = Occurrence<'_>> {
    let mut input = Cursor(bytes);
    std::iter::from_fn(move || {
        if input.0.is_empty() {
            return None;
        }
        let (number, wire_type) = tag(&mut input).ok()?;
        value(&mut input, number, wire_type, 0).ok()
    })
}

/// Calls `visit` with the encoded value, or with each value of a packed field.
pub(super) fn for_each_value<'a>(
    field: &Field,
    found: Occurrence<'a>,
    mut visit: impl FnMut(&'a [u8]) -> Result<(), Violation>,
) -> Result<(), Violation> {
    let expected = wire_type_of(field.kind);
    let actual = u64::from(found.wire_type);
    if actual == expected {
        return visit(found.bytes);
    }
    if actual != DELIMITED || expected == GROUP_START || field.label != Label::Repeated {
        return Err(Violation::new(format_args!(
            "the value has wire type {actual}, but its type needs wire type {expected}"
        )));
    }
    let mut input = Cursor(found.bytes);
    while !input.0.is_empty() {
        visit(value(&mut input, found.number, expected, 0)?.bytes)?;
    }
    Ok(())
}

fn wire_type_of(kind: Type) -> u64 {
    match kind {
        Type::Double | Type::Fixed64 | Type::Sfixed64 => FIXED64,
        Type::Float | Type::Fixed32 | Type::Sfixed32 => FIXED32,
        Type::String | Type::Bytes | Type::Message => DELIMITED,
        Type::Group => GROUP_START,
        _ => VARINT,
    }
}

fn tag(input: &mut Cursor<'_>) -> Result<(u32, u64), Violation> {
    let tag = input.varint()?;
    match tag >> 3 {
        number @ 1..=NUMBER_MAX => Ok((number as u32, tag & 7)),
        _ => Err(Violation::new("a field number is out of range")),
    }
}

fn value<'a>(
    input: &mut Cursor<'a>,
    number: u32,
    wire_type: u64,
    depth: usize,
) -> Result<Occurrence<'a>, Violation> {
    let start = input.0;
    let bytes = match wire_type {
        VARINT => input.varint().map(|_| &start[..start.len() - input.0.len()])?,
        FIXED64 => input.take(8)?,
        FIXED32 => input.take(4)?,
        DELIMITED => input.varint().and_then(|length| input.take(length))?,
        GROUP_START if depth >= NESTING_MAX => return Err(too_deep()),
        GROUP_START => loop {
            let length = start.len() - input.0.len();
            match tag(input)? {
                end if end == (number, GROUP_END) => break &start[..length],
                (number, wire_type) => value(input, number, wire_type, depth + 1)?,
            };
        },
        _ => return Err(Violation::new("a tag has an invalid wire type")),
    };
    Ok(Occurrence { number, wire_type: wire_type as u8, bytes })
}

fn too_deep() -> Violation {
    Violation::new(format_args!("messages are nested deeper than {NESTING_MAX} levels"))
}
