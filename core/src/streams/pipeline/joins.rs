//! Finds the matches of a row, and keeps the sides of a join current.

use bytes::Bytes;

use super::evaluation::{Evaluated, FAN_OUT_BYTES_MAX, FAN_OUT_FUEL_MAX, FAN_OUT_MAX};
use super::rows::{Decoded, Rejection, failed};
use super::{Mode, Step};
use crate::streams::decode::InputMessage;
use crate::streams::join::{self, Side, SourceRow};
use crate::streams::plan::{Join, JoinKind};
use crate::streams::results::RESULT_BYTES_MAX;
use crate::streams::value::Value;

/// The effects of a row of a join.
#[derive(Default)]
struct Matches {
    count: usize,
    bytes: usize,
    evaluated: Vec<Evaluated>,
    /// The stored left rows that have their first match.
    first_matched: Vec<(Bytes, SourceRow)>,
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
        self.is_own = key.as_ref().map_or(self.is_own, |key| self.share.owns(key));
        if !self.is_own {
            return Ok(());
        }
        let JoinKind::Interval { lower, upper } = join.kind else {
            let evaluated = self.look_up(join, key.as_deref(), &row).map_err(failed)?;
            return self.apply_in_time(evaluated, row.time);
        };
        if row.time < self.watermark {
            return Err(self.late(row.time));
        }
        let mut matches = Matches::default();
        if let Some(key) = &key {
            matches = self.find_matches(join, (side, key, &row)).map_err(failed)?;
            row.is_matched = matches.count > 0;
            self.progress.arrivals += 1;
            join::store((lower, upper), (side, key, self.progress.arrivals), &row, &mut self.state);
        } else if side == Side::Left {
            matches.evaluated.extend(self.evaluate_unmatched(join, &row).map_err(failed)?);
        }
        matches.first_matched.into_iter().for_each(|(key, left)| self.state.write(key, &left));
        // Windows wait for the join, so all of them are open.
        matches.evaluated.into_iter().for_each(|evaluated| self.apply(evaluated, i64::MIN));
        Ok(())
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
            let follows = self.plan.follows_changes() && self.mode != Mode::Batch;
            let new = keyed.iter().flatten().find(|(key, _)| follows || self.share.owns(key));
            let new = new.map(|(key, row)| (&key[..], row));
            let changed = join::update_table(self.row_key(input).as_deref(), new, &mut self.state);
            for key in changed.map_err(failed)?.iter().filter(|_| follows) {
                self.schedule_refresh(key);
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
            return Err(failed(format!("a joined row may have {RESULT_BYTES_MAX} bytes")));
        }
        Ok(key)
    }

    /// Evaluates a left row with the current rows of the joined table.
    pub(super) fn look_up(
        &self,
        join: &Join,
        key: Option<&[u8]>,
        row: &SourceRow,
    ) -> Result<Vec<Evaluated>, String> {
        match key.map(|key| self.find_matches(join, (Side::Left, key, row))).transpose()? {
            Some(matches) if matches.count > 0 => Ok(matches.evaluated),
            Some(_) | None => self.evaluate_unmatched(join, row).map(Vec::from_iter),
        }
    }

    /// Evaluates a left row with NULL for the right side, if the join is a LEFT JOIN and the row
    /// has had no match.
    pub(super) fn evaluate_unmatched(
        &self,
        join: &Join,
        left: &SourceRow,
    ) -> Result<Option<Evaluated>, String> {
        if !join.is_left || left.is_matched {
            return Ok(None);
        }
        let mut values = left.values.clone();
        values.resize(values.len() + join.source.columns.len(), Value::Null);
        self.evaluate(&values, left)
    }

    fn find_matches(
        &self,
        join: &Join,
        (side, key, row): (Side, &[u8], &SourceRow),
    ) -> Result<Matches, String> {
        let (env, fuel_before, mut matches) = (self.env, self.env.fuel(), Matches::default());
        let visit = |state_key: Bytes, other: SourceRow| {
            let (left, right) = if side == Side::Left { (row, &other) } else { (&other, row) };
            let values = [&left.values[..], &right.values].concat();
            env.spend(values.iter().map(Value::bytes).sum::<usize>() as u64 + 100);
            if join.condition.as_ref().map_or(Ok(true), |test| test.is_true(&values, env))? {
                matches.count += 1;
                if let Some(evaluated) = self.evaluate(&values, left)? {
                    matches.bytes += evaluated.bytes();
                    matches.evaluated.push(evaluated);
                }
                if join.is_left && side == Side::Right && !other.is_matched {
                    matches.bytes += other.values.iter().map(Value::bytes).sum::<usize>();
                    matches
                        .first_matched
                        .push((state_key, SourceRow { is_matched: true, ..other }));
                }
            }
            if matches.evaluated.len().max(matches.first_matched.len()) > FAN_OUT_MAX
                || matches.bytes > FAN_OUT_BYTES_MAX
                || env.fuel() - fuel_before > FAN_OUT_FUEL_MAX
            {
                return Err(format!(
                    "the row joins too many others; the limits are {FAN_OUT_MAX} rows and \
                     {FAN_OUT_BYTES_MAX} bytes of results"
                ));
            }
            Ok(())
        };
        join::for_each_candidate(join.kind, (side, key, row.time), &self.state, visit)?;
        self.check_state_rows(&matches.evaluated).map(|()| matches)
    }
}
