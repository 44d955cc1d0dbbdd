//! Joins a row over several steps, if its matches do not fit in one (rule F2c).
//!
//! Until the row is done, the pipeline takes no input, closes no window and expires nothing. The
//! row therefore has the results that it would have had in one step.
//!
//! # F2c. A row with many matches is joined over several steps
//!
//! The row is stored with a cursor.
//!
//! *Without it:* the customer with the most orders leaves the result.

use serde::{Deserialize, Serialize};

use super::Step;
use super::joins::Matches;
use super::rows::failed;
use crate::marks::rare_branch;
use crate::streams::join::{self, Side, SourceRow};
use crate::streams::plan::Join;
use crate::streams::state::{Section, successor};

/// A row whose join has begun. This is a stored form: add no fields.
#[derive(Debug, Serialize, Deserialize)]
struct Deferred {
    row: DeferredRow,
    /// The key from which its matches are yet to be handled.
    from: Vec<u8>,
    /// The watermark before the row, and the `_timestamp` of its message.
    watermark: i64,
    timestamp: Option<i64>,
}

/// This is a stored form: append new variants at the end.
#[derive(Debug, Serialize, Deserialize)]
enum DeferredRow {
    /// A row of a stream.
    Appended { side: Side, join_key: Vec<u8>, row: SourceRow },
    /// A left row that has changed, and whose matches are stored as pairs.
    Changed { identity: Vec<u8> },
}

impl Step<'_> {
    pub(super) fn has_deferred(&mut self) -> bool {
        self.root.join.is_some() && self.state.first(Section::Deferred).is_some()
    }

    pub(super) fn defer_row(&mut self, side: Side, join_key: Vec<u8>, row: SourceRow) {
        self.defer(side, DeferredRow::Appended { side, join_key, row });
    }

    pub(super) fn defer_change(&mut self, identity: &[u8]) {
        self.defer(Side::Left, DeferredRow::Changed { identity: identity.to_vec() });
    }

    /// Handles one match of a deferred row. Returns whether there was such a row.
    pub(super) fn resume_one(&mut self) -> bool {
        let Some(join) = &self.plan.join else { return false };
        let Some(entry) = self.state.first(Section::Deferred) else { return false };
        let stored = self.state.take(&entry).unwrap_or_default();
        let Some(mut deferred) = self.state.decode::<Deferred>(&stored) else { return true };
        self.watermark = deferred.watermark;
        self.timestamp = deferred.timestamp;
        let from = deferred.from.as_slice();
        let handled = match &mut deferred.row {
            DeferredRow::Appended { side, join_key, row } => {
                self.join_next(join, *side, join_key.as_slice(), row, from)
            }
            DeferredRow::Changed { identity } => self.update_next_pair(join, identity, from),
        };
        if let Some(key) = handled {
            deferred.from = successor(&key);
            self.state.write(entry, &deferred);
        }
        true
    }

    fn defer(&mut self, side: Side, row: DeferredRow) {
        rare_branch("job-join-deferred", None);
        let deferred = Deferred {
            row,
            from: Vec::new(),
            watermark: self.watermark,
            timestamp: self.timestamp,
        };
        self.state.write(Section::Deferred.key(&[&[side as u8]]), &deferred);
    }

    /// Joins a stream's row with its next candidate, whose key it returns, or finishes the row.
    fn join_next(
        &mut self,
        join: &Join,
        side: Side,
        join_key: &[u8],
        row: &mut SourceRow,
        from: &[u8],
    ) -> Option<Vec<u8>> {
        let next = join::next_candidate(join.kind, side, join_key, row.time, from, &self.state);
        let Some((key, other)) = next else {
            if let Err(error) = self.finish_row(join, side, Some(join_key), row) {
                self.reject_values(failed(error), &row.values);
            }
            return None;
        };
        let mut matches = Matches::default();
        let outcome = other
            .and_then(|other| self.add_match(join, side, &*row, key.clone(), other, &mut matches));
        row.is_matched |= matches.count > 0;
        match outcome {
            Ok(()) => self.apply_matches(join, matches, row.time),
            // The earlier matches may be committed, so only this one fails.
            Err(error) => self.reject_values(failed(error), &row.values),
        }
        Some(key.to_vec())
    }
}
