//! Avro's schema resolution: finds the reader's type for each type of the writer.
//!
//! Where Avro would fail, a value stays as it was written, and its column decides whether it fits.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::rc::Rc;

use sprawl_core::streams::Document;

use super::compatibility::resolves;
use super::encode::Encoder;
use super::model::{AvroSchema, Field, Kind, Node};
use crate::error::Violation;
use crate::evolution::Evolution;
use crate::limits::COMPARISONS_MAX;

/// The pairs of types that one message has used so far.
pub(super) struct Resolver<'a> {
    pub(super) reader: &'a AvroSchema,
    writer: &'a AvroSchema,
    evolution: Evolution<'a>,
    /// By the writer's type, the reader's type, and the place of the value.
    known: BTreeMap<(usize, usize, Place), Rc<Resolution<'a>>>,
    /// One encoder bounds the work for all defaults and unions of the reader together.
    pub(super) encoder: Encoder<'a>,
    comparisons: usize,
}

/// The place of a written value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    Message,
    /// A field of a record, or an item of an array or a map.
    Inside,
    /// A branch of a union.
    Branch,
}

/// The reader's view of a type. It is empty if the reader has no counterpart.
#[derive(Default)]
pub(super) struct Resolution<'a> {
    /// The reader's type, which is never a union.
    pub(super) node: Option<usize>,
    /// The reader's type for the items.
    pub(super) item: Option<usize>,
    /// What becomes of each written field.
    pub(super) fields: Vec<FieldUse<'a>>,
    /// The name and the value of each field that only the reader has.
    pub(super) defaults: Vec<(&'a str, Document<'static>)>,
    /// The reader's symbol for each written one.
    pub(super) symbols: Vec<&'a str>,
}

/// The fate of a written field.
#[derive(Clone, Copy)]
pub(super) enum FieldUse<'a> {
    /// It is this field of the reader.
    ReadAs(&'a Field),
    Kept,
    Dropped,
}

impl<'a> Resolver<'a> {
    pub(super) fn new(
        reader: &'a AvroSchema,
        writer: &'a AvroSchema,
        evolution: Evolution<'a>,
        body_bytes: usize,
    ) -> Self {
        let encoder = Encoder::new(reader, body_bytes);
        Self { reader, writer, evolution, known: BTreeMap::new(), encoder, comparisons: 0 }
    }

