//! Walks a message in Avro's binary encoding. Only the output allocates.

use sprawl_core::streams::{BRANCH, Part};

use super::encode::Encoder;
use super::model::{AvroSchema, Field, Kind, Logical, Node};
use super::resolution::{FieldUse, Place, Resolution, Resolver};
use crate::error::Violation;
use crate::evolution::Evolution;
use crate::input::in_range;
use crate::limits::MESSAGE_DEPTH_MAX;
use crate::notation::NANOS_PER_DAY;
use crate::output::Output;
use crate::wire::{Cursor, utf8};

/// A null or an empty record takes no bytes, so the size of a message does not bound its values.
/// A message may have this many,
const VALUES_BASE_MAX: usize = 4096;
/// and this many more for each of its bytes.
const VALUES_PER_BYTE_MAX: usize = 16;

impl AvroSchema {
    pub(crate) fn decode(&self, body: &[u8], output: &mut Output) -> Result<(), Violation> {
        // Confluent's serializers write a top-level value of type "bytes" without its length.
        if let Kind::Bytes { scale } = self.nodes[self.root].kind {
            match scale {
                Some(scale) => output.decimal(body, scale),
                None => output.bytes(body),
            }
            return Ok(());
        }
        self.decode_as(self.root, body, output)
    }

    /// Decodes a message as a value of `reader`.
    pub(crate) fn decode_for(
        &self,
        reader: &Self,
        evolution: Evolution<'_>,
        body: &[u8],
        output: &mut Output,
    ) -> Result<(), Violation> {
        if let Kind::Bytes { .. } = self.nodes[self.root].kind {
            return self.decode(body, output);
        }
        let mut decoder = Decoder::new(self, body, output);
        decoder.resolver = Some(Resolver::new(reader, self, evolution, body.len()));
        decoder.whole(self.root, Some(reader.root))
    }

    pub(super) fn decode_as(
        &self,
        node: usize,
        body: &[u8],
        output: &mut Output,
    ) -> Result<(), Violation> {
        Decoder::new(self, body, output).whole(node, None)
    }
}

struct Decoder<'a> {
    schema: &'a AvroSchema,
    resolver: Option<Resolver<'a>>,
    /// Finds the branches of the writer's unions that have to be named.
    encoder: Encoder<'a>,
    input: Cursor<'a>,
    output: &'a mut Output,
    values_left: usize,
}

/// A type, with the branches of the union that it was chosen from. There may be none.
#[derive(Clone, Copy)]
struct Choice<'a> {
    index: usize,
    node: &'a Node,
    branches: &'a [usize],
}

impl<'a> Choice<'a> {
    /// `declared` is the type of the field, which is either `index` or a union.
    fn new(schema: &'a AvroSchema, declared: usize, index: usize) -> Self {
        let branches = match &schema.nodes[declared].kind {
            Kind::Union(branches) => branches.as_slice(),
            _ => &[],
        };
        Self { index, node: &schema.nodes[index], branches }
    }

    /// Returns whether the union has another branch than this one and null.
    fn has_alternative(&self, schema: &AvroSchema) -> bool {
        let is_other =
            |one: &usize| *one != self.index && !matches!(schema.nodes[*one].kind, Kind::Null);
        self.branches.iter().any(is_other)
    }
}

impl<'a> Decoder<'a> {
    fn new(schema: &'a AvroSchema, body: &'a [u8], output: &'a mut Output) -> Self {
        Self {
            schema,
            resolver: None,
            encoder: Encoder::new(schema, body.len()),
            input: Cursor(body),
            output,
            values_left: VALUES_BASE_MAX + body.len().saturating_mul(VALUES_PER_BYTE_MAX),
        }
    }

    fn whole(mut self, node: usize, wanted: Option<usize>) -> Result<(), Violation> {
        self.value(node, wanted, 0)?;
        match self.input.0.len() {
            0 => Ok(()),
            extra => Err(Violation::new(format_args!("{extra} bytes follow the value"))),
        }
    }

    /// `wanted` is the reader's type for the value.
    fn value(&mut self, node: usize, wanted: Option<usize>, depth: usize) -> Result<(), Violation> {
        self.values_left = self
            .values_left
            .checked_sub(1)
            .ok_or_else(|| Violation::new("the message has too many values for its size"))?;
        self.output.check_size()?;
        let schema = self.schema;
        let (index, place) = match &schema.nodes[node].kind {
            Kind::Union(branches) => (*self.choose(branches, "union branch")?, Place::Branch),
            _ if depth == 0 => (node, Place::Message),
            _ => (node, Place::Inside),
        };
        let written = Choice::new(schema, node, index);
        let mut resolution = None;
        let mut read = None;
        if let (Some(resolver), Some(wanted)) = (&mut self.resolver, wanted) {
            let found = resolution.insert(resolver.resolve(index, wanted, place)?);
            read = found.node.map(|chosen| Choice::new(resolver.reader, wanted, chosen));
        }
        let resolution = resolution.as_deref();
        let item = resolution.and_then(|one| one.item);
        let start = self.output.position();
        match &written.node.kind {
            Kind::Record(_) | Kind::Array(_) | Kind::Map(_) if depth == MESSAGE_DEPTH_MAX => {
                return Err(Violation::too_deep());
            }
            Kind::Record(fields) => {
                let is_unknown = place == Place::Branch && wanted.is_some() && read.is_none();
                let is_named =
                    start.is_some() && (is_unknown || self.has_several_objects(written, read));
                let name = is_named.then(|| read.unwrap_or(written).node.branch_name());
                return self.record(fields, name, resolution, depth + 1);
            }
            Kind::Array(items) => {
                return self.blocks(["[", "]"], |decoder, index| {
                    decoder.output.separator(index);
                    decoder.value(*items, item, depth + 1).map_err(|e| e.in_item(index))
                });
            }
            Kind::Map(values) => self.blocks(["{", "}"], |decoder, index| {
                let key = utf8(decoder.bytes()?)?;
                decoder.output.key(index, key);
                decoder.value(*values, item, depth + 1).map_err(|e| e.in_field(key))
            })?,
            Kind::Null => {
                self.output.raw("null");
                return Ok(());
            }
            scalar => match read.zip(resolution) {
                Some((read, resolution)) => self.converted(written.node, read.node, resolution)?,
                None => self.scalar(scalar, written.node.logical)?,
            },
        }
        if let Some(start) = start {
            self.name_if_mistakable(start, written, read);
        }
        Ok(())
    }

