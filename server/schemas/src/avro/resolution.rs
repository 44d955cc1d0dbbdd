//! Gives the nested records of a message the names and defaults of a reader's schema.
//!
//! Unlike Avro's own resolution, it keeps what the reader lacks, and converts no value. The fields
//! of the outermost record are columns, whose aliases and defaults are part of a query's plan.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::compatibility::resolves;
use super::encode::Encoder;
use super::model::{AvroSchema, Field, Kind, Node};
use crate::error::Violation;
use crate::limits::COMPARISONS_MAX;

/// The pairs of types that one message has used so far.
pub(super) struct Resolver<'a> {
    reader: &'a AvroSchema,
    writer: &'a AvroSchema,
    /// By the writer's type, the reader's type, and whether the value is the whole message.
    known: BTreeMap<(usize, usize, bool), Rc<Resolution<'a>>>,
    /// One encoder bounds the work for all defaults together.
    encoder: Encoder<'a>,
    comparisons: usize,
}

/// The reader's view of a record, an array or a map. It is empty if the types do not match.
#[derive(Default)]
pub(super) struct Resolution<'a> {
    /// The reader's type for the items.
    pub(super) item: Option<usize>,
    /// The name and the reader's type of written fields, by position.
    pub(super) fields: BTreeMap<usize, (&'a str, usize)>,
    /// The name and the JSON of each field that only the reader has.
    pub(super) defaults: Vec<(&'a str, String)>,
}

impl AvroSchema {
    /// Whether a field of a nested record has a default or an alias.
    pub(crate) fn resolves_nested_fields(&self) -> bool {
        let evolves = |node: &usize| {
            let Kind::Record(fields) = &self.nodes[*node].kind else { return false };
            fields.iter().any(|field| field.default.is_some() || !field.aliases.is_empty())
        };
        self.nodes.iter().any(|node| match &node.kind {
            Kind::Array(item) | Kind::Map(item) => evolves(item),
            Kind::Union(branches) => branches.iter().any(evolves),
            Kind::Record(fields) => fields.iter().any(|field| evolves(&field.node)),
            _ => false,
        })
    }
}

impl<'a> Resolver<'a> {
    pub(super) fn new(reader: &'a AvroSchema, writer: &'a AvroSchema) -> Self {
        let encoder = Encoder::new(reader, 0);
        Self { reader, writer, known: BTreeMap::new(), encoder, comparisons: 0 }
    }

    pub(super) fn resolve(
        &mut self,
        written: usize,
        wanted: usize,
        is_row: bool,
    ) -> Result<Rc<Resolution<'a>>, Violation> {
        let key = (written, wanted, is_row);
        if let Some(known) = self.known.get(&key) {
            return Ok(Rc::clone(known));
        }
        let writer = self.writer;
        let written = &writer.nodes[written];
        let resolution = Rc::new(match (&written.kind, self.counterpart(written, wanted)) {
            (Kind::Array(_), Some(Kind::Array(item))) | (Kind::Map(_), Some(Kind::Map(item))) => {
                Resolution { item: Some(*item), ..Resolution::default() }
            }
            (Kind::Record(written), Some(Kind::Record(wanted))) => {
                self.record(written, wanted, is_row)?
            }
            _ => Resolution::default(),
        });
        if self.comparisons > COMPARISONS_MAX {
            return Err(Violation::too_complex());
        }
        self.known.insert(key, Rc::clone(&resolution));
        Ok(resolution)
    }

    /// The reader's type, or the branch of its union that reads `written`.
    fn counterpart(&mut self, written: &Node, wanted: usize) -> Option<&'a Kind> {
        let nodes: &'a [Node] = &self.reader.nodes;
        let Kind::Union(branches) = &nodes[wanted].kind else { return Some(&nodes[wanted].kind) };
        let branches = branches.iter().map(|branch| &nodes[*branch]);
        self.comparisons += branches.clone().map(|one| 1 + one.aliases.len()).sum::<usize>();
        let matching = branches.filter(|one| resolves(one, written));
        matching.min_by_key(|one| one.name != written.name).map(|one| &one.kind)
    }

    fn record(
        &mut self,
        written: &'a [Field],
        wanted: &'a [Field],
        is_row: bool,
    ) -> Result<Resolution<'a>, Violation> {
        self.comparisons += written.len();
        let mut unused: BTreeMap<&String, usize> =
            written.iter().map(|field| &field.name).zip(0..).collect();
        let current: BTreeSet<&String> = wanted.iter().map(|field| &field.name).collect();
        let mut resolution = Resolution::default();
        for field in wanted {
            self.comparisons += 1 + field.aliases.len();
            let aliases = field.aliases.iter().filter(|alias| !current.contains(alias));
            let mut names = std::iter::once(&field.name).chain(aliases);
            if let Some(position) = names.find_map(|name| unused.remove(&name)) {
                let name = if is_row { &written[position].name } else { &field.name };
                resolution.fields.insert(position, (name.as_str(), field.node));
            } else if field.default.is_some() && !is_row {
                let json = self.reader.default_json(field, &mut self.encoder).ok_or_else(|| {
                    Violation::new("the default is invalid or too large").in_field(&field.name)
                })?;
                self.comparisons += json.len();
                resolution.defaults.push((field.name.as_str(), json));
            }
            if self.comparisons > COMPARISONS_MAX {
                return Err(Violation::too_complex());
            }
        }
        Ok(resolution)
    }
}
