//! Writes JSON in Avro's binary encoding.

use super::model::{AvroSchema, Field, Kind, Logical, Node};
use crate::error::Violation;
use crate::input::{EPOCH, Input, check_used, expected, in_range};
use crate::limits::MESSAGE_DEPTH_MAX;
use crate::wire::put_signed_varint;

/// Unions and defaults can multiply the work. An encoder may scan and write this many bytes,
const WORK_BASE_MAX: usize = 1 << 20;
/// and this many more for each byte of its JSON.
const WORK_PER_BYTE_MAX: usize = 64;

impl AvroSchema {
    pub(crate) fn encode(&self, value: Input<'_>) -> Result<Vec<u8>, Violation> {
        let mut encoder = Encoder::new(self, value.json().len());
        let root = &self.nodes[self.root];
        // A top-level value of type "bytes" has no length, as in the decoder.
        if let Kind::Bytes { scale } = root.kind {
            return encoder.binary(value, scale.zip(root.logical));
        }
        encoder.value(self.root, value, 0).map(|()| encoder.out)
    }
}

pub(super) struct Encoder<'a> {
    schema: &'a AvroSchema,
    pub(super) out: Vec<u8>,
    work_left: usize,
    /// Whether the JSON is a default, which has bytes as code points, and no logical types.
    is_default: bool,
}

impl<'a> Encoder<'a> {
    pub(super) fn new(schema: &'a AvroSchema, json_bytes: usize) -> Self {
        let work_left = WORK_BASE_MAX + json_bytes * WORK_PER_BYTE_MAX;
        Self { schema, out: Vec::new(), work_left, is_default: false }
    }

    pub(super) fn default(&mut self, field: &Field, depth: usize) -> Result<(), Violation> {
        let json = field.default.as_ref().ok_or_else(|| expected("a value"))?.to_string();
        let value = Input::parse(json.as_bytes())?;
        let outer = std::mem::replace(&mut self.is_default, true);
        let written = self.value(field.node, value, depth);
        self.is_default = outer;
        written
    }

    fn value(&mut self, node: usize, value: Input<'_>, depth: usize) -> Result<(), Violation> {
        self.charge(value.json().len() + 8)?;
        let node = &self.schema.nodes[node];
        match &node.kind {
            _ if depth > MESSAGE_DEPTH_MAX => Err(Violation::too_deep()),
            Kind::Union(branches) => self.union(branches, value, depth),
            Kind::Record(fields) => {
                let mut members = value.members()?;
                for field in fields {
                    match members.remove(&field.name) {
                        Some(member) => self.value(field.node, member, depth + 1),
                        None => self.default(field, depth + 1),
                    }
                    .map_err(|error| error.in_field(&field.name))?;
                }
                check_used(&members)
            }
            Kind::Array(item) => {
                self.block(value.items()?.into_iter().enumerate(), |own, (index, one)| {
                    own.value(*item, one, depth + 1).map_err(|error| error.in_item(index))
                })
            }
            Kind::Map(item) => self.block(value.members()?.into_iter(), |own, (key, one)| {
                own.bytes(key.as_bytes());
                own.value(*item, one, depth + 1).map_err(|error| error.in_field(&key))
            }),
            _ => self.scalar(node, value),
        }
    }

    /// Takes the first branch that fits. Those that would convert the value come last.
    fn union(
        &mut self,
        branches: &[usize],
        value: Input<'_>,
        depth: usize,
    ) -> Result<(), Violation> {
        self.charge(branches.len())?;
        let mut order: Vec<_> = branches.iter().zip(0..).collect();
        order.sort_by_key(|(node, _)| match self.schema.nodes[**node].kind {
            Kind::Null => 0,
            Kind::Double => 2,
            Kind::Float => 3,
            Kind::String if !value.json().starts_with('"') => 4,
            _ => 1,
        });
        let start = self.out.len();
        let mut error = expected("a branch of the union");
        for (node, index) in order {
            self.out.truncate(start);
            self.long(index);
            let Err(mismatch) = self.value(*node, value, depth) else { return Ok(()) };
            error = mismatch;
        }
        Err(error)
    }

