//! Checks that the default of a field is a value of the field's type.

use serde_json::Value;

use super::model::{AvroSchema, Kind};
use crate::limits::COMPARISONS_MAX;

impl AvroSchema {
    /// Adds its work to `steps`, because nested unions can multiply it. Any branch of a union may
    /// match, as from Avro 1.12 on.
    pub(super) fn is_valid_default(&self, node: usize, value: &Value, steps: &mut usize) -> bool {
        let kind = &self.nodes[node].kind;
        *steps += 1 + match kind {
            Kind::Enum { symbols, .. } => symbols.len(),
            Kind::Record(fields) => fields.len(),
            _ => value.as_str().map_or(0, |text| text.len() / 64),
        };
        if *steps > COMPARISONS_MAX {
            return false;
        }
        let mut fits = |node: &usize, value: &Value| self.is_valid_default(*node, value, steps);
        let is_bytes = |text: &str| text.chars().all(|one| u8::try_from(one).is_ok());
        match (kind, value) {
            (Kind::Union(branches), _) => branches.iter().any(|branch| fits(branch, value)),
            (Kind::Null, Value::Null)
            | (Kind::Boolean, Value::Bool(_))
            | (Kind::Float | Kind::Double, Value::Number(_))
            | (Kind::String, Value::String(_)) => true,
            (Kind::Int, _) => value.as_i64().is_some_and(|one| i32::try_from(one).is_ok()),
            (Kind::Long { .. }, _) => value.is_i64(),
            // JSON has no other way to write NaN.
            (Kind::Float | Kind::Double, Value::String(text)) => {
                matches!(text.as_str(), "NaN" | "Infinity" | "-Infinity")
            }
            (Kind::Bytes { .. }, Value::String(text)) => is_bytes(text),
            (Kind::Fixed { size, .. }, Value::String(text)) => {
                is_bytes(text) && text.chars().count() as u64 == *size
            }
            (Kind::Enum { symbols, .. }, Value::String(text)) => symbols.contains(text),
            (Kind::Array(item), Value::Array(items)) => items.iter().all(|one| fits(item, one)),
            (Kind::Map(item), Value::Object(items)) => items.values().all(|one| fits(item, one)),
            (Kind::Record(fields), Value::Object(members)) => fields.iter().all(|field| {
                let member = members.get(&field.name);
                member.map_or(field.default.is_some(), |one| fits(&field.node, one))
            }),
            _ => false,
        }
    }
}
