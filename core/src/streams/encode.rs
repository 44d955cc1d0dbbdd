//! Turns a result row into a JSON object, and its key into a message key.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::Deserializer as _;
use serde::de::{MapAccess, Visitor};
use serde_json::value::RawValue;

use super::extensions::Environment;
use super::limit_error::LimitError;
use super::plan::Selected;
use super::row_error::RowError;
use super::value::{Value, write_one_line};

/// Evaluates a SELECT list, and returns a JSON object on one line, of at most `bytes_max` bytes.
pub(super) fn write_row(
    select: &[Selected],
    row: &[Value],
    bytes_max: usize,
    env: &Environment<'_>,
) -> Result<Bytes, RowError> {
    let object = |index: &u32| {
        if let Some(Value::Json(json)) = row.get(*index as usize) { json.as_str() } else { "{}" }
    };
    let check = |out: &[u8]| {
        if out.len() > bytes_max {
            return Err(RowError::Limit(LimitError::ResultRow { bytes_max }));
        }
        Ok(())
    };
    let mut out = Vec::with_capacity(128);
    if let [Selected::AllFields(index)] = select {
        write_one_line(object(index), &mut out);
        return check(&out).map(|()| out.into());
    }
    // The names of a list without `*` differ, so they need no lookup.
    let has_star = select.iter().any(|item| matches!(item, Selected::AllFields(_)));
    let mut members = Members::default();
    for item in select {
        match item {
            Selected::Named(name, expr) if has_star => {
                let mut value = Vec::new();
                expr.result_for(row, env)?.write_json(&mut value);
                members.insert(name.clone(), value);
            }
            Selected::Named(name, expr) => {
                write_name(name, &mut out);
                expr.result_for(row, env)?.write_json(&mut out);
            }
            Selected::AllFields(index) => {
                let mut parser = serde_json::Deserializer::from_str(object(index));
                parser.deserialize_map(&mut members).map_err(RowError::Json)?;
            }
        }
        check(&out)?;
    }
    members.finish(&mut out);
    check(&out).map(|()| out.into())
}

/// Returns the message key of a result: one value as its text, and several as a JSON array.
pub(super) fn message_key(key: &[Value]) -> Bytes {
    if let [only] = key { only.to_text().into() } else { json_array(key) }
}

/// Adds quotes to the text `null`, whose message key would be that of NULL, also if it has some.
pub(super) fn quote_null_text(key: &mut [Value]) {
    if let [Value::Text(text)] = key
        && text.trim_matches('"') == "null"
    {
        *text = format!("\"{text}\"");
    }
}

pub(super) fn json_array(values: &[Value]) -> Bytes {
    let mut out = vec![b'['];
    for (index, value) in values.iter().enumerate() {
        out.extend((index > 0).then_some(b','));
        // An error row has no header that could list a JSON `null`.
        if value.is_json_null() {
            out.extend_from_slice(b"null");
        } else {
            value.write_json(&mut out);
        }
    }
    out.push(b']');
    out.into()
}

fn write_name(name: &str, out: &mut Vec<u8>) {
    out.push(if out.is_empty() { b'{' } else { b',' });
    serde_json::to_writer(&mut *out, name).expect("writing to memory does not fail");
    out.push(b':');
}

/// The members of an object, where a repeated name replaces the earlier value.
#[derive(Default)]
pub(super) struct Members {
    in_order: Vec<(String, Vec<u8>)>,
    positions: BTreeMap<String, usize>,
}

impl Members {
    pub(super) fn of(object: &str) -> serde_json::Result<Self> {
        let mut members = Self::default();
        serde_json::Deserializer::from_str(object).deserialize_map(&mut members)?;
        Ok(members)
    }

    pub(super) fn to_json(&self) -> String {
        let mut out = Vec::new();
        self.finish(&mut out);
        String::from_utf8(out).expect("JSON is UTF-8")
    }

    /// Appends the members to an object, and closes it.
    fn finish(&self, out: &mut Vec<u8>) {
        for (name, value) in &self.in_order {
            write_name(name, out);
            out.extend_from_slice(value);
        }
        out.extend_from_slice(if out.is_empty() { b"{}" } else { b"}" });
    }

    pub(super) fn get(&self, name: &str) -> Option<&[u8]> {
        self.positions.get(name).map(|position| self.in_order[*position].1.as_slice())
    }

    /// The names of the members that have this JSON.
    pub(super) fn names_with(&self, json: &[u8]) -> Vec<String> {
        let found = self.in_order.iter().filter(|(_, own)| own == json);
        found.map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn rename(&mut self, old: &str, new: &str) {
        if let Some(position) = self.positions.remove(old) {
            self.in_order[position].0 = new.to_owned();
            self.positions.insert(new.to_owned(), position);
        }
    }

    pub(super) fn insert(&mut self, name: String, json: Vec<u8>) {
        let position = *self.positions.entry(name.clone()).or_insert(self.in_order.len());
        match self.in_order.get_mut(position) {
            Some((_, old)) => *old = json,
            None => self.in_order.push((name, json)),
        }
    }
}

impl<'de> Visitor<'de> for &mut Members {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            let mut json = Vec::new();
            write_one_line(value.get(), &mut json);
            self.insert(name, json);
        }
        Ok(())
    }
}
