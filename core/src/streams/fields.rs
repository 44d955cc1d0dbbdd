//! Reads the fields that a plan uses from a JSON object, and only checks the syntax of the others.

use std::fmt;

use serde::Deserializer as _;
use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::encode::Members;
use super::plan::{Column, Plan};
use super::row_error::RowError;
use super::row_type::DataType;
use super::value::{Value, unmarked};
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
    json: &str,
    row: &mut [Value],
) -> Result<(), RowError> {
    let mut parser = serde_json::Deserializer::from_str(json);
    let found = parser.deserialize_map(Fields(columns)).map_err(RowError::InvalidPayload)?;
    parser.end().map_err(RowError::InvalidPayload)?;
    for ((column, member), value) in columns.iter().zip(&found).zip(row) {
        *value = match (column, member.map(|(_, json)| json)) {
            (Column::Field(_), Some(json)) => match Value::from_json(json) {
                Some(value) => value,
                None => return Err(RowError::UnreadableField),
            },
            (Column::Typed(_), None) if column.message_part().is_some() => continue,
            (Column::Typed(field), json) => {
                let json = json.or(field.default.as_deref()).unwrap_or("null");
                let keeps_mark = matches!(field.data_type, DataType::Any | DataType::Json);
                let json = if keeps_mark { json } else { unmarked(json) };
                Value::read_as(json, field.data_type).map_err(|reason| RowError::InColumn {
                    name: field.name.as_str().into(),
                    reason: Box::new(reason),
                })?
            }
            (Column::Payload, _) => {
                Value::Json(completed(json, columns, &found).map_err(RowError::InvalidPayload)?)
            }
            _ => continue,
        };
    }
    Ok(())
}

/// Gives a payload that was written with an older schema the names and defaults of the newer one.
fn completed(json: &str, columns: &[Column], found: &[Found<'_>]) -> serde_json::Result<String> {
    let mut members = None;
    for (column, found) in columns.iter().zip(found) {
        let Column::Typed(field) = column else { continue };
        if !field.completes_payload || found.is_some_and(|(name, _)| name == field.name) {
            continue;
        }
        let members = match &mut members {
            Some(members) => members,
            absent => absent.insert(Members::of(json)?),
        };
        match (found, &field.default) {
            (Some((alias, _)), _) => members.rename(alias, &field.name),
            (None, Some(default)) => members.insert(field.name.clone(), default.clone().into()),
            (None, None) => {}
        }
    }
    Ok(members.map_or_else(|| json.trim().to_owned(), |members| members.to_json()))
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
