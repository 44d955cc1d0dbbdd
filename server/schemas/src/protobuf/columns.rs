//! The fields of a Protobuf message as columns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost_types::field_descriptor_proto::{Label, Type};

use super::decode::{is_well_known, wrapped_field};
use super::model::{Field, MessageType, ProtobufSchema};
use crate::columns::{Column, Columns, INSTANT, JSON};
use crate::error::Violation;
use crate::evolution::ResolvedFields;
use crate::notation::{Notation, Notations, TimeUnit};
use crate::shape::{Shape, Shapes};

impl ProtobufSchema {
    pub(crate) fn columns(&self) -> Option<Columns> {
        let mut shapes = Shapes::new();
        let columns = self.row_message()?.1.fields.iter().map(|field| Column {
            name: field.name.clone(),
            sql_type: self.sql_type(field).to_owned(),
            aliases: Vec::new(),
            default: Some(self.absent_json(field).to_owned()),
            is_required: field.label == Label::Required,
            number: field.number,
            shape: self.shape(field, &mut shapes),
        });
        Some(Columns { columns: columns.collect(), is_open: self.top_level.len() > 1 })
    }

    /// The fields of all messages that can be rows. A row lacks those of the other messages, so
    /// several messages have no defaults. Those that could be rows in an `older` version still can.
    pub(crate) fn input_columns(&self, older: &[&Self]) -> Vec<Column> {
        let roots = older.iter().copied().chain([self]).flat_map(Self::roots);
        let names: BTreeSet<&String> = roots.map(|(_, message)| &message.name).collect();
        let top_level = self.top_level.iter().map(|index| &self.messages[*index]);
        let rows: Vec<_> = top_level.filter(|message| names.contains(&message.name)).collect();
        if let ([_], Some(only)) = (&rows[..], self.columns()) {
            return only.columns;
        }
        let mut types = BTreeMap::new();
        let mut shapes = Shapes::new();
        for field in rows.iter().flat_map(|message| &message.fields) {
            let own = (self.sql_type(field), self.shape(field, &mut shapes));
            let known = types.entry(field.name.clone()).or_insert_with(|| own.clone());
            if known.0 != own.0 {
                known.0 = JSON;
            }
            if known.1 != own.1 {
                known.1 = None;
            }
        }
        let columns = types.into_iter().map(|(name, (sql_type, shape))| Column {
            name,
            sql_type: sql_type.to_owned(),
            shape,
            ..Column::default()
        });
        columns.collect()
    }

    /// The notations of the message that a body selects, which can be any message of the file.
    pub(crate) fn notations(&self, body: &[u8]) -> Result<Arc<Notations>, Violation> {
        let (message, _) = self.select(body)?;
        let named = |field: &Field| Some((field.name.clone(), self.notation(field)?));
        let find = || Arc::new(message.fields.iter().filter_map(named).collect::<Notations>());
        Ok(Arc::clone(message.notations.get_or_init(find)))
    }

    /// Adds the fields of the reader's message, which match those of a body by number.
    pub(crate) fn resolve_fields(&self, reader: &Self, body: &[u8], resolved: &mut ResolvedFields) {
        let Ok((message, _)) = self.select(body) else { return };
        let wanted = reader.messages.iter().find(|one| one.name == message.name);
        for read in wanted.iter().flat_map(|wanted| &wanted.fields) {
            let written = message.field(read.number);
            let notation = match written {
                Some(written) if !self.is_read_as(written, reader, read) => self.notation(written),
                Some(_) | None => reader.notation(read),
            };
            resolved.add(&read.name, written.map(|one| one.name.as_str()), notation);
        }
    }

    /// The only top-level message that no other contains, with its position in the file.
    pub(super) fn row_message(&self) -> Option<(usize, &MessageType)> {
        let mut roots = self.roots();
        let first = roots.next()?;
        if roots.next().is_some() { None } else { Some(first) }
    }

    fn roots(&self) -> impl Iterator<Item = (usize, &MessageType)> {
        let mut contained = BTreeSet::new();
        for (own, message) in self.messages.iter().enumerate() {
            let nested = message.fields.iter().filter(|field| field.kind == Type::Message);
            contained.extend(nested.map(|field| field.target).filter(|target| *target != own));
        }
        let all = self.top_level.iter().enumerate();
        all.filter(move |(_, one)| self.top_level.len() == 1 || !contained.contains(*one))
            .map(|(position, index)| (position, &self.messages[*index]))
    }

    fn notation(&self, field: &Field) -> Option<Notation> {
        match field.kind {
            Type::Bytes => Some(Notation::Bytes),
            Type::Uint64 | Type::Fixed64 => Some(Notation::Unsigned),
            Type::Message if self.messages[field.target].name == "google.protobuf.Timestamp" => {
                Some(Notation::Timestamp(TimeUnit::Nanos))
            }
            Type::Message => wrapped_field(&self.messages[field.target])
                .filter(|inner| inner.kind != Type::Message)
                .and_then(|inner| self.notation(inner)),
            _ => None,
        }
    }

    fn shape(&self, field: &Field, shapes: &mut Shapes<usize>) -> Option<Arc<Shape>> {
        if self.is_map(field) {
            let value = self.messages[field.target].fields.last()?;
            return Some(Arc::new(Shape::Map(self.shape(value, shapes)?)));
        }
        let single = match (self.notation(field), field.kind) {
            (Some(notation), _) => Arc::new(Shape::Value(notation)),
            (None, Type::Message | Type::Group) => shapes.of(field.target, |shapes| {
                let message = &self.messages[field.target];
                if is_well_known(message) {
                    return None;
                }
                let named = |one: &Field| Some((one.name.clone(), self.shape(one, shapes)?));
                Shape::of_record(message.fields.iter().filter_map(named).collect())
            })?,
            (None, _) => return None,
        };
        Some(if field.label == Label::Repeated { Arc::new(Shape::Array(single)) } else { single })
    }

    fn sql_type(&self, field: &Field) -> &'static str {
        match field.kind {
            _ if field.label == Label::Repeated => JSON,
            Type::Bool => "boolean",
            Type::Int32 | Type::Sint32 | Type::Sfixed32 => "integer",
            Type::Int64 | Type::Sint64 | Type::Sfixed64 | Type::Uint32 | Type::Fixed32 => "bigint",
            // Each value is an integer if it fits, and otherwise a decimal.
            Type::Uint64 | Type::Fixed64 | Type::Group => JSON,
            Type::Float | Type::Double => "double precision",
            Type::String | Type::Bytes | Type::Enum => "text",
            Type::Message => match &self.messages[field.target] {
                message if message.name == "google.protobuf.Timestamp" => INSTANT,
                message if message.name == "confluent.type.Decimal" => "numeric",
                message => wrapped_field(message)
                    .filter(|inner| inner.kind != Type::Message)
                    .map_or(JSON, |inner| self.sql_type(inner)),
            },
        }
    }
}
