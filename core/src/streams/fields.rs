//! Reads the fields that a plan uses from a JSON object, and only checks the syntax of the others.

use std::fmt;

use serde::Deserializer as _;
use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::document::{Document, Part};
use super::encode::Members;
use super::plan::{Column, Plan};
use super::row_error::RowError;
use super::row_type::DataType;
use super::value::Value;
use crate::ids::TopicName;

impl Column {
    /// The type, if the column is `_payload` or `_headers`.
    #[must_use]
    pub fn message_part(&self) -> Option<DataType> {
        let Self::Typed(field) = self else { return None };
        Some(field.data_type).filter(|own| matches!(own, DataType::Payload | DataType::Headers))
    }

    /// The name, if the column is a field of the payload.
    #[must_use]
    pub fn field_name(&self) -> Option<&str> {
        match self {
            Self::Field(name) => Some(name),
            Self::Typed(field) => Some(&field.name),
            _ => None,
        }
    }
}

impl Plan {
    /// Whether the statement reads a top-level field of a topic by its name.
    #[must_use]
    pub fn names_field(&self, topic: &TopicName, name: &str) -> bool {
        let sources = self.sources().filter(|source| source.topic == *topic);
        sources.flat_map(|source| &source.columns).any(|column| spelling(column, name).is_some())
    }
}

/// The name under which a column was found, and its JSON.
type Found<'a> = Option<(&'a str, &'a str)>;

/// Sets the values of the columns that are fields, or the whole payload.
pub(super) fn read_fields(
    columns: &[Column],
    object: Part<'_>,
    row: &mut [Value],
) -> Result<(), RowError> {
    let mut parser = serde_json::Deserializer::from_str(object.json());
    let found = parser.deserialize_map(Fields(columns)).map_err(RowError::InvalidPayload)?;
    parser.end().map_err(RowError::InvalidPayload)?;
    for ((column, member), value) in columns.iter().zip(&found).zip(row) {
        *value = match (column, member.map(|(_, json)| object.within(json))) {
            (Column::Field(_), Some(part)) => match Value::from_json(part.json()) {
                Some(value) => value.with_tags_of(part),
                None => return Err(RowError::UnreadableField),
            },
            (Column::Typed(_), None) if column.message_part().is_some() => continue,
            (Column::Typed(field), part) => {
                let part = part.unwrap_or(Part::plain(field.default.as_deref().unwrap_or("null")));
                let read = Value::read_as(part.json(), field.data_type);
                let value = read.map_err(|reason| RowError::InColumn {
                    name: field.name.as_str().into(),
                    reason: Box::new(reason),
                })?;
                // Any other type of a column says all about its values.
                let is_open = matches!(field.data_type, DataType::Any | DataType::Json);
                if is_open { value.with_tags_of(part) } else { value }
            }
            (Column::Payload, _) => {
                completed(object, columns, &found).map_err(RowError::InvalidPayload)?
            }
            _ => continue,
        };
    }
    Ok(())
}

/// Gives a payload that was written with an older schema the names and defaults of the newer one.
fn completed(
    object: Part<'_>,
    columns: &[Column],
    found: &[Found<'_>],
) -> serde_json::Result<Value> {
    let mut members = None;
    for (column, found) in columns.iter().zip(found) {
        let Column::Typed(field) = column else { continue };
        if !field.completes_payload || found.is_some_and(|(name, _)| name == field.name) {
            continue;
        }
        let members = match &mut members {
            Some(members) => members,
            absent => {
                let members = absent.insert(Members::default());
                members.insert_all(object)?;
                members
            }
        };
        match (found, &field.default) {
            (Some((alias, _)), _) => members.rename(alias, &field.name),
            (None, Some(default)) => members.insert(field.name.clone(), Document::plain(default)),
            (None, None) => {}
        }
    }
    let unchanged = || Value::of_container(object.within(object.json().trim()).into());
    Ok(members.map_or_else(unchanged, |members| members.to_value()))
}

/// The column's own copy of a name, if that is its name or an alias.
fn spelling<'a>(column: &'a Column, name: &str) -> Option<&'a str> {
    let aliases = if let Column::Typed(field) = column { &field.aliases[..] } else { &[] };
    let own = column.field_name().filter(|own| *own == name);
    own.or_else(|| aliases.iter().map(String::as_str).find(|alias| *alias == name))
}

struct Fields<'a>(&'a [Column]);

/// Finds the first column that reads a field.
struct FieldName<'a>(&'a [Column]);

impl<'a> Visitor<'a> for Fields<'a> {
    type Value = Vec<Found<'a>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut all = vec![None; self.0.len()];
        while let Some(wanted) = map.next_key_seed(FieldName(self.0))? {
            let Some((first, name)) = wanted else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            let json = map.next_value::<&RawValue>()?.get();
            for (column, found) in self.0[first..].iter().zip(&mut all[first..]) {
                // A column's own name wins over an alias.
                if spelling(column, name).is_some()
                    && (found.is_none() || column.field_name() == Some(name))
                {
                    *found = Some((name, json));
                }
            }
        }
        Ok(all)
    }
}

impl<'de, 'a> DeserializeSeed<'de> for FieldName<'a> {
    type Value = Option<(usize, &'a str)>;

    fn deserialize<D: serde::Deserializer<'de>>(self, input: D) -> Result<Self::Value, D::Error> {
        input.deserialize_str(self)
    }
}

impl<'a> Visitor<'_> for FieldName<'a> {
    type Value = Option<(usize, &'a str)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a field name")
    }

    fn visit_str<E>(self, name: &str) -> Result<Self::Value, E> {
        Ok(self.0.iter().enumerate().find_map(|(index, one)| Some((index, spelling(one, name)?))))
    }
}
