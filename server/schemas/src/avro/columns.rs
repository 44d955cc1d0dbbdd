//! The fields of an Avro record as columns.

use std::collections::BTreeMap;
use std::sync::Arc;

use sprawl_core::streams::Document;

use super::encode::Encoder;
use super::model::{AvroSchema, Field, Kind, Logical, Node};
use super::resolution::reads;
use crate::columns::{Column, Columns, INSTANT, JSON};
use crate::evolution::ResolvedFields;
use crate::output::Output;
use crate::shape::{Shape, Shapes};

impl AvroSchema {
    pub(crate) fn columns(&self) -> Option<Columns> {
        let Kind::Record(fields) = &self.nodes[self.root].kind else { return None };
        // One encoder bounds the work for all defaults together.
        let mut encoder = Encoder::new(self, 0);
        let mut shapes = Shapes::new();
        let columns = fields.iter().map(|field| Column {
            name: field.name.clone(),
            sql_type: self.sql_type(field.node),
            aliases: field.aliases.clone(),
            default: self
                .default_value(field, &mut encoder)
                .map(|one| one.into_json().into_owned()),
            is_required: field.default.is_none(),
            number: 0,
            shape: self.shape(field.node, &mut shapes),
        });
        Some(Columns { columns: columns.collect(), is_open: false })
    }

    /// Adds the fields of `reader`, as [`Self::decode_for`] matches them with this schema's.
    pub(crate) fn resolve_fields(&self, reader: &Self, resolved: &mut ResolvedFields) {
        let (Kind::Record(own), Kind::Record(wanted)) =
            (&self.nodes[self.root].kind, &reader.nodes[reader.root].kind)
        else {
            return;
        };
        let mut unused: BTreeMap<&String, &Field> =
            own.iter().map(|one| (&one.name, one)).collect();
        // A field's own name wins over the alias of another.
        let same: Vec<_> = wanted.iter().map(|field| unused.remove(&field.name)).collect();
        for (field, same) in wanted.iter().zip(same) {
            let written = same.or_else(|| field.aliases.iter().find_map(|one| unused.remove(one)));
            let read = reader.innermost(field.node);
            let typed = match written.map(|one| self.innermost(one.node)) {
                Some(own) if !matches!(own.kind, Kind::Union(_)) && !reads(read, own) => own,
                Some(_) | None => read,
            };
            resolved.add(&field.name, written.map(|one| one.name.as_str()), typed.notation);
        }
    }

    /// A schema spells defaults in another notation than decoded messages have.
    pub(super) fn default_value(
        &self,
        field: &Field,
        encoder: &mut Encoder<'_>,
    ) -> Option<Document<'static>> {
        field.default.as_ref()?;
        encoder.out.clear();
        encoder.default(field, 0).ok()?;
        let mut output = Output::for_body(&encoder.out).exact();
        self.decode_as(field.node, &encoder.out, &mut output).ok()?;
        output.finish().ok()
    }

    /// Returns the only branch of a union that is not null.
    fn only_branch(&self, branches: &[usize]) -> Option<usize> {
        let mut others =
            branches.iter().filter(|one| !matches!(self.nodes[**one].kind, Kind::Null));
        let first = others.next()?;
        others.next().is_none().then_some(*first)
    }

    /// Returns the type of an optional value, or of the items of an array.
    fn innermost(&self, node: usize) -> &Node {
        let inner = match &self.nodes[node].kind {
            Kind::Union(branches) => self.only_branch(branches),
            Kind::Array(item) => Some(*item),
            _ => None,
        };
        inner.map_or(&self.nodes[node], |inner| self.innermost(inner))
    }

    fn shape(&self, node: usize, shapes: &mut Shapes<usize>) -> Option<Arc<Shape>> {
        let Node { kind, notation, .. } = &self.nodes[node];
        if let Kind::Union(branches) = kind {
            return self.shape(self.only_branch(branches)?, shapes);
        }
        shapes.of(node, |shapes| match kind {
            _ if notation.is_some() => notation.map(Shape::Value),
            Kind::Array(item) => self.shape(*item, shapes).map(Shape::Array),
            Kind::Map(value) => self.shape(*value, shapes).map(Shape::Map),
            Kind::Record(fields) => {
                let named = |one: &Field| Some((one.name.clone(), self.shape(one.node, shapes)?));
                Shape::of_record(fields.iter().filter_map(named).collect())
            }
            _ => None,
        })
    }

    fn sql_type(&self, node: usize) -> String {
        let name = match (&self.nodes[node].kind, self.nodes[node].logical) {
            (Kind::Union(branches), _) => match self.only_branch(branches) {
                Some(only) => return self.sql_type(only),
                None => JSON,
            },
            (
                Kind::Bytes { scale: Some(scale) } | Kind::Fixed { scale: Some(scale), .. },
                Some(Logical::Decimal { precision }),
            ) => return format!("numeric({precision},{scale})"),
            (Kind::Boolean, _) => "boolean",
            (Kind::Int, Some(Logical::Date)) => "date",
            (Kind::Int, _) => "integer",
            (Kind::Long { .. }, Some(Logical::Timestamp)) => INSTANT,
            (Kind::Long { .. }, Some(Logical::LocalTimestamp)) => "timestamp without time zone",
            (Kind::Long { .. }, _) => "bigint",
            (Kind::Float | Kind::Double, _) => "double precision",
            (Kind::String | Kind::Enum { .. } | Kind::Bytes { .. } | Kind::Fixed { .. }, _) => {
                "text"
            }
            (Kind::Null | Kind::Array(_) | Kind::Map(_) | Kind::Record(_), _) => JSON,
        };
        name.to_owned()
    }
}
