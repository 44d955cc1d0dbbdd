//! The order that objects and arrays have as `jsonb`.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::Value;
use super::canonical::JSON_DEPTH_MAX;
use super::error::ValueError;

/// Ends the prefix of a sortable value. No JSON text has it.
const SEPARATOR: char = '\0';
/// The first bytes of a string, a number, a boolean, an array and an object, in their order.
const TAGS: [&[u8]; 5] = [b"\"", b"-0123456789", b"ft", b"[", b"{"];

impl Value {
    /// Gives an object or an array a prefix by which its text sorts as `jsonb`. The result is only
    /// for comparing, and for [`Self::without_sort_prefix`]. This is a stored form.
    pub(crate) fn sortable(self) -> Result<Self, ValueError> {
        if let Self::Tagged(tagged) = &self {
            return Ok(tagged.with_value(self.plain().clone().sortable()?));
        }
        let Self::Json(json) = &self else { return Ok(self) };
        let mut key = Vec::new();
        write(json, 0, &mut key).ok_or(ValueError::IncomparableJson(JSON_DEPTH_MAX))?;
        let prefix: String = key.into_iter().map(char::from).collect();
        Ok(Self::Json(format!("{prefix}{SEPARATOR}{json}")))
    }

    /// Reverses [`Self::sortable`].
    pub(crate) fn without_sort_prefix(&self) -> Self {
        if let Self::Tagged(tagged) = self {
            return tagged.with_value(self.plain().without_sort_prefix());
        }
        if let Self::Json(text) = self
            && let Some((_, json)) = text.rsplit_once(SEPARATOR)
        {
            return Self::Json(json.to_owned());
        }
        self.clone()
    }
}

fn write(json: &str, depth: usize, out: &mut Vec<u8>) -> Option<()> {
    let first = json.as_bytes().first()?;
    out.push(TAGS.iter().position(|tag| tag.contains(first)).map_or(0, |rank| rank as u8 + 1));
    match first {
        b'[' | b'{' if depth == JSON_DEPTH_MAX => return None,
        b'[' => {
            let items: Vec<&RawValue> = serde_json::from_str(json).ok()?;
            out.extend((items.len() as u32).to_be_bytes());
            for item in items {
                write(item.get(), depth + 1, out)?;
            }
        }
        b'{' => {
            let members: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
            let mut members: Vec<_> = members.into_iter().collect();
            members.sort_by_key(|(name, _)| name.len());
            out.extend((members.len() as u32).to_be_bytes());
            for (name, value) in members {
                Value::Text(name).write_key(out);
                write(value.get(), depth + 1, out)?;
            }
        }
        _ => Value::from_exact_json(json)?.write_key(out),
    }
    Some(())
}
