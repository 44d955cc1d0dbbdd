//! `DISTINCT` over rows that are never retracted: only the best result of each key is remembered.
//!
//! The state has one row per key, with the best *rank* so far. A rank encodes the values of ORDER
//! BY so that the better result has the lower bytes. A job publishes each result that beats the
//! stored rank. A one-off query stores the result too, and emits only the final one.
//!
//! A result is rejected if its rank differs from the stored one only by the types of two values.

use bytes::Bytes;

use super::expiry::Subject;
use super::rows::failed;
use super::{Mode, Step};
use crate::streams::plan::Distinct;
use crate::streams::results::ResultRow;
use crate::streams::row_error::RowError;
use crate::streams::state::{Section, check_key_length, invert, short_key};
use crate::streams::value::{Value, sort_key};
use crate::wire;

/// A result that competes with its duplicates.
pub(super) struct Candidate {
    /// The same for all duplicates.
    pub(super) key: Vec<u8>,
    /// The lowest rank wins.
    pub(super) rank: Rank,
    pub(super) row: ResultRow,
}

/// The encoded values of ORDER BY.
#[derive(Default)]
pub(super) struct Rank {
    pub(super) bytes: Vec<u8>,
    /// The positions of the bytes that tell the family of each value other than NULL.
    family_positions: Vec<usize>,
}

impl Rank {
    /// For each value, the bytes before it and the byte of its family. Another rank that starts
    /// with the former, but does not continue with the latter, cannot be compared with this one.
    pub(super) fn families(&self) -> impl Iterator<Item = (&[u8], u8)> {
        self.family_positions.iter().map(|at| (&self.bytes[..*at], self.bytes[*at]))
    }

    fn is_mixed_with(&self, other: &[u8]) -> bool {
        self.families().any(|(before, family)| {
            other.starts_with(before) && other.get(before.len()) != Some(&family)
        })
    }
}

/// The best rank so far. A one-off query also keeps the result's sort key and JSON. This is a
/// stored form.
type Seen = (Bytes, Option<(Option<Vec<Value>>, Option<Bytes>)>);

impl Step<'_> {
    pub(super) fn candidate(
        &self,
        distinct: &Distinct,
        values: &[Value],
        row: ResultRow,
    ) -> Result<Candidate, RowError> {
        let mut on = Vec::new();
        for part in &distinct.on {
            on.push(part.identity_for(values, self.root.has_typed_keys, self.env)?);
        }
        let key = short_key(&sort_key(&on));
        let mut rank = Vec::new();
        let mut family_positions = Vec::new();
        for (part, is_descending) in &distinct.order {
            let value = part.value_for(values, self.env)?.canonical()?.sortable()?;
            let start = rank.len();
            // NULL is the largest value in ORDER BY, but the smallest in a key.
            rank.push(u8::from(value == Value::Null));
            if value != Value::Null {
                family_positions.push(rank.len());
            }
            value.write_key(&mut rank);
            if *is_descending {
                invert(&mut rank[start..]);
            }
        }
        if self.mode != Mode::Batch {
            check_key_length(&rank)?;
        }
        Ok(Candidate { key, rank: Rank { bytes: rank, family_positions }, row })
    }

    /// Keeps a result if it is the first of its key, or better than the earlier ones.
    pub(super) fn deduplicate(&mut self, Candidate { key, rank, row }: Candidate) {
        self.touch(|| (key.clone(), Subject::Seen(row.key.clone())));
        let key = Section::Seen.key(&[&key]);
        if let Some((best, _)) = self.state.read::<Seen>(&key) {
            if rank.is_mixed_with(&best) {
                return self
                    .reject_values(failed(RowError::MixedOrder), &row.key.unwrap_or_default());
            }
            if best <= rank.bytes {
                return;
            }
        }
        let mut seen: Seen = (rank.bytes.into(), None);
        match self.mode {
            Mode::Batch => seen.1 = Some((row.key, row.json)),
            Mode::Stream | Mode::Table { .. } => self.publish(row),
        }
        self.state.write(key, &seen);
    }

    /// Emits one of the results that a one-off query has kept. Returns whether there was one.
    pub(super) fn emit_distinct(&mut self) -> bool {
        let Some(key) = self.state.first(Section::Seen) else { return false };
        let seen = self.state.take(&key).and_then(|row| wire::decode::<Seen>(&row).ok());
        if let Some((_, Some((key, json)))) = seen {
            self.publish(ResultRow { key, json, ..ResultRow::default() });
        }
        true
    }
}
