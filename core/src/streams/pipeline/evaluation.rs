//! Evaluates a row without changing any state: UNNEST, the filter, and projection or grouping.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::distinct::Candidate;
use super::key_collisions::colliding_value;
use super::{Mode, Step};
use crate::streams::Unnest;
use crate::streams::decode::InputMessage;
use crate::streams::encode::write_row;
use crate::streams::expression::{Expr, Operator};
use crate::streams::groups::Contribution;
use crate::streams::join::{Side, SourceRow};
use crate::streams::limit_error::LimitError;
use crate::streams::plan::Column;
use crate::streams::results::ResultRow;
use crate::streams::row_error::RowError;
use crate::streams::state::{bounded_key, short_key};
use crate::streams::value::{Value, sort_key, text_of_key};

/// The maximum number of rows that a join or UNNEST makes of one.
pub(super) const FAN_OUT_MAX: usize = 2_000;
/// The maximum size of the results of one row, and of the stored rows that it changes.
pub(super) const FAN_OUT_BYTES_MAX: usize = 3 << 19;
/// The maximum fuel for the join or the UNNEST of one row.
pub(super) const FAN_OUT_FUEL_MAX: u64 = 200_000_000;
/// The maximum number of rows of the state that one row changes. They must fit in one step.
const STATE_ROWS_MAX: usize = 4_800;

/// The key and the partition of the message that a result comes from.
#[derive(Default)]
pub(super) struct Origin {
    pub(super) key: Option<Bytes>,
    pub(super) partition: u32,
}

/// An evaluated row. Applying it cannot fail.
pub(super) enum Evaluated {
    Result(ResultRow),
    /// A result that `DISTINCT` may drop.
    Candidate(Candidate),
    Contribution(Contribution),
}

