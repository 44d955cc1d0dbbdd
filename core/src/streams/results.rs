//! The output of a pipeline: result rows, rejected rows, and the table that keeps the results.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::decode::InputMessage;
use super::document::{Headers, row_message};
use super::encode::message_key;
use super::state::{Section, State, time_key};
use super::value::{Value, sort_key};
use crate::wire;

/// The maximum size of a result in bytes, unless its topic has a lower limit.
pub(crate) const RESULT_BYTES_MAX: usize = 1 << 20;
/// The bytes that a message counts in addition to its key and payload.
const MESSAGE_OVERHEAD_BYTES: usize = 64;
/// The byte between a table's row and its trailer, which is its group or its key. No UTF-8 has it.
const TRAILER_SEPARATOR: u8 = 0xFF;

/// The numbers of rows that a pipeline has handled. This is a stored form: add no fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// The input messages.
    pub rows_in: u64,
    /// The results.
    pub rows_out: u64,
    /// The rows that arrived after the watermark had passed them.
    pub rows_late: u64,
    /// The rows that could not be decoded or evaluated.
    pub rows_failed: u64,
}

/// A result.
#[derive(Debug, Default)]
pub(crate) struct ResultRow {
    /// The values of the plan's key; `None` keeps the key of the input message.
    pub(super) key: Option<Vec<Value>>,
    pub(super) input_key: Option<Bytes>,
    /// The partition of the input message.
    pub(crate) input_partition: u32,
    /// The JSON object; `None` deletes the key from a table. It is a packed document until the
    /// result is output, and then the payload of its message.
    pub(crate) json: Option<Bytes>,
    /// The headers that describe the payload's tags. They are set once the result is output.
    pub(crate) headers: Headers,
    pub(super) window_end: Option<i64>,
    /// The `_timestamp` that the result takes over from its input message.
    pub(crate) timestamp: Option<i64>,
}

/// The reason why a row has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    Late,
    Undecodable,
    Failed,
}

/// A row for the errors topic.
#[derive(Debug)]
pub(crate) struct Rejected {
    pub(crate) reason: Reason,
    pub(crate) error: String,
    /// Whether the row exceeds one of Sprawl's limits, instead of being wrong itself.
    pub(crate) exceeds_limit: bool,
    /// The message, unless the error arose later, as when a window closed.
    pub(crate) input: Option<InputMessage>,
    /// Otherwise the values of the row, as a JSON array.
    pub(crate) values: Option<Bytes>,
}

/// The output that has not been taken yet.
#[derive(Debug, Default)]
pub(crate) struct Output {
    pub(crate) results: Vec<ResultRow>,
    pub(crate) rejected: Vec<Rejected>,
    pub(super) bytes: usize,
}

impl Reason {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Late => "late",
            Self::Undecodable => "undecodable",
            Self::Failed => "failed",
        }
    }
}

impl ResultRow {
    /// The key of the result's message.
    pub(crate) fn message_key(&self) -> Option<Bytes> {
        let Some(key) = &self.key else { return self.input_key.clone() };
        Some(message_key(&key.iter().cloned().map(Value::normalized).collect::<Vec<_>>()))
    }

    /// The key of the result in a table.
    pub(super) fn table_key(&self) -> Vec<u8> {
        sort_key(self.key.as_deref().unwrap_or_default())
    }

    pub(super) fn bytes(&self) -> usize {
        let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let key: usize = self.key.iter().flatten().map(Value::bytes).sum();
        let headers: usize = self.headers.iter().map(|(name, value)| name.len() + len(value)).sum();
        key + len(&self.input_key) + len(&self.json) + headers + MESSAGE_OVERHEAD_BYTES
    }

    /// Writes the result to the table. If that changes it, returns whether the key is new.
    /// With `has_groups`, the trailers of the table's rows are groups instead of keys.
    pub(super) fn store(&mut self, has_groups: bool, state: &mut State<'_>) -> Option<bool> {
        let key = Section::Table.key(&[&self.table_key()]);
        let stored = state.get(&key);
        let old = stored.as_ref().and_then(table_row);
        if old == self.json {
            return None;
        }
        if let Some(end) = self.window_end {
            state.write(Section::TableExpiry.key(&[&time_key(end), &key]), &());
        }
        // Equal times can be written differently, and a row must keep its message key.
        let first_key = stored
            .as_deref()
            .and_then(trailer)
            .filter(|_| !has_groups)
            .and_then(|key| state.decode::<Vec<Value>>(key));
        self.key = first_key.or(self.key.take());
        let values = self.key.as_deref().unwrap_or_default();
        let is_time = |value: &Value| {
            matches!(value, Value::Date(_) | Value::Timestamp(_) | Value::Interval(_))
        };
        match &self.json {
            Some(json) if values.iter().any(is_time) => {
                state.put(key, with_trailer(Some(&json[..]), &values))
            }
            Some(json) => state.put(key, Bytes::copy_from_slice(json)),
            None => state.delete(&key),
        }
        Some(old.is_none())
    }
}

/// Returns the packed row in a value of [`Section::Table`]; `None` for a group that has no result.
pub(crate) fn table_row(stored: &Bytes) -> Option<Bytes> {
    let end = stored.iter().position(|byte| *byte == TRAILER_SEPARATOR).unwrap_or(stored.len());
    (end > 0).then(|| stored.slice(..end))
}

/// Returns the encoded trailer in a value of [`Section::Table`].
pub(super) fn trailer(stored: &[u8]) -> Option<&[u8]> {
    stored.splitn(2, |byte| *byte == TRAILER_SEPARATOR).nth(1)
}

/// Encodes a result and a trailer as one value of [`Section::Table`].
pub(super) fn with_trailer(json: Option<&[u8]>, trailer: &impl Serialize) -> Bytes {
    [json.unwrap_or_default(), &[TRAILER_SEPARATOR], &wire::encode(trailer)].concat().into()
}

/// Removes from the table one window that ended at or before `time`. Returns whether there was one.
pub(super) fn expire_table_row(time: i64, state: &mut State<'_>) -> bool {
    let Some((_, entry)) = state.due(Section::TableExpiry, time) else { return false };
    state.delete(&entry);
    state.delete(&entry[1 + size_of::<i64>()..]);
    true
}

impl Output {
    /// Whether a row was rejected because it exceeds a limit.
    pub(crate) fn exceeds_limit(&self) -> bool {
        self.rejected.iter().any(|row| row.exceeds_limit)
    }

    pub(super) fn push(&mut self, mut row: ResultRow, counters: &mut Counters) {
        if let Some((payload, headers)) = row.json.take().map(row_message) {
            row.json = Some(payload);
            row.headers = headers;
        }
        counters.rows_out += 1;
        self.bytes += row.bytes();
        self.results.push(row);
    }

    pub(super) fn reject(&mut self, row: Rejected, counters: &mut Counters) {
        match row.reason {
            Reason::Late => counters.rows_late += 1,
            Reason::Undecodable | Reason::Failed => counters.rows_failed += 1,
        }
        let original = row.input.as_ref().map_or(0, |input| input.message.bytes());
        let values = row.values.as_ref().map_or(0, Bytes::len);
        self.bytes += original + values + row.error.len() + 8 * MESSAGE_OVERHEAD_BYTES;
        self.rejected.push(row);
    }

    pub(super) fn len(&self) -> usize {
        self.results.len() + self.rejected.len()
    }
}
