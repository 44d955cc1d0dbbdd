//! Writes a value in Avro's binary encoding.

use sprawl_core::streams::Part;

use super::model::{AvroSchema, Field, Kind, Logical, Node};
use crate::error::Violation;
use crate::input::{EPOCH, Input, check_used, expected, in_range, take_branch};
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
        let value = Input::parse(&json)?;
        let outer = std::mem::replace(&mut self.is_default, true);
        let written = self.value(field.node, value, depth);
        self.is_default = outer;
        written
    }

    /// Returns whether [`Self::union`] would take the JSON of the branch `node` for another branch.
    /// It says so if finding out takes too much work.
    pub(super) fn mistakes(&mut self, branches: &[usize], node: usize, value: Part<'_>) -> bool {
        let Ok(value) = Input::of(value) else { return true };
        self.out.clear();
        match self.union(branches, value, 0) {
            Ok(chosen) if value.branch().is_some() => chosen != node,
            Ok(chosen) => chosen != node && !is_conversion(&self.schema.nodes[chosen], value),
            // The plain form of a date fits no branch, and so looks like no other.
            Err(_) => self.work_left == 0 || value.json().starts_with('{'),
        }
    }

    /// Returns whether a union has several branches that are objects in JSON. It says so if finding
    /// out takes too much work.
    pub(super) fn has_several_objects(&mut self, branches: &[usize]) -> bool {
        let nodes = &self.schema.nodes;
        let is_object = |one: &&usize| matches!(nodes[**one].kind, Kind::Record(_) | Kind::Map(_));
        self.charge(branches.len()).is_err() || branches.iter().filter(is_object).count() > 1
    }

    fn value(&mut self, node: usize, value: Input<'_>, depth: usize) -> Result<(), Violation> {
        self.charge(value.json().len() + 8)?;
        let node = &self.schema.nodes[node];
        match &node.kind {
            _ if depth > MESSAGE_DEPTH_MAX => Err(Violation::too_deep()),
            Kind::Union(branches) => self.union(branches, value, depth).map(drop),
            Kind::Record(fields) => {
                let mut members = value.members()?;
                take_branch(&mut members, |name| node.reads_branch(name))?;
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

    /// Writes the branch that the value names, or else the first that fits. Returns its type.
    fn union(
        &mut self,
        branches: &[usize],
        value: Input<'_>,
        depth: usize,
    ) -> Result<usize, Violation> {
        self.charge(branches.len())?;
        let nodes = &self.schema.nodes;
        // Where there is nothing to choose, a user's object with such members is only a value.
        let kinds = branches.iter().map(|node| &nodes[*node].kind);
        let has_choice = kinds.filter(|kind| !matches!(kind, Kind::Null)).count() > 1;
        let Some((name, inside)) = value.branch().filter(|_| has_choice) else {
            return self.first_fit(branches, value, depth);
        };
        let named = branches.iter().zip(0..).filter(|(node, _)| nodes[**node].reads_branch(&name));
        let Some((node, index)) = named.min_by_key(|(node, _)| nodes[**node].branch_name() != name)
        else {
            // A record still has the name, and so fits no other record.
            return self.first_fit(branches, value, depth);
        };
        self.long(index);
        self.value(*node, inside, depth).map(|()| *node)
    }

    /// Fails if two records fit equally well, because either could be the wrong kind of event.
    fn first_fit(
        &mut self,
        branches: &[usize],
        value: Input<'_>,
        depth: usize,
    ) -> Result<usize, Violation> {
        let nodes = &self.schema.nodes;
        let is_record = |node: usize| matches!(nodes[node].kind, Kind::Record(_));
        let has_rivals = branches.iter().filter(|node| is_record(**node)).count() > 1;
        let members = if has_rivals { value.members().ok().map(|all| all.len()) } else { None };
        let rank = |node: usize| match self.is_default {
            true => u8::from(is_conversion(&nodes[node], value)),
            false => misfit(&nodes[node], value, members),
        };
        let mut order: Vec<(u8, i64, usize)> =
            branches.iter().zip(0..).map(|(node, index)| (rank(*node), index, *node)).collect();
        order.sort_unstable();
        let start = self.out.len();
        let mut error = expected("a branch of the union");
        for (position, &(rank, index, node)) in order.iter().enumerate() {
            self.out.truncate(start);
            self.long(index);
            if let Err(mismatch) = self.value(node, value, depth) {
                error = mismatch;
                continue;
            }
            if has_rivals && is_record(node) && !self.is_default {
                let equals = order[position + 1..].iter().take_while(|other| other.0 == rank);
                let rivals = equals.map(|other| other.2).filter(|other| is_record(*other));
                self.check_rivals(node, rivals, value, depth)?;
            }
            return Ok(node);
        }
        Err(error)
    }

    fn check_rivals(
        &mut self,
        chosen: usize,
        rivals: impl Iterator<Item = usize>,
        value: Input<'_>,
        depth: usize,
    ) -> Result<(), Violation> {
        let end = self.out.len();
        for rival in rivals {
            let fits = self.value(rival, value, depth).is_ok();
            self.out.truncate(end);
            if fits {
                let first = self.schema.nodes[chosen].branch_name();
                let second = self.schema.nodes[rival].branch_name();
                return Err(Violation::new(format_args!(
                    "the object fits both {first} and {second}; name one in the member \"@branch\""
                )));
            }
        }
        // A rival may have failed only for lack of work.
        self.charge(0)
    }

    fn scalar(&mut self, node: &Node, value: Input<'_>) -> Result<(), Violation> {
        let logical = if self.is_default { None } else { node.logical };
        if let Some(notation) = node.notation.filter(|one| one.is_count() && logical.is_none())
            && value.json().starts_with('"')
        {
            let count = notation.count_of(&value.string()?);
            self.long(count.ok_or_else(|| expected("a time in the field's unit"))?);
            return Ok(());
        }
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

/// Returns whether a branch would take a value only as the text of its JSON.
fn is_conversion(branch: &Node, value: Input<'_>) -> bool {
    matches!(branch.kind, Kind::String) && !value.json().starts_with('"')
}

/// Ranks a branch by how badly it suits a value. `members` is the size of an object.
fn misfit(branch: &Node, value: Input<'_>, members: Option<usize>) -> u8 {
    let is_plain = branch.logical.is_none();
    match &branch.kind {
        Kind::Null => 0,
        Kind::Double => 2,
        Kind::Float => 3,
        // Much text happens to be valid base64.
        Kind::Bytes { .. } | Kind::Fixed { .. } if is_plain => 2,
        Kind::Record(fields) if members.is_some_and(|count| count != fields.len()) => 2,
        Kind::Int | Kind::Long { .. } if is_plain && value.json().contains(['.', 'e', 'E']) => 4,
        _ if is_conversion(branch, value) => 5,
        _ => 1,
    }
}
