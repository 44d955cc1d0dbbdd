//! The distinct values of an aggregate's argument, one row of the state for each. They give
//! `COUNT(DISTINCT)`, and the next `MIN` or `MAX` when the current one is retracted.
//!
//! `COUNT(DISTINCT)` has such rows except in sessions, one-off queries and plans without the
//! flag `is_revised`, where the group holds a set. `MIN` and `MAX` need them only over an input
//! with updates and deletes. The keys for `MAX` are inverted, so that a forward seek finds the next
//! value.

use crate::streams::accumulator::{Accumulator, Sign};
use crate::streams::family::Family;
use crate::streams::row_error::RowError;
use crate::streams::state::{Section, State, invert, time_key};
use crate::streams::value::Value;

/// The prefix of the values of a group. Those of a closed window come first in their section.
pub(super) fn group_prefix(key: &[u8], window_end: i64) -> Vec<u8> {
    Section::Value.key(&[&time_key(window_end), key])
}

/// Counts a value of `COUNT(DISTINCT)` that is never retracted, so a repeat writes nothing.
pub(super) fn insert(count: &mut i64, mut key: Vec<u8>, value: &Value, state: &mut State<'_>) {
    value.write_key(&mut key);
    if state.get(&key).is_none() {
        state.write(key, &());
        *count += 1;
    }
}

/// Changes the number of rows that have a value, and with it the accumulator. Returns what
/// [`Accumulator::update`] does.
pub(super) fn update(
    accumulator: &mut Accumulator,
    prefix: &[u8],
    value: &Value,
    sign: Sign,
    state: &mut State<'_>,
) -> Option<RowError> {
    let mut key = prefix.to_vec();
    value.write_key(&mut key);
    // The state is read only forwards, so the best value comes first.
    if matches!(accumulator, Accumulator::Max(_)) {
        invert(&mut key[prefix.len()..]);
    }
    let before = state.read::<(i64, Value)>(&key).map_or(0, |(rows, _)| rows);
    let after = before + sign as i64;
    // Only `MIN` and `MAX` read a value back, so a count does not store it.
    let is_count = matches!(accumulator, Accumulator::DistinctCount(_));
    if after > 0 {
        state.write(key.clone(), &(after, if is_count { &Value::Null } else { value }));
    } else {
        state.delete(&key);
    }
    if let Accumulator::DistinctCount(count) = accumulator {
        *count += i64::from(after > 0) - i64::from(before > 0);
    } else if sign == Sign::Add {
        let left_out = accumulator.update(value, sign)?;
        find_best(accumulator, prefix, state);
        return Some(left_out);
    } else if let Accumulator::Min(best) | Accumulator::Max(best) = accumulator
        && after == 0
        && best.total_cmp(value).is_eq()
    {
        // The last row with the best value is gone. The next key holds the second best.
        let next = state.seek(prefix, &key).and_then(|(_, row)| state.decode(&row));
        *best = next.map_or(Value::Null, |(_, next): (i64, Value)| next);
        if Family::of(best) != Family::of(value) {
            find_best(accumulator, prefix, state);
        }
    }
    None
}

/// Gives `MIN` or `MAX` the best stored value of each family. The first byte of a value's key tells
/// its family.
fn find_best(accumulator: &mut Accumulator, prefix: &[u8], state: &State<'_>) {
    let mut from = prefix.to_vec();
    while let Some((key, row)) = state.seek(prefix, &from) {
        if let Some((_, value)) = state.decode::<(i64, Value)>(&row) {
            // Values of different families were reported when they arrived.
            accumulator.update(&value, Sign::Add);
        }
        let Some(next) = key[prefix.len()].checked_add(1) else { return };
        from = [prefix, &[next]].concat();
    }
}
