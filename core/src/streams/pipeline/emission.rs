//! Applies evaluated rows to the state, and turns changed groups into results.

use super::evaluation::{Evaluated, Origin};
use super::expiry::Subject;
use super::rows::{Rejection, failed};
use super::{Mode, Step};
use crate::streams::accumulator::Sign;
use crate::streams::decode::InputMessage;
use crate::streams::groups::{ChangedGroup, Group, LeftOut};
use crate::streams::results::{ResultRow, table_row, trailer, with_trailer};
use crate::streams::state::{Section, successor};

impl Step<'_> {
    /// Applies a row that is never retracted. It skips the windows that end by `watermark`.
    pub(super) fn apply(&mut self, evaluated: Evaluated, watermark: i64) {
        match (evaluated, &self.plan.aggregation) {
            (Evaluated::Contribution(row), Some(aggregation)) => {
                self.groups.update(aggregation, &row, Sign::Add, watermark, &mut self.state);
                self.touch(|| (row.key, Subject::Group(row.keys)));
            }
            (Evaluated::Contribution(_), None) => unreachable!("only an aggregation has groups"),
            (Evaluated::Candidate(candidate), _) => self.deduplicate(candidate),
            (Evaluated::Result(row), aggregation) => {
                if aggregation.is_none() && row.json.is_some() && self.mode.is_table() {
                    self.touch(|| (row.table_key(), Subject::Row(row.key.clone())));
                }
                self.publish(row);
            }
        }
    }

    /// Emits a result, unless it leaves a table as it is.
    pub(super) fn publish(&mut self, mut row: ResultRow) {
        if !self.mode.is_table() {
            self.output.push(row, &mut self.progress.counters);
        } else if let Some(is_new) = row.store(self.groups.form.is_in_table, &mut self.state) {
            self.emit_change(row, is_new);
        }
    }

    /// Deletes the key of a message from a table that has the keys of its input.
    pub(super) fn delete_key(&mut self, input: &InputMessage) -> Result<(), Rejection> {
        self.publish(self.deletion(&[], self.origin(input)).map_err(failed)?);
        Ok(())
    }

    pub(super) fn flush(&mut self) {
        // The rows count in the other aggregates, so their messages must not become dead letters.
        for LeftOut { keys, error } in self.groups.take_left_out() {
            self.reject_values(failed(error), &keys);
        }
        for (key, changed) in self.groups.take_changed() {
            if self.groups.form.is_in_table {
                self.flush_into_table(key, changed);
                continue;
            }
            let ChangedGroup { group, stored } = changed;
            match (group.is_gone(), stored) {
                (false, _) => self.state.write(key, &group),
                (true, Some(_)) => self.state.delete(&key),
                (true, None) => continue,
            }
            if group.window_end().is_none() && self.mode != Mode::Batch {
                self.emit_group(&group);
            }
        }
    }

    pub(super) fn emit_group(&mut self, group: &Group) {
        if let Some(evaluated) = self.evaluate_group(group) {
            self.apply(evaluated, i64::MIN);
        }
    }

    /// Computes the result of the first stored group from a key on. Returns the key after it.
    pub(super) fn project_group(&mut self, from: &[u8]) -> Option<Vec<u8>> {
        self.flush();
        let is_in_table = self.groups.form.is_in_table;
        let section = if is_in_table { Section::Table } else { Section::Group };
        let (key, stored) = self.state.seek(&section.key(&[]), from)?;
        if is_in_table {
            let group = self.state.decode(trailer(&stored).unwrap_or_default())?;
            self.flush_into_table(key.to_vec(), ChangedGroup { group, stored: Some(stored) });
        } else {
            let group: Group = self.state.decode(&stored)?;
            self.emit_group(&group);
        }
        Some(successor(&key))
    }

    /// Writes a group and its result as one row of the state.
    fn flush_into_table(&mut self, key: Vec<u8>, ChangedGroup { group, stored }: ChangedGroup) {
        let Some(Evaluated::Result(row)) = self.evaluate_group(&group) else {
            return self.state.put(key, with_trailer(None, &group));
        };
        match group.is_gone() {
            true => self.state.delete(&key),
            false => self.state.put(key, with_trailer(row.json.as_deref(), &group)),
        }
        let old = stored.as_ref().and_then(table_row);
        if old != row.json {
            self.emit_change(row, old.is_none());
        }
    }

    /// Returns the result of a group. A table loses the row of a group that has none any more. A
    /// live query cannot delete, so it shows the aggregates of no rows.
    fn evaluate_group(&mut self, group: &Group) -> Option<Evaluated> {
        let values = group.row();
        let window_end = group.window_end();
        let mut deletes = self.mode.is_table() && window_end.is_none();
        let passes = match self.plan.aggregation.as_ref().and_then(|one| one.having.as_ref()) {
            _ if deletes && group.is_gone() => Ok(false),
            having => having.map_or(Ok(true), |test| test.holds_for(&values, self.env)),
        };
        let projected = match passes {
            Ok(true) => (self.plan.aggregation.iter().try_for_each(|all| group.check_order(all)))
                .and_then(|()| self.project(&values, Origin::default(), window_end))
                .map(Some),
            Ok(false) => Ok(None),
            Err(error) => Err(error),
        };
        match projected {
            Ok(Some(evaluated)) => return Some(evaluated),
            Ok(None) => {}
            Err(error) => {
                self.reject_values(failed(error), &values);
                deletes &= self.is_revised;
            }
        }
        if !deletes {
            return None;
        }
        self.deletion(&values, Origin::default()).ok().map(Evaluated::Result)
    }
}