impl Step<'_> {
    /// Evaluates a row of a plan without a join.
    pub(super) fn evaluate_all(&self, row: &SourceRow) -> Result<Vec<Evaluated>, RowError> {
        let Some(&Unnest { ref array, is_left }) = self.plan.unnest.as_ref() else {
            return self.evaluate(&row.values, row).map(Vec::from_iter);
        };
        let array = array.result_for(&row.values, self.env);
        let found = array.and_then(|all| all.array_elements().map_err(RowError::from));
        let elements = match found {
            Err(_) if self.is_excluded(Side::Left, &row.values) => return Ok(Vec::new()),
            elements => elements?,
        };
        if elements.is_empty() && is_left {
            return self.evaluate(&row.values, row).map(Vec::from_iter);
        }
        let index = |wanted| self.plan.source.columns.iter().position(|column| *column == wanted);
        let indexes = [Column::Element, Column::Ordinal].map(index);
        let mut values = row.values.clone();
        let fuel_before = self.env.fuel();
        let mut evaluated = Vec::new();
        let mut bytes = 0;
        for (ordinal, element) in (1..).zip(elements) {
            self.env.spend(element.bytes() as u64 + 100);
            for (index, value) in indexes.into_iter().zip([element, Value::Int(ordinal)]) {
                if let Some(index) = index {
                    values[index] = value;
                }
            }
            evaluated.extend(self.evaluate(&values, row)?.inspect(|one| bytes += one.bytes()));
            if evaluated.len() > FAN_OUT_MAX
                || bytes > FAN_OUT_BYTES_MAX
                || self.env.fuel() - fuel_before > FAN_OUT_FUEL_MAX
            {
                return Err(RowError::Limit(LimitError::UnnestFanOut {
                    rows_max: FAN_OUT_MAX,
                    bytes_max: FAN_OUT_BYTES_MAX,
                }));
            }
        }
        self.check_state_rows(&evaluated)?;
        Ok(evaluated)
    }

    /// Evaluates an input row. `left` is its part from the first source.
    pub(super) fn evaluate(
        &self,
        values: &[Value],
        left: &SourceRow,
    ) -> Result<Option<Evaluated>, RowError> {
        let plan = self.plan;
        let env = self.env;
        let origin = || Origin { key: left.message_key.clone(), partition: left.partition };
        if let Some(filter) = &plan.filter
            && !filter.holds_for(values, env)?
        {
            if !self.rows_replace_results() {
                return Ok(None);
            }
            return Ok(Some(Evaluated::Result(self.deletion(values, origin())?)));
        }
        let Some(aggregation) = &plan.aggregation else {
            return self.project(values, origin(), None).map(Some);
        };
        let row = Contribution::of(self.groups.form, aggregation, values, left.time, env)?;
        Ok(Some(Evaluated::Contribution(row)))
    }

    /// Evaluates the SELECT list over a result row.
    pub(super) fn project(
        &self,
        values: &[Value],
        origin: Origin,
        window_end: Option<i64>,
    ) -> Result<Evaluated, RowError> {
        let keyed = self.deletion(values, origin)?;
        let json = write_row(&self.plan.select, values, self.result_bytes_max, self.env)?;
        let row = ResultRow { json: Some(json), window_end, ..keyed };
        match self.plan.distinct.as_ref() {
            Some(distinct) => self.candidate(distinct, values, row).map(Evaluated::Candidate),
            None => Ok(Evaluated::Result(row)),
        }
    }

    /// Builds the result that deletes the key of a result row.
    pub(super) fn deletion(&self, values: &[Value], origin: Origin) -> Result<ResultRow, RowError> {
        let Origin { key: input_key, partition: input_partition } = origin;
        let is_identity =
            self.is_revised && (self.mode.is_table() || self.plan.aggregation.is_some());
        let mut key = Vec::new();
        for part in &self.plan.key {
            key.push(match self.mode {
                Mode::Batch => part.value_for(values, self.env)?.canonical()?.sortable()?,
                _ if is_identity => {
                    part.identity_for(values, self.root.has_typed_keys, self.env)?
                }
                _ => part.value_for(values, self.env)?,
            });
        }
        let key = match (self.mode, key.is_empty(), &self.plan.aggregation) {
            (Mode::Table { .. }, true, None) => {
                let text = input_key.as_deref().and_then(|key| str::from_utf8(key).ok());
                let text = text.ok_or(RowError::TableRowWithoutKey)?;
                Some(vec![Value::Text(text.to_owned())])
            }
            (Mode::Stream | Mode::Batch, true, _) => None,
            (Mode::Table { .. } | Mode::Stream | Mode::Batch, ..) => Some(key),
        };
        if let Some(key) = &key
            && self.mode != Mode::Batch
        {
            bounded_key(key)?;
        }
        let timestamp = self.timestamp_of(values);
        Ok(ResultRow { key, input_key, input_partition, timestamp, ..ResultRow::default() })
    }

    /// Whether WHERE drops a row of one source, whatever it is joined with.
    pub(super) fn is_excluded(&self, side: Side, values: &[Value]) -> bool {
        let padded;
        let plan = self.plan;
        let conjuncts = match &plan.filter {
            None => return false,
            Some(Expr::Operator(Operator::And, all)) => &all[..],
            Some(only) => std::slice::from_ref(only),
        };
        let (first, row) = match side {
            Side::Left => (0, values),
            // Without the row, a left row could appear as one that has no match.
            Side::Right if plan.join.iter().any(|join| join.is_left) => return false,
            Side::Right => {
                padded = [&vec![Value::Null; plan.source.columns.len()][..], values].concat();
                (plan.source.columns.len(), &padded[..])
            }
        };
        let is_known = |node: &Expr| {
            let Expr::Column(index) = *node else { return true };
            let column = plan.source.columns.get(index as usize);
            (first..row.len()).contains(&(index as usize))
                && !matches!(column, Some(Column::Element | Column::Ordinal))
        };
        let mut known = conjuncts.iter().filter(|test| test.nodes().all(is_known));
        known.any(|test| matches!(test.holds_for(row, self.env), Ok(false)))
    }

    /// Fails if the effects of one row could not be committed together, which would stop the job.
    pub(super) fn check_state_rows(&self, evaluated: &[Evaluated]) -> Result<(), RowError> {
        if evaluated.len() <= 1 || !self.is_revised || self.mode == Mode::Batch {
            return Ok(());
        }
        let plan = self.plan;
        let form = self.groups.form;
        let is_ranked = plan.distinct.is_some() || plan.follows_changes;
        let (per_key, per_effect) = match &plan.aggregation {
            Some(all) => (
                if form.is_in_table { 1 } else { 2 },
                all.aggregates.iter().filter(|one| form.has_value_rows(one.function)).count(),
            ),
            None => (usize::from(self.mode.is_table()), usize::from(is_ranked)),
        };
        let per_key = per_key + 2 * usize::from(self.root.state_ttl.is_some());
        let keys = evaluated.iter().map(Evaluated::key).collect::<BTreeSet<_>>().len();
        // An update also retracts the effects of the previous version.
        let versions = 1 + usize::from(plan.follows_changes);
        let rows = (keys * per_key + evaluated.len() * per_effect) * form.groups_per_row();
        if rows * versions > STATE_ROWS_MAX {
            return Err(LimitError::StateRows { rows_max: STATE_ROWS_MAX }.into());
        }
        Ok(())
    }

    /// Whether this pipeline handles the key of an evaluated row.
    pub(super) fn owns(&self, evaluated: &Evaluated) -> bool {
        if self.share.count == 1 {
            return true;
        }
        // Keys that print alike belong to one pipeline, which must see both to keep them apart.
        if self.can_keys_collide()
            && let Some(key) = evaluated.colliding_key()
        {
            return self.share.owns(&key);
        }
        self.share.owns(&evaluated.key())
    }

    /// Whether the plan is a table whose rows have the keys of their messages.
    pub(super) fn has_input_keys(&self) -> bool {
        let is_plain = self.plan.join.is_none() && self.plan.aggregation.is_none();
        is_plain && self.plan.key.is_empty() && self.mode.is_table()
    }

    /// The key that identifies the row of a message.
    pub(super) fn row_key(&self, input: &InputMessage) -> Option<Bytes> {
        if self.is_revised { input.decoded_key(self.env) } else { input.message.key.clone() }
    }

    /// A table needs its keys as text, but a stream passes them on as they are.
    pub(super) fn origin(&self, input: &InputMessage) -> Origin {
        let key =
            if self.has_input_keys() { self.row_key(input) } else { input.message.key.clone() };
        Origin { key, partition: input.partition }
    }

    /// Whether each row is the new version of a table's key, so that one that WHERE drops deletes
    /// the key.
    fn rows_replace_results(&self) -> bool {
        let plan = self.plan;
        self.has_input_keys()
            || self.mode.is_table()
                && plan.aggregation.is_none()
                && plan.distinct.is_none()
                && plan.unnest.is_none()
                && !plan.follows_changes
                && self.root.branches().count() == 1
    }

    /// The `_timestamp` of an input row. The left row of an interval join may be an earlier
    /// message, and so has it as a column.
    fn timestamp_of(&self, values: &[Value]) -> Option<i64> {
        if !self.is_revised || self.plan.aggregation.is_some() {
            return None;
        }
        if self.plan.join.is_none() || self.plan.joined_table().is_some() {
            return self.timestamp;
        }
        let index = self.plan.source.columns.iter().position(|one| *one == Column::Timestamp)?;
        values.get(index)?.millis()
    }
}

