//! The path of a message: decoding, event time, and the choice of the operators that handle it.

use super::evaluation::{Evaluated, Origin};
use super::{Mode, Step, timed_sources};
use crate::streams::decode::{InputMessage, event_time, needs_payload, read_row};
use crate::streams::document::Part;
use crate::streams::encode::json_array;
use crate::streams::extensions::FormatError;
use crate::streams::groups::is_late;
use crate::streams::join::{Side, SourceRow};
use crate::streams::plan::Source;
use crate::streams::results::{Reason, Rejected};
use crate::streams::row_error::RowError;
use crate::streams::state::Section;
use crate::streams::value::Value;

/// The reason why a row is rejected, and the error's text.
pub(super) struct Rejection {
    pub(super) reason: Reason,
    pub(super) error: String,
    pub(super) exceeds_limit: bool,
}

/// A message as a row of a source; `None` for a tombstone.
pub(super) type Decoded = Result<Option<SourceRow>, Rejection>;

pub(super) fn failed(error: RowError) -> Rejection {
    Rejection {
        reason: Reason::Failed,
        error: error.to_string(),
        exceeds_limit: error.exceeds_limit(),
    }
}

fn undecodable(error: RowError) -> Rejection {
    Rejection { reason: Reason::Undecodable, ..failed(error) }
}

fn unreadable_format(error: &FormatError) -> Rejection {
    Rejection { reason: Reason::Undecodable, error: error.to_string(), exceeds_limit: false }
}

