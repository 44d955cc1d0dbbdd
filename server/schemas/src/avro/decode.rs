//! Walks a message in Avro's binary encoding. Only the output allocates.

use std::rc::Rc;

use super::model::{AvroSchema, Field, Kind, Logical};
use super::resolution::{Resolution, Resolver};
use crate::error::Violation;
use crate::limits::MESSAGE_DEPTH_MAX;
use crate::output::Output;
use crate::wire::{Cursor, utf8};

/// A null or an empty record takes no bytes, so the size of a message does not bound its values.
/// A message may have this many,
const VALUES_BASE_MAX: usize = 4096;
/// and this many more for each of its bytes.
const VALUES_PER_BYTE_MAX: usize = 16;

impl AvroSchema {
    pub(crate) fn decode(&self, body: &[u8], output: &mut Output) -> Result<(), Violation> {
        self.decode_for(None, body, output)
    }

    /// Decodes a message, whose nested records get the names and defaults of `reader`.
    pub(crate) fn decode_for(
        &self,
        reader: Option<&Self>,
        body: &[u8],
        output: &mut Output,
    ) -> Result<(), Violation> {
        // Confluent's serializers write a top-level value of type "bytes" without its length.
        if let Kind::Bytes { scale } = self.nodes[self.root].kind {
            match scale {
                Some(scale) => output.decimal(body, scale),
                None => output.bytes(body),
            }
            return Ok(());
        }
        self.decode_as(self.root, reader, body, output)
    }

    pub(super) fn decode_as(
        &self,
        node: usize,
        reader: Option<&Self>,
        body: &[u8],
        output: &mut Output,
    ) -> Result<(), Violation> {
        let mut decoder = Decoder {
            schema: self,
            resolver: reader.map(|reader| Resolver::new(reader, self)),
            input: Cursor(body),
            output,
            values_left: VALUES_BASE_MAX + body.len().saturating_mul(VALUES_PER_BYTE_MAX),
        };
        decoder.value(node, reader.map(|reader| reader.root), 0)?;
        match decoder.input.0.len() {
            0 => Ok(()),
            extra => Err(Violation::new(format_args!("{extra} bytes follow the value"))),
        }
    }
}

struct Decoder<'a> {
    schema: &'a AvroSchema,
    resolver: Option<Resolver<'a>>,
    input: Cursor<'a>,
    output: &'a mut Output,
    values_left: usize,
}

impl<'a> Decoder<'a> {
    /// `wanted` is the reader's type for the value.
    fn value(&mut self, node: usize, wanted: Option<usize>, depth: usize) -> Result<(), Violation> {
        self.values_left = self
            .values_left
            .checked_sub(1)
            .ok_or_else(|| Violation::new("the message has too many values for its size"))?;
        self.output.check_size()?;
        let resolution = self.resolve(node, wanted, depth)?;
        let item = resolution.as_ref().and_then(|one| one.item);
        match &self.schema.nodes[node].kind {
            Kind::Union(branches) => {
                let branch = self.choose(branches, "union branch")?;
                self.value(*branch, wanted, depth)
            }
            Kind::Record(_) | Kind::Array(_) | Kind::Map(_) if depth == MESSAGE_DEPTH_MAX => {
                Err(Violation::too_deep())
            }
            Kind::Record(fields) => self.record(fields, resolution.as_deref(), depth + 1),
            Kind::Array(items) => self.blocks(["[", "]"], |decoder, index| {
                decoder.output.separator(index);
                decoder.value(*items, item, depth + 1).map_err(|e| e.in_item(index))
            }),
            Kind::Map(values) => self.blocks(["{", "}"], |decoder, index| {
                let key = utf8(decoder.bytes()?)?;
                decoder.output.key(index, key);
                decoder.value(*values, item, depth + 1).map_err(|e| e.in_field(key))
            }),
            scalar => self.scalar(scalar, self.schema.nodes[node].logical),
        }
    }

