//! The operators `||` and `@>` of `jsonb`.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer as _};
use serde_json::value::RawValue;

use super::Charge;
use crate::streams::encode::Members;
use crate::streams::expression::text::check_size;
use crate::streams::row_error::RowError;
use crate::streams::value::{Value, canonical_json};

/// Merges two objects, in which the right one wins. Any other values are joined as arrays.
pub(super) fn merge(left: &Value, right: &Value) -> Result<Value, RowError> {
    let left = left.to_json();
    let right = right.to_json();
    let merged = if left.starts_with('{') && right.starts_with('{') {
        let mut members = Members::default();
        for object in [&left, &right] {
            let mut parser = serde_json::Deserializer::from_str(object);
            parser.deserialize_map(&mut members).map_err(RowError::Json)?;
        }
        members.to_json()
    } else {
        format!("[{}]", [elements(&left)?, elements(&right)?].concat().join(","))
    };
    check_size(merged.len())?;
    Ok(Value::Json(merged))
}

/// Whether the left value has all members or elements of the right one.
pub(super) fn contains(left: &Value, right: &Value, charge: Charge<'_>) -> Result<bool, RowError> {
    // Equal scalars then have equal text, and the depth is bounded.
    let whole = canonical_json(&left.to_json())?;
    let part = canonical_json(&right.to_json())?;
    // Only the outermost array contains a scalar.
    if !matches!(right, Value::Json(_)) {
        return Ok(elements(&whole)?.contains(&part.as_str()));
    }
    has_part(&whole, &part, charge)
}

fn has_part(whole: &str, part: &str, charge: Charge<'_>) -> Result<bool, RowError> {
    charge(whole.len() + part.len())?;
    if whole.starts_with('{') && part.starts_with('{') {
        let members: BTreeMap<String, &RawValue> = parse(whole)?;
        for (name, wanted) in parse::<BTreeMap<String, &RawValue>>(part)? {
            let Some(member) = members.get(&name) else { return Ok(false) };
            if !has_part(member.get(), wanted.get(), charge)? {
                return Ok(false);
            }
        }
        return Ok(true);
    }
    if whole.starts_with('[') && part.starts_with('[') {
        let all = elements(whole)?;
        'parts: for wanted in elements(part)? {
            for element in &all {
                if has_part(element, wanted, charge)? {
                    continue 'parts;
                }
            }
            return Ok(false);
        }
        return Ok(true);
    }
    Ok(whole == part)
}

/// The elements of an array. Any other value is its own only element.
fn elements(json: &str) -> Result<Vec<&str>, RowError> {
    if !json.starts_with('[') {
        return Ok(vec![json]);
    }
    Ok(parse::<Vec<&RawValue>>(json)?.into_iter().map(RawValue::get).collect())
}

fn parse<'a, T: Deserialize<'a>>(json: &'a str) -> Result<T, RowError> {
    serde_json::from_str(json).map_err(RowError::Json)
}