    fn has_several_objects(&mut self, written: Choice<'a>, read: Option<Choice<'a>>) -> bool {
        if written.has_alternative(self.schema)
            && self.encoder.has_several_objects(written.branches)
        {
            return true;
        }
        let (Some(resolver), Some(read)) = (&mut self.resolver, read) else { return false };
        read.has_alternative(resolver.reader) && resolver.encoder.has_several_objects(read.branches)
    }

    /// Names the branch of the value at `start`, if encoding its JSON would choose another.
    fn name_if_mistakable(&mut self, start: usize, written: Choice<'a>, read: Option<Choice<'a>>) {
        let (schema, encoder, choice) = match (&mut self.resolver, read) {
            (Some(resolver), Some(read)) => (resolver.reader, &mut resolver.encoder, read),
            _ => (self.schema, &mut self.encoder, written),
        };
        let is_map = matches!(choice.node.kind, Kind::Map(_));
        // The entries of a map can look like the name of another branch.
        let has_name = |value: Part<'_>| value.json().contains(BRANCH);
        if choice.has_alternative(schema)
            && (!is_map
                || encoder.has_several_objects(choice.branches)
                || has_name(self.output.since(start)))
            && encoder.mistakes(choice.branches, choice.index, self.output.since(start))
        {
            self.output.name_branch(start, choice.node.branch_name());
        }
    }

    /// Writes a scalar as a value of the reader's type.
    fn converted(
        &mut self,
        written: &Node,
        read: &Node,
        resolution: &Resolution<'_>,
    ) -> Result<(), Violation> {
        // Avro would keep the count, but a time does not change with its unit.
        if let (Some(from), Some(to)) = (written.time_unit(), read.time_unit()) {
            let nanos = i128::from(self.input.signed_varint()?) * from;
            match read.logical {
                Some(Logical::Timestamp | Logical::LocalTimestamp) => self.output.time(nanos),
                Some(Logical::Date) => {
                    self.output.date(in_range(nanos.div_euclid(NANOS_PER_DAY))?)?
                }
                Some(Logical::Decimal { .. }) | None => self.output.literal(nanos.div_euclid(to)),
            }
            return Ok(());
        }
        match (&written.kind, &read.kind) {
            (Kind::Int | Kind::Long { .. }, Kind::Float) => {
                self.output.float(self.input.signed_varint()? as f32);
            }
            (Kind::Int | Kind::Long { .. }, Kind::Double) => {
                self.output.float(self.input.signed_varint()? as f64);
            }
            (Kind::Float, Kind::Double) => {
                self.output.float(f64::from(f32::from_le_bytes(self.input.array()?)));
            }
            (Kind::Enum { .. }, _) if !resolution.symbols.is_empty() => {
                let symbol = self.choose(&resolution.symbols, "enum symbol")?;
                self.output.string(symbol);
            }
            // Only the writer knows the order of its symbols, and the scale of its decimals.
            (Kind::Enum { .. }, _)
            | (Kind::Bytes { scale: Some(_) }, Kind::Bytes { scale: Some(_) })
            | (Kind::Fixed { scale: Some(_), .. }, Kind::Fixed { scale: Some(_), .. }) => {
                self.scalar(&written.kind, written.logical)?;
            }
            _ => self.scalar(&read.kind, read.logical)?,
        }
        Ok(())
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

    /// `branch` is the name to show, if the record is one of several in a union.
    fn record(
        &mut self,
        fields: &[Field],
        branch: Option<String>,
        resolution: Option<&Resolution<'_>>,
        depth: usize,
    ) -> Result<(), Violation> {
        self.output.raw("{");
        let mut members = 0;
        if let Some(name) = branch {
            self.output.key(members, BRANCH);
            self.output.string(&name);
            members += 1;
        }
        for (index, field) in fields.iter().enumerate() {
            let (name, wanted) = match resolution.and_then(|one| one.fields.get(index)) {
                Some(FieldUse::ReadAs(read)) => (&read.name, Some(read.node)),
                Some(FieldUse::Kept) | None => (&field.name, None),
                Some(FieldUse::Dropped) => {
                    self.skip(field.node, depth).map_err(|e| e.in_field(&field.name))?;
                    continue;
                }
            };
            self.output.key(members, name);
            members += 1;
            self.value(field.node, wanted, depth).map_err(|e| e.in_field(&field.name))?;
        }
        for (index, (name, value)) in resolution.iter().flat_map(|one| &one.defaults).enumerate() {
            self.output.key(members + index, name);
            self.output.document(value);
            self.output.check_size()?;
        }
        self.output.raw("}");
        Ok(())
    }

    fn skip(&mut self, node: usize, depth: usize) -> Result<(), Violation> {
        let kept = std::mem::replace(self.output, Output::discarding());
        let skipped = self.value(node, None, depth);
        *self.output = kept;
        skipped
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