impl Step<'_> {
    pub(super) fn push(&mut self, input: &InputMessage, may_wait: bool) -> bool {
        let root = self.root;
        if self.has_deferred() {
            return false;
        }
        // A new group must not find the values of one that has expired.
        if root.state_ttl.is_some() && self.state.first(Section::Purge).is_some() {
            return false;
        }
        let payload = input.document(root, self.env);
        // A plan that needs no payload waits too: the view may also lack the schema of the key.
        if may_wait
            && matches!(payload, Err(FormatError::UnknownSchema(_) | FormatError::OtherTopic(_)))
        {
            return false;
        }
        let created = input.message.created.unwrap_or(input.stored);
        self.timestamp = i64::try_from(created.0).ok();
        let mut is_counted = false;
        let mut is_rejected = false;
        for (branch, plan) in (0..).zip(root.branches()) {
            self.branch = branch;
            self.plan = plan;
            let right = plan.join.as_ref().map(|join| (Side::Right, &join.source));
            let sources = std::iter::once((Side::Left, &plan.source)).chain(right);
            for (side, source) in sources.filter(|(_, source)| source.topic == input.topic) {
                self.begin_row(input.partition);
                self.progress.counters.rows_in += u64::from(self.is_own && !is_counted);
                is_counted = true;
                let row = match &payload {
                    Ok(Some(payload)) => self.decode(source, input, payload.root()),
                    Ok(None) => Ok(None),
                    Err(error) if needs_payload(source) => Err(unreadable_format(error)),
                    Err(_) => self.decode(source, input, Part::plain("")),
                };
                if let Err(Rejection { reason, error, exceeds_limit }) =
                    self.route(side, input, row)
                    && self.is_own
                    && !std::mem::replace(&mut is_rejected, true)
                {
                    let input = Some(input.clone());
                    let row = Rejected { reason, error, exceeds_limit, input, values: None };
                    self.output.reject(row, &mut self.progress.counters);
                }
            }
        }
        true
    }

    /// Starts on a row. Until it has a key, its partition decides which pipeline accounts for it.
    pub(super) fn begin_row(&mut self, partition: u32) {
        self.is_own = partition % self.share.count == self.share.index;
        self.watermark = self.progress.watermarks.current().unwrap_or(i64::MIN);
    }

    /// Handles a row that replaces no other. `input` is absent if the row cannot move a watermark.
    pub(super) fn append(
        &mut self,
        side: Side,
        mut row: SourceRow,
        input: Option<&InputMessage>,
    ) -> Result<(), Rejection> {
        if let Some(join) = &self.plan.join {
            let is_excluded = self.is_timed(side) && self.is_excluded(side, &row.values);
            let timed = self.read_time(side, &mut row, input, is_excluded);
            return if is_excluded {
                Ok(())
            } else {
                timed.and_then(|()| self.join(join, side, row))
            };
        }
        let evaluated = self.evaluate_all(&row);
        let is_excluded = evaluated.as_ref().is_ok_and(Vec::is_empty);
        let timed = self.read_time(side, &mut row, input, is_excluded);
        let mut evaluated = evaluated.map_err(failed)?;
        // A row that the filter drops needs no event time.
        let Some(first) = evaluated.first() else { return Ok(()) };
        timed?;
        self.is_own = self.owns(first);
        evaluated.retain(|one| self.owns(one));
        self.apply_in_time(evaluated, row.time)
    }

    /// Applies the effects of a row, as far as its windows are open.
    pub(super) fn apply_in_time(
        &mut self,
        evaluated: Vec<Evaluated>,
        time: i64,
    ) -> Result<(), Rejection> {
        let checked = self.check_windows(time);
        if checked.is_ok() || self.groups.has_open_window(time, self.watermark) {
            evaluated.into_iter().for_each(|one| self.apply(one.at(time), self.watermark));
        }
        checked
    }

    /// Fails if a window of this time has closed.
    pub(super) fn check_windows(&self, time: i64) -> Result<(), Rejection> {
        if !self.plan.window().is_some_and(|window| is_late(window, time, self.watermark)) {
            return Ok(());
        }
        let mut rejection = self.late(time);
        if self.groups.has_open_window(time, self.watermark) {
            rejection.error.push_str("; the row counts only in its windows that were still open");
        }
        Err(rejection)
    }

    pub(super) fn late(&self, time: i64) -> Rejection {
        let watermark = self.watermark;
        let error = format!("the event time {time} is too far behind the watermark {watermark}");
        Rejection { reason: Reason::Late, error, exceeds_limit: false }
    }

    /// Sets the event time of a row, and tells the watermark.
    pub(super) fn read_time(
        &mut self,
        side: Side,
        row: &mut SourceRow,
        input: Option<&InputMessage>,
        is_excluded: bool,
    ) -> Result<(), Rejection> {
        let Some((_, source)) = timed_sources(self.plan).find(|(timed, _)| *timed == side) else {
            return Ok(());
        };
        row.time = event_time(source, &row.values, self.env).map_err(failed)?;
        let Some(input) = input else { return Ok(()) };
        if self.mode == Mode::Batch {
            return Ok(());
        }
        let watermarks = &mut self.progress.watermarks;
        watermarks.check_time(row.time, input.stored).map_err(failed)?;
        if self.root.is_from_fast_clock(row.time, input.stored) {
            watermarks.observe_fast(side, row.partition, input.stored, self.plan.grace);
        } else if !is_excluded || watermarks.trusts_excluded(row.time, input.stored) {
            watermarks.observe(side, row.partition, row.time, self.plan.grace);
        }
        Ok(())
    }

    /// Reports a row that has no message.
    pub(super) fn reject_values(&mut self, rejection: Rejection, values: &[Value]) {
        let Rejection { reason, error, exceeds_limit } = rejection;
        let values = Some(json_array(values));
        let row = Rejected { reason, error, exceeds_limit, input: None, values };
        self.output.reject(row, &mut self.progress.counters);
    }

    fn is_timed(&self, side: Side) -> bool {
        timed_sources(self.plan).any(|(timed, _)| timed == side)
    }

    fn decode(&self, source: &Source, input: &InputMessage, payload: Part<'_>) -> Decoded {
        let values = read_row(source, input, payload, self.env).map_err(undecodable)?;
        let Origin { key: message_key, partition } = self.origin(input);
        Ok(Some(SourceRow { values, time: 0, message_key, partition, is_matched: false }))
    }

    fn route(&mut self, side: Side, input: &InputMessage, row: Decoded) -> Result<(), Rejection> {
        let plan = self.plan;
        match (side, &plan.join) {
            (Side::Right, Some(join)) if plan.joined_table().is_some() => {
                self.update_joined_table(join, input, row)
            }
            (Side::Left, _) if plan.follows_changes && self.mode == Mode::Batch => {
                self.hold(input, row)
            }
            (Side::Left, _) if plan.follows_changes => self.change(input, row),
            (Side::Left | Side::Right, _) => match row? {
                Some(row) => self.append(side, row, Some(input)),
                None if self.has_input_keys() => self.delete_key(input),
                None => Ok(()),
            },
        }
    }
}
