//! The operators `||` and `@>` of `jsonb`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::Charge;
use crate::streams::document::{DocumentWriter, Part};
use crate::streams::encode::Members;
use crate::streams::expression::text::check_size;
use crate::streams::row_error::RowError;
use crate::streams::value::{Value, canonical_json};

/// Merges two objects, in which the right one wins. Any other values are joined as arrays.
pub(super) fn merge(left: &Value, right: &Value) -> Result<Value, RowError> {
    let sides = [left.to_document(), right.to_document()];
    let mut out = DocumentWriter::default();
    if sides.iter().all(|side| side.json().starts_with('{')) {
        let mut members = Members::default();
        for side in &sides {
            members.insert_all(side.root()).map_err(RowError::Json)?;
        }
        members.finish(&mut out);
    } else {
        out.text().push(b'[');
        let all = [parts(sides[0].root())?, parts(sides[1].root())?].concat();
        for (index, element) in all.into_iter().enumerate() {
            out.text().extend((index > 0).then_some(b','));
            out.push(element);
        }
        out.text().push(b']');
    }
    check_size(out.bytes())?;
    Ok(Value::of_container(out.finish()))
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
fn parts(value: Part<'_>) -> Result<Vec<Part<'_>>, RowError> {
    if value.json().starts_with('[') {
        value.items().map_err(RowError::Json)
    } else {
        Ok(vec![value])
    }
}

fn elements(json: &str) -> Result<Vec<&str>, RowError> {
    Ok(parts(Part::plain(json))?.into_iter().map(Part::json).collect())
}

fn parse<'a, T: Deserialize<'a>>(json: &'a str) -> Result<T, RowError> {
    serde_json::from_str(json).map_err(RowError::Json)
}