    fn resolve(
        &mut self,
        node: usize,
        wanted: Option<usize>,
        depth: usize,
    ) -> Result<Option<Rc<Resolution<'a>>>, Violation> {
        match (&mut self.resolver, wanted, &self.schema.nodes[node].kind) {
            (Some(resolver), Some(wanted), Kind::Record(_) | Kind::Array(_) | Kind::Map(_)) => {
                resolver.resolve(node, wanted, depth == 0).map(Some)
            }
            _ => Ok(None),
        }
    }

    fn scalar(&mut self, kind: &Kind, logical: Option<Logical>) -> Result<(), Violation> {
        match kind {
            Kind::Boolean => match self.input.array()? {
                [byte @ (0 | 1)] => self.output.literal(byte == 1),
                _ => return Err(Violation::new("a boolean must be 0 or 1")),
            },
            Kind::Int => match i32::try_from(self.input.signed_varint()?) {
                Ok(days) if logical == Some(Logical::Date) => self.output.date(days)?,
                Ok(value) => self.output.literal(value),
                Err(_) => return Err(Violation::new("an int is longer than 32 bits")),
            },
            Kind::Long { divisor: 1 } => self.output.literal(self.input.signed_varint()?),
            Kind::Long { divisor } => {
                let units = i128::from(self.input.signed_varint()?);
                self.output.time(units * i128::from(1_000_000 / divisor));
            }
            Kind::Float => self.output.float(f32::from_le_bytes(self.input.array()?)),
            Kind::Double => self.output.float(f64::from_le_bytes(self.input.array()?)),
            Kind::String => {
                let text = utf8(self.bytes()?)?;
                self.output.string(text);
            }
            Kind::Enum { symbols, .. } => {
                let symbol = self.choose(symbols, "enum symbol")?;
                self.output.string(symbol);
            }
            Kind::Bytes { scale } | Kind::Fixed { scale, .. } => {
                let bytes = match kind {
                    Kind::Fixed { size, .. } => self.input.take(*size)?,
                    _ => self.bytes()?,
                };
                match scale {
                    Some(scale) => self.output.decimal(bytes, *scale),
                    None => self.output.bytes(bytes),
                }
            }
            _ => self.output.raw("null"),
        }
        Ok(())
    }

    fn record(
        &mut self,
        fields: &[Field],
        resolution: Option<&Resolution<'_>>,
        depth: usize,
    ) -> Result<(), Violation> {
        self.output.raw("{");
        for (index, field) in fields.iter().enumerate() {
            let (name, wanted) = resolution.and_then(|one| one.fields.get(&index)).copied().unzip();
            self.output.key(index, name.unwrap_or(field.name.as_str()));
            self.value(field.node, wanted, depth).map_err(|e| e.in_field(&field.name))?;
        }
        for (index, (name, json)) in resolution.iter().flat_map(|one| &one.defaults).enumerate() {
            self.output.key(fields.len() + index, name);
            self.output.raw(json);
            self.output.check_size()?;
        }
        self.output.raw("}");
        Ok(())
    }

    /// Reads the blocks of an array or a map, and calls `item` with the index of each item.
    fn blocks(
        &mut self,
        [open, close]: [&str; 2],
        item: impl Fn(&mut Self, usize) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        self.output.raw(open);
        let mut index = 0;
        loop {
            let count = self.input.signed_varint()?;
            if count == 0 {
                self.output.raw(close);
                return Ok(());
            }
            // A negative count announces the size of the block, which readers use to skip it.
            let size = if count < 0 { Some(self.length()?) } else { None };
            let unread = self.input.0.len();
            for _ in 0..count.unsigned_abs() {
                item(self, index)?;
                index += 1;
            }
            if size.is_some_and(|size| size != (unread - self.input.0.len()) as u64) {
                return Err(Violation::new("a block does not have its declared size"));
            }
        }
    }

    fn choose<'t, T>(&mut self, choices: &'t [T], noun: &str) -> Result<&'t T, Violation> {
        let index = usize::try_from(self.input.signed_varint()?).ok();
        index.and_then(|index| choices.get(index)).ok_or_else(|| {
            Violation::new(format_args!("the {noun} is not one of the schema's {}", choices.len()))
        })
    }

    fn bytes(&mut self) -> Result<&'a [u8], Violation> {
        let length = self.length()?;
        self.input.take(length)
    }

    fn length(&mut self) -> Result<u64, Violation> {
        let length = self.input.signed_varint()?;
        length.try_into().map_err(|_| Violation::new("a length is negative"))
    }
}
