//! The fields of an Avro record as columns.

use super::encode::Encoder;
use super::model::{AvroSchema, Field, Kind, Logical};
use crate::columns::{Column, Columns, INSTANT, JSON};
use crate::notation::Notation;
use crate::output::Output;

impl AvroSchema {
    pub(crate) fn columns(&self) -> Option<Columns> {
        let Kind::Record(fields) = &self.nodes[self.root].kind else { return None };
        // One encoder bounds the work for all defaults together.
        let mut encoder = Encoder::new(self, 0);
        let columns = fields.iter().map(|field| Column {
            name: field.name.clone(),
            sql_type: self.sql_type(field.node),
            aliases: field.aliases.clone(),
            default: self.default_json(field, &mut encoder),
            is_required: field.default.is_none(),
            number: 0,
            notation: self.notation(field.node),
            is_array: self.is_array(field.node),
        });
        Some(Columns { columns: columns.collect(), is_open: false })
    }

    /// A schema spells defaults in another notation than decoded messages have.
    pub(super) fn default_json(&self, field: &Field, encoder: &mut Encoder<'_>) -> Option<String> {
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

    fn is_array(&self, node: usize) -> bool {
        match &self.nodes[node].kind {
            Kind::Union(branches) => {
                self.only_branch(branches).is_some_and(|one| self.is_array(one))
            }
            other => matches!(other, Kind::Array(_)),
        }
    }

    fn notation(&self, node: usize) -> Option<Notation> {
        match &self.nodes[node].kind {
            Kind::Union(branches) => self.notation(self.only_branch(branches)?),
            Kind::Array(item) => self.notation(*item),
            _ => self.nodes[node].notation,
        }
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