impl Evaluated {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Result(row) | Self::Candidate(Candidate { row, .. }) => row.bytes(),
            Self::Contribution(row) => row.bytes(),
        }
    }

    /// Sets the event time.
    pub(super) fn at(mut self, time: i64) -> Self {
        if let Self::Contribution(row) = &mut self {
            row.time = time;
        }
        self
    }

    /// If the key is text such as `"2"`, returns the state key of the non-text value with the same
    /// message key (`2`). Both rows are assigned to a task by that key.
    fn colliding_key(&self) -> Option<Vec<u8>> {
        let values = match self {
            Self::Result(row) | Self::Candidate(Candidate { row, .. }) => row.key.as_ref()?,
            Self::Contribution(row) => &row.keys,
        };
        let [only] = &values[..] else { return None };
        let Value::Text(text) = only.plain() else { return None };
        let key = sort_key(&[colliding_value(text)?]);
        // The key of text with a branch may be JSON instead.
        if only.is_distinct_by_tags() && text_of_key(&self.key()).is_none() {
            return None;
        }
        Some(if matches!(self, Self::Candidate(_)) { short_key(&key) } else { key })
    }

    /// The key of the state that the row changes.
    fn key(&self) -> Vec<u8> {
        match self {
            Self::Result(row) => row.table_key(),
            Self::Candidate(candidate) => candidate.key.clone(),
            Self::Contribution(row) => row.key.clone(),
        }
    }
}