    /// `written` is not a union.
    pub(super) fn resolve(
        &mut self,
        written: usize,
        wanted: usize,
        place: Place,
    ) -> Result<Rc<Resolution<'a>>, Violation> {
        let key = (written, wanted, place);
        if let Some(known) = self.known.get(&key) {
            return Ok(Rc::clone(known));
        }
        let reader = self.reader;
        let writer = self.writer;
        let written = &writer.nodes[written];
        let node = self.counterpart(written, wanted, place);
        let mut resolution = Resolution { node, ..Resolution::default() };
        match (&written.kind, node.map(|node| &reader.nodes[node].kind)) {
            (Kind::Array(_), Some(Kind::Array(item))) | (Kind::Map(_), Some(Kind::Map(item))) => {
                resolution.item = Some(*item);
            }
            (Kind::Record(own), Some(Kind::Record(fields))) => {
                let has_columns = place == Place::Message && node == Some(wanted);
                self.record(own, fields, has_columns, &mut resolution)?;
                // A record of another name is no later version, and so has dropped nothing.
                if node.is_some_and(|node| !reads(&reader.nodes[node], written)) {
                    for field in &mut resolution.fields {
                        if matches!(field, FieldUse::Dropped) {
                            *field = FieldUse::Kept;
                        }
                    }
                }
            }
            (
                Kind::Enum { symbols: written, .. },
                Some(Kind::Enum { symbols, default: Some(default) }),
            ) if self.evolution.is_reader_newer => {
                resolution.symbols = self.symbols(written, symbols, &symbols[*default]);
            }
            _ => {}
        }
        if self.comparisons > COMPARISONS_MAX {
            return Err(Violation::too_complex());
        }
        let resolution = Rc::new(resolution);
        self.known.insert(key, Rc::clone(&resolution));
        Ok(resolution)
    }

    /// The reader's type, or the branch of its union that reads `written`.
    fn counterpart(&mut self, written: &Node, wanted: usize, place: Place) -> Option<usize> {
        let nodes: &'a [Node] = &self.reader.nodes;
        let candidates = match (&nodes[wanted].kind, &written.kind) {
            (Kind::Union(branches), _) => branches.as_slice(),
            // Only in a union does the name of a record tell values apart.
            (Kind::Record(_), Kind::Record(_)) if place != Place::Branch => return Some(wanted),
            _ => std::slice::from_ref(&wanted),
        };
        let work = candidates.iter().map(|one| 1 + nodes[*one].aliases.len());
        self.comparisons += work.sum::<usize>();
        let matching = candidates.iter().copied().filter(|one| reads(&nodes[*one], written));
        matching.min_by_key(|one| {
            let is_promotion = discriminant(&nodes[*one].kind) != discriminant(&written.kind);
            (is_promotion, nodes[*one].name != written.name)
        })
    }

    fn symbols(
        &mut self,
        written: &'a [String],
        wanted: &[String],
        default: &'a str,
    ) -> Vec<&'a str> {
        self.comparisons += written.len() + wanted.len();
        let known: BTreeSet<&String> = wanted.iter().collect();
        written.iter().map(|one| if known.contains(one) { one.as_str() } else { default }).collect()
    }

    fn record(
        &mut self,
        written: &'a [Field],
        wanted: &'a [Field],
        has_columns: bool,
        resolution: &mut Resolution<'a>,
    ) -> Result<(), Violation> {
        let current: BTreeSet<&String> = wanted.iter().map(|field| &field.name).collect();
        let mut positions: BTreeMap<&String, usize> =
            written.iter().map(|field| &field.name).zip(0..).collect();
        for (position, field) in written.iter().enumerate() {
            self.comparisons += 1 + field.aliases.len();
            // A reader that is older than the message knows a renamed field by its alias.
            if !self.evolution.is_reader_newer && !current.contains(&field.name) {
                for alias in &field.aliases {
                    positions.entry(alias).or_insert(position);
                }
            }
            let is_kept = self.evolution.keeps(&field.name, has_columns);
            resolution.fields.push(if is_kept { FieldUse::Kept } else { FieldUse::Dropped });
        }
        for field in wanted {
            self.comparisons += 1 + field.aliases.len();
            let aliases = field.aliases.iter().filter(|alias| !current.contains(alias));
            let position = std::iter::once(&field.name)
                .chain(aliases)
                .filter_map(|name| positions.get(name).copied())
                .find(|position| !matches!(resolution.fields[*position], FieldUse::ReadAs(_)));
            if let Some(position) = position {
                resolution.fields[position] = FieldUse::ReadAs(field);
            } else if let Some(value) = self.reader.default_value(field, &mut self.encoder) {
                self.comparisons += value.json().len();
                resolution.defaults.push((field.name.as_str(), value));
            } else if field.default.is_some() && !has_columns {
                let violation = Violation::new("the default is invalid or too large");
                return Err(violation.in_field(&field.name));
            }
            if self.comparisons > COMPARISONS_MAX {
                return Err(Violation::too_complex());
            }
        }
        Ok(())
    }
}

/// Returns whether the bytes of a written value are those of the reader's type, or are promoted.
pub(super) fn reads(reader: &Node, writer: &Node) -> bool {
    match (&reader.kind, &writer.kind) {
        (Kind::Fixed { size, .. }, Kind::Fixed { size: written, .. }) if size != written => false,
        // A time is converted to the reader's unit, so it needs no promotion.
        _ if reader.time_unit().is_some() && writer.time_unit().is_some() => true,
        _ => resolves(reader, writer),
    }
}
