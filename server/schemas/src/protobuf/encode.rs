//! Writes JSON as a Protobuf message. A null is an absent field.

use std::collections::BTreeSet;

use prost::encoding::{self as put, WireType};
use prost_types::field_descriptor_proto::{Label, Type};

use super::decode::wrapped_field;
use super::model::{Field, MessageType, ProtobufSchema};
use crate::error::Violation;
use crate::input::{Input, check_used, expected, in_range, take_branch, unqualified};
use crate::limits::MESSAGE_DEPTH_MAX;
use crate::wire::put_signed_varint;

const NANOS_PER_SECOND: i128 = 1_000_000_000;

type EncodeResult = Result<(), Violation>;

impl ProtobufSchema {
    pub(crate) fn encode(&self, value: Input<'_>) -> Result<Vec<u8>, Violation> {
        let (position, message) = self.row_message().ok_or_else(|| expected("one main message"))?;
        let mut out = Vec::new();
        // The path to the first message is written as an empty one.
        out.extend((position > 0).then_some(2));
        put_signed_varint(position as i64, &mut out);
        out.extend(self.message_bytes(message, value, 0)?);
        Ok(out)
    }

    fn message_bytes(
        &self,
        message: &MessageType,
        value: Input<'_>,
        depth: usize,
    ) -> Result<Vec<u8>, Violation> {
        let mut bytes = Vec::new();
        let out = &mut bytes;
        match (message.name.as_str(), wrapped_field(message)) {
            _ if depth > MESSAGE_DEPTH_MAX => return Err(Violation::too_deep()),
            (_, Some(field)) => self.put_field(field, value, depth, out)?,
            ("google.protobuf.Timestamp", _) => {
                let nanos = value.nanos()?;
                put::int64::encode(1, &in_range(nanos.div_euclid(NANOS_PER_SECOND))?, out);
                put::int32::encode(2, &in_range(nanos.rem_euclid(NANOS_PER_SECOND))?, out);
            }
            ("google.protobuf.Value", _) if value.is_null() => put::int32::encode(1, &0, out),
            ("google.protobuf.Value", _) => {
                let number = match value.json().as_bytes()[0] {
                    b'"' => 3,
                    b't' | b'f' => 4,
                    b'{' => 5,
                    b'[' => 6,
                    _ => 2,
                };
                let field = message.field(number).ok_or_else(|| expected("another type"))?;
                self.put_field(field, value, depth, out)?;
            }
            ("google.type.Date", _) if !value.json().starts_with('{') => {
                let date = value.date()?;
                let parts = [date.year().into(), date.month().into(), date.day().into()];
                (1..).zip(parts).for_each(|(number, part)| put::int32::encode(number, &part, out));
            }
            ("confluent.type.Decimal", _) => {
                let (units, scale) = value.decimal()?.into_bigint_and_scale();
                put::bytes::encode(1, &units.to_signed_bytes_be(), out);
                put::int32::encode(3, &in_range(scale.into())?, out);
            }
            _ => self.put_fields(message, value, depth, out)?,
        }
        Ok(bytes)
    }

    fn put_fields(
        &self,
        message: &MessageType,
        value: Input<'_>,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> EncodeResult {
        let mut members = value.members()?;
        take_branch(&mut members, |name| unqualified(name) == unqualified(&message.name))?;
        let mut oneofs = BTreeSet::new();
        for field in &message.fields {
            let Some(member) = members.remove(&field.name).filter(|one| !one.is_null()) else {
                continue;
            };
            if field.oneof.as_ref().is_some_and(|oneof| !oneofs.insert(oneof)) {
                return Err(expected("only one field of a oneof").in_field(&field.name));
            }
            self.put_field(field, member, depth, out)
                .map_err(|error| error.in_field(&field.name))?;
        }
        check_used(&members)
    }

    fn put_field(
        &self,
        field: &Field,
        value: Input<'_>,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> EncodeResult {
        if field.label != Label::Repeated {
            return self.put_value(field, value, depth, out);
        }
        if !self.is_map(field) {
            return value
                .items()?
                .into_iter()
                .try_for_each(|one| self.put_value(field, one, depth, out));
        }
        let [key, item] = &self.messages[field.target].fields[..] else {
            return Err(Violation::new("the map has no key and value"));
        };
        for (name, member) in value.members()? {
            let mut entry = Vec::new();
            match key.kind {
                Type::String => put::string::encode(key.number, &name, &mut entry),
                _ => self.put_value(key, Input::parse(&name)?, depth, &mut entry)?,
            }
            self.put_value(item, member, depth, &mut entry)?;
            put::bytes::encode(field.number, &entry, out);
        }
        Ok(())
    }

    fn put_value(
        &self,
        field: &Field,
        value: Input<'_>,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> EncodeResult {
        let number = field.number;
        let nested = || self.message_bytes(&self.messages[field.target], value, depth + 1);
        match field.kind {
            Type::Double => put::double::encode(number, &value.double()?, out),
            Type::Float => put::float::encode(number, &value.float()?, out),
            Type::Fixed64 => put::fixed64::encode(number, &value.integer()?, out),
            Type::Fixed32 => put::fixed32::encode(number, &value.integer()?, out),
            Type::Sfixed64 => put::sfixed64::encode(number, &value.integer()?, out),
            Type::Sfixed32 => put::sfixed32::encode(number, &value.integer()?, out),
            Type::Uint64 => put::uint64::encode(number, &value.integer()?, out),
            Type::Uint32 => put::uint32::encode(number, &value.integer()?, out),
            Type::Int64 => put::int64::encode(number, &value.integer()?, out),
            Type::Int32 => put::int32::encode(number, &value.integer()?, out),
            Type::Sint64 => put::sint64::encode(number, &value.integer()?, out),
            Type::Sint32 => put::sint32::encode(number, &value.integer()?, out),
            Type::Bool => put::bool::encode(number, &value.boolean()?, out),
            Type::String => put::string::encode(number, &value.text()?, out),
            Type::Bytes => put::bytes::encode(number, &value.bytes()?, out),
            Type::Enum => {
                let symbol = value.text()?;
                let known = self.enums[field.target].symbols.iter().find(|one| *one.1 == symbol);
                let index = known.map(|one| *one.0).or_else(|| symbol.parse().ok());
                put::int32::encode(
                    number,
                    &index.ok_or_else(|| expected("a symbol of the enum"))?,
                    out,
                );
            }
            Type::Message => put::bytes::encode(number, &nested()?, out),
            Type::Group => {
                put::encode_key(number, WireType::StartGroup, out);
                out.extend(nested()?);
                put::encode_key(number, WireType::EndGroup, out);
            }
        }
        Ok(())
    }
}
