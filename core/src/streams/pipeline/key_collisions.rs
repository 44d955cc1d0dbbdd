//! Keeps apart the message keys of a table's rows whose keys print alike, such as `2` and `"2"`.
//! The text has a suffix only while the other value has a row, so keys of one type stay plain.

use bytes::Bytes;
use serde::de::IgnoredAny;

use super::Step;
use crate::streams::results::{ResultRow, table_row};
use crate::streams::row_type::DataType;
use crate::streams::state::Section;
use crate::streams::value::{Value, sort_key};

const SUFFIX: &str = "::text";

impl Step<'_> {
    /// Several values are written as JSON, which tells their types apart.
    pub(super) fn can_keys_collide(&self) -> bool {
        self.is_revised && self.mode.is_table() && self.plan.key.len() == 1
    }

    /// Emits a change of a table. `is_new` says that its key had no row.
    pub(super) fn emit_change(&mut self, mut row: ResultRow, is_new: bool) {
        if !self.can_keys_collide() {
            return self.output.push(row, &mut self.progress.counters);
        }
        match row.key.as_deref_mut() {
            Some([Value::Text(text)]) => {
                // Text that already looks like a key with the suffix gets another.
                let is_taken = colliding_value(text.trim_end_matches(SUFFIX))
                    .is_some_and(|other| text.ends_with(SUFFIX) || self.row_at(other).is_some());
                if is_taken {
                    text.push_str(SUFFIX);
                }
            }
            Some([value]) if is_new || row.json.is_none() => {
                let text = value.clone().normalized().to_text();
                if let Some(json) = self.row_at(Value::Text(text.clone()))
                    && colliding_value(&text).is_some()
                {
                    // The text's row leaves the plain key, or returns to it.
                    let key = Some(vec![Value::Text(text + SUFFIX)]);
                    let mut moved =
                        ResultRow { key, timestamp: row.timestamp, ..ResultRow::default() };
                    let holder = if is_new { &mut moved } else { &mut row };
                    holder.json = Some(json);
                    self.output.push(moved, &mut self.progress.counters);
                }
            }
            _ => {}
        }
        self.output.push(row, &mut self.progress.counters);
    }

    fn row_at(&self, key: Value) -> Option<Bytes> {
        table_row(&self.state.get(&Section::Table.key(&[&sort_key(&[key])]))?)
    }
}

/// The boolean, number, object or array whose message key is this text.
pub(super) fn colliding_value(text: &str) -> Option<Value> {
    if !matches!(text.as_bytes(), b"true" | b"false" | [b'-' | b'0'..=b'9' | b'[' | b'{', ..]) {
        return None;
    }
    serde_json::from_str::<IgnoredAny>(text).ok()?;
    let value = Value::read_as(text, DataType::Any).ok()?.canonical().ok()?.normalized();
    (value.to_text() == text).then_some(value)
}
