//! The stored sides of interval joins and stream-table joins.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::extensions::Environment;
use super::limit_error::LimitError;
use super::plan::{Join, JoinKind};
use super::row_error::RowError;
use super::state::{KEY_BYTES_MAX, Section, State, bounded_key, read_time, time_key};
use super::value::Value;
use crate::wire;
use crate::zoo::is_planted;

/// One of the two sources of a plan. This is a stored form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Side {
    Left,
    Right,
}

/// A row of one source. This is a stored form: add no fields.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SourceRow {
    pub(super) values: Vec<Value>,
    pub(super) time: i64,
    pub(super) message_key: Option<Bytes>,
    pub(super) partition: u32,
    /// Whether a left row of a LEFT JOIN has met a right one.
    pub(super) is_matched: bool,
}

impl Side {
    pub(super) fn other(self) -> Self {
        if self == Self::Left { Self::Right } else { Self::Left }
    }
}

/// Returns a row's join key; `None` if it contains NULL, and so matches nothing.
pub(super) fn key_of(
    join: &Join,
    side: Side,
    row: &[Value],
    is_revised: bool,
    env: &Environment<'_>,
) -> Result<Option<Vec<u8>>, RowError> {
    let parts = if side == Side::Left { &join.left_key } else { &join.right_key };
    let mut values = Vec::new();
    for part in parts {
        let value = part.value_for(row, env)?;
        values.push(if is_revised { value.canonical()? } else { value });
    }
    if values.contains(&Value::Null) { Ok(None) } else { bounded_key(&values).map(Some) }
}

/// Returns the first stored row that a new row of `side` can meet, and whose state key is not below
/// `from`. Also returns that key.
pub(super) fn next_candidate(
    kind: JoinKind,
    side: Side,
    key: &[u8],
    time: i64,
    from: &[u8],
    state: &State<'_>,
) -> Option<(Bytes, Result<SourceRow, RowError>)> {
    let section = if side == Side::Left { Section::Right } else { Section::Left };
    let prefix = section.key(&[key]);
    let times = match (kind, side) {
        (JoinKind::Table, _) => None,
        (JoinKind::Interval { lower, upper }, Side::Left) => Some((time + lower, time + upper)),
        (JoinKind::Interval { lower, upper }, Side::Right) => Some((time - upper, time - lower)),
    };
    let first = times.map_or(Vec::new(), |(first, _)| section.key(&[key, &time_key(first)]));
    let (key, value) = state.seek(&prefix, from.max(first.as_slice()))?;
    if times.is_some_and(|(_, last)| read_time(&key[prefix.len()..]) > Some(last)) {
        return None;
    }
    Some((key, state.try_decode(&value).map_err(RowError::DamagedState)))
}

/// Keeps a row of an interval join for as long as a row that is not late can meet it. `arrival` is
/// unique to the row.
pub(super) fn store(
    lower: i64,
    upper: i64,
    side: Side,
    key: &[u8],
    arrival: u64,
    row: &SourceRow,
    state: &mut State<'_>,
) {
    let (section, last_partner) = match side {
        Side::Left => (Section::Left, row.time + upper),
        Side::Right if is_planted("right-join-row-expires-by-upper") => {
            (Section::Right, row.time + upper)
        }
        Side::Right => (Section::Right, row.time - lower),
    };
    let key = section.key(&[key, &time_key(row.time), &arrival.to_be_bytes()]);
    state.write(Section::JoinExpiry.key(&[&time_key(last_partner + 1), &key]), &());
    state.write(key, row);
}

/// Removes one row of an interval join that has expired at the watermark.
pub(super) fn expire_one(
    watermark: i64,
    state: &mut State<'_>,
) -> Option<(Side, Option<SourceRow>)> {
    let (_, entry) = state.due(Section::JoinExpiry, watermark)?;
    state.delete(&entry);
    let key = &entry[1 + size_of::<i64>()..];
    let side = if key.first() == Some(&(Section::Left as u8)) { Side::Left } else { Side::Right };
    Some((side, state.take(key).and_then(|row| state.decode(&row))))
}

/// The effect of a message on a joined table.
#[derive(Default)]
pub(super) struct TableChange {
    /// The join keys whose rows have changed.
    pub(super) keys: Vec<Bytes>,
    /// The encoded row that has left the first of those keys.
    pub(super) removed: Option<Bytes>,
}

/// Replaces the row that a joined table has for a message key, or removes it.
pub(super) fn update_table(
    message_key: Option<&[u8]>,
    new: Option<(&[u8], &SourceRow)>,
    state: &mut State<'_>,
) -> Result<TableChange, RowError> {
    let message_key = message_key.ok_or(RowError::JoinedRowWithoutKey)?;
    if message_key.len() > KEY_BYTES_MAX {
        return Err(LimitError::MessageKey { bytes_max: KEY_BYTES_MAX }.into());
    }
    let index = Section::JoinKey.key(&[message_key]);
    let new = new.map(|(key, row)| {
        (
            Bytes::from(Section::Right.key(&[key, message_key])),
            Bytes::copy_from_slice(&wire::encode(row)),
        )
    });
    if new.as_ref().is_some_and(|(key, row)| state.get(key).as_ref() == Some(row)) {
        return Ok(TableChange::default());
    }
    let old_key = state.take(&index).filter(|old| new.as_ref().is_none_or(|(key, _)| key != old));
    let removed = old_key.as_ref().and_then(|key| state.take(key));
    let mut changed = Vec::from_iter(old_key);
    if let Some((key, row)) = new {
        state.put(key.clone(), row);
        state.put(index, key.clone());
        changed.push(key);
    }
    let keys = changed.iter().map(|key| key.slice(1..key.len() - message_key.len())).collect();
    Ok(TableChange { keys, removed })
}
