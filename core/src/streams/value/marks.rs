//! Marked values: JSON that names its type, where the plain JSON would stand for another value.
//!
//! `{"@branch" :"bytes","@value":"AQI="}` is the branch `bytes` of an Avro union that also has
//! `string`, and [`JSON_NULL`] is the `null` of a `jsonb` column. A mark is part of the JSON, so it
//! survives joins, tables and restarts. A result that only passes a value on keeps the mark. Every
//! computation sees the value inside.
//!
//! The space before the first colon tells a mark from a user's object with the same members. No
//! JSON library writes that spelling, and values pass from topic to topic as their original text.

use serde::de::IgnoredAny;

use super::Value;
use super::error::ValueError;
use crate::streams::row_type::DataType;

/// JSON `null`, as opposed to SQL `NULL`. Messages have a header instead (see `json_nulls`).
pub(crate) const JSON_NULL: &str = r#"{"@branch" :"json","@value":null}"#;

/// Returns the JSON inside a marked value, and any other JSON as it is.
#[must_use]
pub fn unmarked(json: &str) -> &str {
    marked_value(json).unwrap_or(json)
}

fn marked_value(json: &str) -> Option<&str> {
    let (_, rest) = json.strip_prefix(r#"{"@branch" :""#)?.split_once('"')?;
    let inside = rest.strip_prefix(r#","@value":"#)?.strip_suffix('}')?.trim();
    // An object with further members is not a marked value.
    serde_json::from_str::<IgnoredAny>(inside).is_ok().then_some(inside)
}

impl Value {
    /// Returns the value inside, if this one is marked.
    #[inline]
    pub(crate) fn inside_mark(&self) -> Option<Result<Self, ValueError>> {
        let Self::Json(json) = self else { return None };
        Some(Self::read_as(marked_value(json)?, DataType::Any))
    }

    pub(crate) fn is_json_null(&self) -> bool {
        matches!(self, Self::Json(json) if json == JSON_NULL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_branch_with_a_value_is_a_mark() {
        assert_eq!(unmarked(r#"{"@branch" :"map","@value":{"a":1}}"#), r#"{"a":1}"#);
        assert_eq!(unmarked(JSON_NULL), "null");
        for json in ["5", r#"{"@branch" :"R","id":1}"#, r#"{"@branch" :"R","@value":1,"id":{}}"#] {
            assert_eq!(unmarked(json), json);
        }
    }

    #[test]
    fn object_of_a_user_is_no_mark() {
        for json in [
            r#"{"@branch":"json","@value":null}"#,
            r#"{"@branch": "main", "@value": 1}"#,
            r#"{"@branch" : "main", "@value" : 1}"#,
        ] {
            assert_eq!(unmarked(json), json);
        }
    }
}
