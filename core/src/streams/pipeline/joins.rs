//! Finds the matches of a row, and keeps the sides of a join current.

use bytes::Bytes;

use super::evaluation::{Evaluated, FAN_OUT_BYTES_MAX, FAN_OUT_FUEL_MAX, FAN_OUT_MAX};
use super::rows::{Decoded, Rejection, failed};
use super::{Mode, Step};
use crate::small_limits::Limit;
use crate::streams::decode::InputMessage;
use crate::streams::join::{self, Side, SourceRow};
use crate::streams::limit_error::LimitError;
use crate::streams::plan::{Join, JoinKind};
use crate::streams::results::RESULT_BYTES_MAX;
use crate::streams::row_error::RowError;
use crate::streams::state::successor;
use crate::streams::value::Value;

/// The number of right rows up to which a changing left row is joined with all of them again when
/// one changes.
const NARROW_CANDIDATES_MAX: Limit<usize> = Limit::new(256, "job-join-candidates", &[1, 2]);

/// The effects of a row of a join.
#[derive(Default)]
pub(super) struct Matches {
    pub(super) count: usize,
    bytes: usize,
    pub(super) evaluated: Vec<Evaluated>,
    /// The stored left rows that have their first match.
    first_matched: Vec<(Bytes, SourceRow)>,
    /// The error to report if the row lacks a partner only because of the type of its key.
    mismatch: Option<RowError>,
}

