//! One spelling for the values that are equal: as `jsonb`, and in their tags.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::Value;
use super::error::ValueError;

/// The maximum nesting of JSON values that are compared. Each level scans its text again.
pub(super) const JSON_DEPTH_MAX: usize = 32;
/// The identity of JSON `null`. No canonical JSON has white space, so no other value has it.
const JSON_NULL_IDENTITY: &str = r#"{"@json": null}"#;

impl Value {
    /// Returns the value by which rows are grouped. Unlike [`Self::canonical`], it differs for the
    /// bytes `abc` and the string `"YWJj"` of one union, and for JSON `null` and NULL.
    pub(crate) fn identity(self) -> Result<Self, ValueError> {
        if !self.is_distinct_by_tags() {
            return self.canonical();
        }
        if self.is_json_null() {
            return Ok(Self::Json(JSON_NULL_IDENTITY.to_owned()));
        }
        Ok(Self::Json(canonical_json(&self.to_document().into_explicit_json())?))
    }

    /// Whether the value differs from its plain form. Equal numbers are equal in any branch.
    pub(crate) fn is_distinct_by_tags(&self) -> bool {
        matches!(self, Self::Tagged(_)) && !self.plain().is_number()
    }

    /// Returns an object or an array without white space, with sorted members and with its numbers
    /// in their shortest form. Any other value only loses its tags.
    pub(crate) fn canonical(self) -> Result<Self, ValueError> {
        let Self::Json(json) = self.plain() else { return Ok(self.into_plain()) };
        Ok(Self::Json(canonical_json(json)?))
    }
}

pub(crate) fn canonical_json(json: &str) -> Result<String, ValueError> {
    let mut out = Vec::with_capacity(json.len());
    write(json, 0, &mut out).ok_or(ValueError::IncomparableJson(JSON_DEPTH_MAX))?;
    Ok(String::from_utf8(out).expect("JSON is UTF-8"))
}

fn write(json: &str, depth: usize, out: &mut Vec<u8>) -> Option<()> {
    match json.as_bytes().first()? {
        b'[' | b'{' if depth == JSON_DEPTH_MAX => return None,
        b'[' => {
            let items: Vec<&RawValue> = serde_json::from_str(json).ok()?;
            out.push(b'[');
            for (index, item) in items.into_iter().enumerate() {
                out.extend((index > 0).then_some(b','));
                write(item.get(), depth + 1, out)?;
            }
            out.push(b']');
        }
        b'{' => {
            let members: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
            out.push(b'{');
            for (index, (name, member)) in members.into_iter().enumerate() {
                out.extend((index > 0).then_some(b','));
                Value::Text(name).write_json(out);
                out.push(b':');
                write(member.get(), depth + 1, out)?;
            }
            out.push(b'}');
        }
        _ => Value::from_exact_json(json)?.normalized().write_json(out),
    }
    Some(())
}
