//! Turns a result row into a JSON object, and its key into a message key.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::document::{Document, DocumentWriter, Part};
use super::extensions::Environment;
use super::limit_error::LimitError;
use super::plan::Selected;
use super::row_error::RowError;
use super::value::Value;

/// Evaluates a SELECT list, and returns a packed JSON object on one line, of at most `bytes_max`
/// bytes.
pub(super) fn write_row(
    select: &[Selected],
    row: &[Value],
    bytes_max: usize,
    env: &Environment<'_>,
) -> Result<Bytes, RowError> {
    let object = |index: &u32| {
        row.get(*index as usize).and_then(Value::container).unwrap_or(Part::plain("{}"))
    };
    let check = |out: &DocumentWriter| {
        if out.bytes() > bytes_max {
            return Err(RowError::Limit(LimitError::ResultRow { bytes_max }));
        }
        Ok(())
    };
    let mut out = DocumentWriter::with_capacity(128);
    if let [Selected::AllFields(index)] = select {
        out.push(object(index));
        return check(&out).map(|()| out.pack().into());
    }
    // The names of a list without `*` differ, so they need no lookup.
    let has_star = select.iter().any(|item| matches!(item, Selected::AllFields(_)));
    let mut members = Members::default();
    for item in select {
        match item {
            Selected::Named(name, expr) if has_star => {
                members.insert(name.clone(), expr.result_for(row, env)?.to_document());
            }
            Selected::Named(name, expr) => {
                write_name(name, out.text());
                expr.result_for(row, env)?.write_to(&mut out);
            }
            Selected::AllFields(index) => {
                members.insert_all(object(index)).map_err(RowError::Json)?;
            }
        }
        check(&out)?;
    }
    members.finish(&mut out);
    check(&out).map(|()| out.pack().into())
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
        value.write_json(&mut out);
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
pub(super) struct Members<'a> {
    in_order: Vec<(String, Document<'a>)>,
    positions: BTreeMap<String, usize>,
}

impl<'a> Members<'a> {
    pub(super) fn insert(&mut self, name: String, value: Document<'a>) {
        let position = *self.positions.entry(name.clone()).or_insert(self.in_order.len());
        match self.in_order.get_mut(position) {
            Some((_, old)) => *old = value,
            None => self.in_order.push((name, value)),
        }
    }

    /// Inserts the members of an object.
    pub(super) fn insert_all(&mut self, object: Part<'a>) -> serde_json::Result<()> {
        for (name, value) in object.members::<Vec<_>>()? {
            self.insert(name, value.into());
        }
        Ok(())
    }

    pub(super) fn rename(&mut self, old: &str, new: &str) {
        if let Some(position) = self.positions.remove(old) {
            self.in_order[position].0 = new.to_owned();
            self.positions.insert(new.to_owned(), position);
        }
    }

    pub(super) fn to_value(&self) -> Value {
        let mut out = DocumentWriter::default();
        self.finish(&mut out);
        Value::of_container(out.finish())
    }

    /// Appends the members to the object that `out` holds the start of, if any, and closes it.
    pub(super) fn finish(&self, out: &mut DocumentWriter) {
        for (name, value) in &self.in_order {
            write_name(name, out.text());
            out.push(value.root());
        }
        let end: &[u8] = if out.position() == 0 { b"{}" } else { b"}" };
        out.text().extend_from_slice(end);
    }
}