    fn scalar(&mut self, node: &Node, value: Input<'_>) -> Result<(), Violation> {
        let logical = if self.is_default { None } else { node.logical };
        match (&node.kind, logical) {
            (Kind::Boolean, _) => self.out.push(value.boolean()?.into()),
            (Kind::Int, Some(Logical::Date)) => {
                self.long(value.date()?.duration_since(EPOCH.date()).as_hours() / 24);
            }
            (Kind::Int, _) => self.long(value.integer::<i32>()?.into()),
            (Kind::Long { divisor }, Some(Logical::Timestamp | Logical::LocalTimestamp)) => {
                self.long(in_range(value.nanos()?.div_euclid((1_000_000 / divisor).into()))?);
            }
            (Kind::Long { .. }, _) => self.long(value.integer()?),
            (Kind::Float, _) => self.out.extend(value.float()?.to_le_bytes()),
            (Kind::Double, _) => self.out.extend(value.double()?.to_le_bytes()),
            (Kind::String, _) => self.bytes(value.text()?.as_bytes()),
            (Kind::Enum { symbols, .. }, _) => {
                self.charge(symbols.len())?;
                let symbol = value.string()?;
                let index = symbols.iter().position(|one| *one == symbol);
                self.long(index.ok_or_else(|| expected("a symbol of the enum"))? as i64);
            }
            (Kind::Bytes { scale }, logical) => {
                self.bytes(&self.binary(value, scale.zip(logical))?)
            }
            (Kind::Fixed { size, scale }, logical) => {
                let bytes = self.binary(value, scale.zip(logical))?;
                let size = *size as usize;
                self.charge(size)?;
                let missing = size.checked_sub(bytes.len()).filter(|n| *n == 0 || scale.is_some());
                let missing = missing.ok_or_else(|| expected("a value of the fixed size"))?;
                let sign = if bytes.first() >= Some(&0x80) { 0xFF } else { 0 };
                self.out.extend(std::iter::repeat_n(sign, missing).chain(bytes));
            }
            _ if value.is_null() => {}
            _ => return Err(expected("null")),
        }
        Ok(())
    }

    fn binary(
        &self,
        value: Input<'_>,
        decimal: Option<(i32, Logical)>,
    ) -> Result<Vec<u8>, Violation> {
        match decimal {
            Some((scale @ ..=1000, Logical::Decimal { precision })) => {
                let number = value.decimal()?;
                let scaled = number.with_scale(scale.into());
                if scaled != number || scaled.digits() > precision {
                    return Err(expected(&format!(
                        "a number that fits decimal({precision},{scale})"
                    )));
                }
                Ok(scaled.as_bigint_and_scale().0.to_signed_bytes_be())
            }
            _ if self.is_default => {
                value.string()?.chars().map(|one| in_range(u32::from(one).into())).collect()
            }
            _ => value.bytes(),
        }
    }

    fn block<T>(
        &mut self,
        mut items: impl ExactSizeIterator<Item = T>,
        write: impl Fn(&mut Self, T) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        if items.len() > 0 {
            self.long(items.len() as i64);
        }
        items.try_for_each(|item| write(self, item))?;
        self.long(0);
        Ok(())
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.long(bytes.len() as i64);
        self.out.extend_from_slice(bytes);
    }

    fn long(&mut self, number: i64) {
        put_signed_varint(number, &mut self.out);
    }

    fn charge(&mut self, work: usize) -> Result<(), Violation> {
        self.work_left = self.work_left.saturating_sub(work);
        match self.work_left {
            0 => Err(Violation::new("the schema needs too much work for a value of this size")),
            _ => Ok(()),
        }
    }
}
