//! Join keys that differ only in type, such as `2` and `"2"`.
//!
//! They do not match, and the same comparison fails in WHERE. So a row that lacks a partner only
//! for that reason fails too, instead of counting as unmatched.

use super::Step;
use super::evaluation::FAN_OUT_MAX;
use super::key_collisions::colliding_value;
use super::rows::failed;
use crate::streams::expression::{Expr, Operation};
use crate::streams::family::mixed_error;
use crate::streams::join::{self, Side, SourceRow, TableChange};
use crate::streams::plan::{Column, Join, Source};
use crate::streams::row_error::RowError;
use crate::streams::row_type::DataType;
use crate::streams::state::{Section, successor};
use crate::streams::value::{Value, key_length, sort_key, text_of_key};

/// The bytes of the waiting rows that one row reports, so that the reports fit in its step.
const REPORTED_BYTES_MAX: usize = 64 << 10;
/// The bytes that a report counts in addition to the row's values.
const REPORT_OVERHEAD_BYTES: usize = 512;

/// A key in which one value has the other type.
struct AlikeKey {
    encoded: Vec<u8>,
    own: Value,
    other: Value,
}

impl Step<'_> {
    /// Whether this pipeline has the rows of a join key. A text has the place of the value that
    /// prints like it, so that one pipeline sees both.
    pub(super) fn owns_join_key(&self, key: &[u8]) -> bool {
        if self.share.count == 1 || !self.plan.has_typed_keys {
            return self.share.owns(key);
        }
        let mut united = Vec::with_capacity(key.len());
        let mut rest = key;
        while let Some((part, after)) = key_length(rest).and_then(|end| rest.split_at_checked(end))
        {
            match text_of_key(part).and_then(|text| colliding_value(&text)) {
                Some(value) => value.write_key(&mut united),
                None => united.extend_from_slice(part),
            }
            rest = after;
        }
        self.share.owns(&united)
    }

    /// Fails a row without a partner, if it would have one but for the type of an untyped key.
    pub(super) fn check_key_types(
        &mut self,
        join: &Join,
        side: Side,
        key: &[u8],
        row: &SourceRow,
    ) -> Result<(), RowError> {
        for AlikeKey { encoded, own, other } in self.alike_keys(join, side, key, row)? {
            if join::next_candidate(join.kind, side, &encoded, row.time, &[], &self.state).is_some()
            {
                return Err(mixed_error("JOIN", &own, &other));
            }
        }
        Ok(())
    }

    /// Fails the stored rows of an interval join that lack a partner, and would have this one but
    /// for the type of its key. They keep waiting, but a LEFT JOIN no longer calls them unmatched.
    pub(super) fn report_waiting_rows(
        &mut self,
        join: &Join,
        side: Side,
        key: &[u8],
        row: &SourceRow,
    ) {
        let mut reported_bytes = 0;
        // The row's key has been evaluated before.
        for alike in self.alike_keys(join, side, key, row).unwrap_or_default() {
            let mut from = Vec::new();
            for _ in 0..FAN_OUT_MAX {
                let candidate = |side, time, from| {
                    join::next_candidate(join.kind, side, &alike.encoded, time, from, &self.state)
                };
                let Some((state_key, Ok(waiting))) = candidate(side, row.time, &from) else {
                    break;
                };
                let is_settled =
                    waiting.is_matched || candidate(side.other(), waiting.time, &[]).is_some();
                from = successor(&state_key);
                if is_settled {
                    continue;
                }
                let error = mixed_error("JOIN", &alike.other, &alike.own);
                self.reject_values(failed(error), &waiting.values);
                reported_bytes += REPORT_OVERHEAD_BYTES;
                reported_bytes += waiting.values.iter().map(Value::bytes).sum::<usize>();
                self.state.write(state_key, &SourceRow { is_matched: true, ..waiting });
                if reported_bytes > REPORTED_BYTES_MAX {
                    return;
                }
            }
        }
    }

    /// Joins the left rows again that fail, or no longer do, because a right row has come or gone.
    pub(super) fn refresh_alike_keys(
        &mut self,
        join: &Join,
        new: Option<(&[u8], &SourceRow)>,
        change: &TableChange,
    ) {
        let Some(first_key) = change.keys.first() else { return };
        let removed: Option<SourceRow> =
            change.removed.as_ref().and_then(|row| self.state.decode(row));
        for (key, row) in removed.iter().map(|row| (&first_key[..], row)).chain(new) {
            // The key of a stored row has been evaluated before.
            for alike in self.alike_keys(join, Side::Right, key, row).unwrap_or_default() {
                self.schedule_refresh(&alike.encoded);
            }
        }
    }

    /// Returns the keys that print like that of a row, and that the other side may have.
    fn alike_keys(
        &mut self,
        join: &Join,
        side: Side,
        encoded_key: &[u8],
        row: &SourceRow,
    ) -> Result<Vec<AlikeKey>, RowError> {
        let plan = self.plan;
        let (parts, source, partners) = match side {
            Side::Left => (&join.left_key, &plan.source, Section::Right),
            Side::Right => (&join.right_key, &join.source, Section::Left),
        };
        // Many rows have no partner, and the keys of most joins have one part and one type. Those
        // rows must not cost a second read of the state.
        let is_first_alike =
            parts.is_empty() || !self.state.may_have_other_family(partners, encoded_key);
        let mut suspects = (usize::from(is_first_alike)..parts.len())
            .filter(|index| !has_one_type(&parts[*index], source))
            .peekable();
        let mut found = Vec::new();
        if suspects.peek().is_none() {
            return Ok(found);
        }
        let mut key = Vec::new();
        for part in parts {
            key.push(part.value_for(&row.values, self.env)?.canonical()?);
        }
        for index in suspects {
            let other = match &key[index] {
                Value::Text(text) => colliding_value(text),
                value => Some(Value::Text(value.clone().normalized().to_text())),
            };
            let Some(other) = other else { continue };
            let mut alike = key.clone();
            let own = std::mem::replace(&mut alike[index], other.clone());
            found.push(AlikeKey { encoded: sort_key(&alike), own, other });
        }
        Ok(found)
    }
}

/// Whether a part of a join key is a cast, or a column with a type.
fn has_one_type(part: &Expr, source: &Source) -> bool {
    let is_fixed =
        |own: DataType| !matches!(own, DataType::Any | DataType::Json | DataType::Payload);
    if let Expr::Column(index) = part {
        let column = source.columns.get(*index as usize);
        return matches!(column, Some(Column::Typed(field)) if is_fixed(field.data_type));
    }
    matches!(part, Expr::Typed(Operation::Cast(target), _) if is_fixed(*target))
}