impl Step<'_> {
    /// Handles a row of a stream.
    pub(super) fn join(
        &mut self,
        join: &Join,
        side: Side,
        mut row: SourceRow,
    ) -> Result<(), Rejection> {
        let key = self.join_key(join, side, &row)?;
        self.is_own = key.as_ref().map_or(self.is_own, |key| self.owns_join_key(key));
        if !self.is_own {
            return Ok(());
        }
        if join.kind != JoinKind::Table && row.time < self.watermark {
            return Err(self.late(row.time));
        }
        // In a join of a topic with itself, the right row must meet the left row of its message.
        let matches = match &key {
            Some(_) if self.has_deferred() => None,
            Some(key) => self.find_matches(join, side, key, &row).map_err(failed)?,
            None => Some(Matches::default()),
        };
        let time = row.time;
        if let Some(mut matches) = matches {
            // A row with a mismatch still waits for partners of its own type, so that the results
            // do not depend on the order of arrival. A LEFT JOIN must not claim that it has none.
            let mismatch = matches.mismatch.take();
            row.is_matched = matches.count > 0 || mismatch.is_some();
            self.finish_row(join, side, key.as_deref(), &row).map_err(failed)?;
            self.apply_matches(join, matches, time);
            if let Some(error) = mismatch {
                return Err(failed(error));
            }
        } else {
            self.defer_row(side, key.unwrap_or_default(), row);
        }
        if join.kind == JoinKind::Table { self.check_windows(time) } else { Ok(()) }
    }

    /// Stores a stream's row that later rows can meet. Any other left row of a LEFT JOIN gets its
    /// result now, if it has had no match.
    pub(super) fn finish_row(
        &mut self,
        join: &Join,
        side: Side,
        key: Option<&[u8]>,
        row: &SourceRow,
    ) -> Result<(), RowError> {
        if let (JoinKind::Interval { lower, upper }, Some(key)) = (join.kind, key) {
            // A row that has met no candidate has just looked for alike keys, and found none.
            if self.is_revised && (row.is_matched || join.condition.is_some()) {
                self.report_waiting_rows(join, side, key, row);
            }
            self.progress.arrivals += 1;
            join::store(lower, upper, side, key, self.progress.arrivals, row, &mut self.state);
        } else if side == Side::Left {
            let evaluated = Vec::from_iter(self.evaluate_unmatched(join, row)?);
            self.apply_matches(join, Matches { evaluated, ..Matches::default() }, row.time);
        }
        Ok(())
    }

    /// Applies the matches of a stream's row that has this event time.
    pub(super) fn apply_matches(&mut self, join: &Join, matches: Matches, time: i64) {
        if join.kind == JoinKind::Table {
            // `join` reports a late row, once for all of its matches.
            _ = self.apply_in_time(matches.evaluated, time);
            return;
        }
        matches.first_matched.into_iter().for_each(|(key, left)| self.state.write(key, &left));
        // Windows wait for the join, so all of them are open.
        matches.evaluated.into_iter().for_each(|evaluated| self.apply(evaluated, i64::MIN));
    }

    /// Replaces or deletes a row of the joined table.
    pub(super) fn update_joined_table(
        &mut self,
        join: &Join,
        input: &InputMessage,
        row: Decoded,
    ) -> Result<(), Rejection> {
        let keyed = row.and_then(|row| match row {
            Some(row) => Ok(self.join_key(join, Side::Right, &row)?.zip(Some(row))),
            None => Ok(None),
        });
        // A version that cannot be read still outdates the previous one.
        if keyed.is_ok() || self.is_revised {
            let follows = self.plan.follows_changes && self.mode != Mode::Batch;
            let new = keyed.iter().flatten().find(|(key, _)| follows || self.owns_join_key(key));
            let new = new.map(|(key, row)| (&key[..], row));
            let row_key = self.row_key(input);
            let changed = join::update_table(row_key.as_deref(), new, &mut self.state);
            let changed = changed.map_err(failed)?;
            if follows {
                self.refresh_alike_keys(join, new, &changed);
                for key in &changed.keys {
                    self.schedule_refresh(key);
                    self.schedule_pair_refresh(key, row_key.as_deref().unwrap_or_default());
                }
            }
        }
        keyed.map(drop)
    }

    /// Returns a row's join key; `None` if it matches nothing.
    pub(super) fn join_key(
        &self,
        join: &Join,
        side: Side,
        row: &SourceRow,
    ) -> Result<Option<Vec<u8>>, Rejection> {
        let key =
            join::key_of(join, side, &row.values, self.is_revised, self.env).map_err(failed)?;
        if row.values.iter().map(Value::bytes).sum::<usize>() > RESULT_BYTES_MAX {
            return Err(failed(LimitError::JoinedRow { bytes_max: RESULT_BYTES_MAX }.into()));
        }
        Ok(key)
    }

    /// Evaluates a left row with the current rows of the joined table. Returns `None` if that takes
    /// several steps.
    pub(super) fn look_up(
        &mut self,
        join: &Join,
        key: &[u8],
        row: &SourceRow,
    ) -> Result<Option<Vec<Evaluated>>, RowError> {
        Ok(match self.find_matches(join, Side::Left, key, row)? {
            Some(Matches { mismatch: Some(error), .. }) => return Err(error),
            Some(matches) if matches.count > 0 => Some(matches.evaluated),
            Some(_) => Some(Vec::from_iter(self.evaluate_unmatched(join, row)?)),
            None => None,
        })
    }

    /// Evaluates a left row with NULL for the right side, if the join is a LEFT JOIN and the row
    /// has had no match.
    pub(super) fn evaluate_unmatched(
        &self,
        join: &Join,
        left: &SourceRow,
    ) -> Result<Option<Evaluated>, RowError> {
        if !join.is_left || left.is_matched {
            return Ok(None);
        }
        let mut values = left.values.clone();
        values.resize(values.len() + join.source.columns.len(), Value::Null);
        self.evaluate(&values, left)
    }

    /// Adds a stored row to the matches of a new one, if the two meet the join's condition.
    pub(super) fn add_match(
        &self,
        join: &Join,
        side: Side,
        row: &SourceRow,
        state_key: Bytes,
        other: SourceRow,
        matches: &mut Matches,
    ) -> Result<(), RowError> {
        let (left, right) = if side == Side::Left { (row, &other) } else { (&other, row) };
        let values = [&left.values[..], &right.values].concat();
        self.env.spend(values.iter().map(Value::bytes).sum::<usize>() as u64 + 100);
        if let Some(condition) = &join.condition
            && !condition.holds_for(&values, self.env)?
        {
            return Ok(());
        }
        matches.count += 1;
        if let Some(evaluated) = self.evaluate(&values, left)? {
            matches.bytes += evaluated.bytes();
            matches.evaluated.push(evaluated);
        }
        if join.is_left && side == Side::Right && !other.is_matched {
            matches.bytes += other.values.iter().map(Value::bytes).sum::<usize>();
            matches.first_matched.push((state_key, SourceRow { is_matched: true, ..other }));
        }
        Ok(())
    }

    /// Returns all matches of a row, or `None` if they must be spread over several steps.
    fn find_matches(
        &mut self,
        join: &Join,
        side: Side,
        key: &[u8],
        row: &SourceRow,
    ) -> Result<Option<Matches>, RowError> {
        let follows = self.plan.follows_changes && self.mode != Mode::Batch;
        let is_change_stream = follows && self.keeps_message_keys();
        let may_defer = !is_change_stream;
        let candidates_max = if follows { NARROW_CANDIDATES_MAX.normal() } else { FAN_OUT_MAX };
        let fuel_before = self.env.fuel();
        let mut matches = Matches::default();
        let mut from = Vec::new();
        let mut seen = 0;
        while let Some((state_key, other)) =
            join::next_candidate(join.kind, side, key, row.time, &from, &self.state)
        {
            if may_defer && NARROW_CANDIDATES_MAX.resized(candidates_max).is_reached(seen) {
                return Ok(None);
            }
            seen += 1;
            from = successor(&state_key);
            self.add_match(join, side, row, state_key, other?, &mut matches)?;
            if matches.evaluated.len().max(matches.first_matched.len()) > FAN_OUT_MAX
                || matches.bytes > FAN_OUT_BYTES_MAX
                || self.env.fuel() - fuel_before > FAN_OUT_FUEL_MAX
            {
                if may_defer {
                    return Ok(None);
                }
                return Err(RowError::Limit(LimitError::JoinFanOut {
                    rows_max: FAN_OUT_MAX,
                    bytes_max: FAN_OUT_BYTES_MAX,
                }));
            }
        }
        if seen == 0 && self.is_revised {
            matches.mismatch = self.check_key_types(join, side, key, row).err();
        }
        match self.check_state_rows(&matches.evaluated) {
            Ok(()) => Ok(Some(matches)),
            Err(_) if may_defer => Ok(None),
            Err(error) => Err(error),
        }
    }
}
