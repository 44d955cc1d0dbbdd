//! The aggregates of one key over one period.

use serde::{Deserialize, Serialize};

use super::{Contribution, Form, values};
use crate::streams::accumulator::{Accumulator, Sign};
use crate::streams::list::List;
use crate::streams::plan::Aggregation;
use crate::streams::row_error::RowError;
use crate::streams::state::State;
use crate::streams::value::Value;

/// The start and the end of a window, a slice or a session.
pub(super) type WindowBounds = (i64, i64);

/// The start and end of a group without a window. Only the end of a one-off query closes it.
pub(super) const UNBOUNDED: WindowBounds = (i64::MIN, i64::MAX);

/// One key in one window, slice or session. This is a stored form: add no fields.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::streams) struct Group {
    keys: Vec<Value>,
    pub(super) window: WindowBounds,
    accumulators: Vec<Accumulator>,
}

/// A value that `MIN` or `MAX` could not compare with the others of its group.
#[derive(Debug)]
pub(in crate::streams) struct LeftOut {
    /// The keys of the group.
    pub(in crate::streams) keys: Vec<Value>,
    pub(in crate::streams) error: RowError,
}

impl Group {
    /// The end of the group's window, if it has one.
    pub(in crate::streams) fn window_end(&self) -> Option<i64> {
        (self.window != UNBOUNDED).then_some(self.window.1)
    }

    /// Whether the group has lost all of its rows. One without keys and window always exists.
    pub(in crate::streams) fn is_gone(&self) -> bool {
        matches!(self.accumulators.last(), Some(Accumulator::Rows(0)))
            && (!self.keys.is_empty() || self.window != UNBOUNDED)
    }

    /// The group row: the keys, the bounds of the window, and the aggregates.
    pub(in crate::streams) fn row(&self) -> Vec<Value> {
        let bound = |time| self.window_end().map_or(Value::Null, |_| Value::Int(time));
        let bounds = [bound(self.window.0), bound(self.window.1)];
        let aggregates = self
            .accumulators
            .iter()
            .filter(|one| !matches!(one, Accumulator::Rows(_)))
            .map(Accumulator::value);
        self.keys.iter().cloned().chain(bounds).chain(aggregates).collect()
    }

    /// Fails if a list is sorted by values that have no common order.
    pub(in crate::streams) fn check_order(
        &self,
        aggregation: &Aggregation,
    ) -> Result<(), RowError> {
        for (own, aggregate) in self.accumulators.iter().zip(&aggregation.aggregates) {
            if let Accumulator::List(list) = own
                && list.has_mixed_order(aggregate)
            {
                return Err(RowError::MixedOrder);
            }
        }
        Ok(())
    }

    /// Creates an empty group.
    pub(super) fn new(
        form: Form,
        aggregation: &Aggregation,
        keys: &[Value],
        window: WindowBounds,
    ) -> Self {
        let aggregates = aggregation.aggregates.iter().map(|one| {
            List::of(one).map_or_else(|| form.accumulator(one.function), Accumulator::List)
        });
        let rows = form.is_retractable.then_some(Accumulator::Rows(0));
        Self { keys: keys.to_vec(), window, accumulators: aggregates.chain(rows).collect() }
    }

    /// Adds a row, or retracts one that was added. Returns the first value that is left out.
    pub(super) fn update(
        &mut self,
        form: Form,
        aggregation: &Aggregation,
        row: &Contribution,
        sign: Sign,
        state: &mut State<'_>,
    ) -> Option<LeftOut> {
        let mut error = None;
        if let Some(Accumulator::Rows(rows)) = self.accumulators.last_mut() {
            *rows += sign as i64;
        }
        for (index, (own, value)) in self.accumulators.iter_mut().zip(&row.arguments).enumerate() {
            if *value == Value::Null || !form.has_value_rows(aggregation.aggregates[index].function)
            {
                error = error.or(own.update(value, sign));
                continue;
            }
            let mut prefix = values::group_prefix(&row.key, self.window.1);
            prefix.extend((index as u16).to_be_bytes());
            if let (Accumulator::DistinctCount(count), false) = (&mut *own, form.is_retractable) {
                values::insert(count, prefix, value, state);
            } else {
                error = error.or(values::update(own, &prefix, value, sign, state));
            }
        }
        error.map(|error| LeftOut { keys: self.keys.clone(), error })
    }

    /// Adds the rows of another group, and widens the window to cover both. Returns the first value
    /// that is left out.
    pub(super) fn merge(&mut self, other: Self) -> Option<LeftOut> {
        self.window = (self.window.0.min(other.window.0), self.window.1.max(other.window.1));
        let mut error = None;
        for (own, more) in self.accumulators.iter_mut().zip(other.accumulators) {
            error = error.or(own.merge(more));
        }
        error.map(|error| LeftOut { keys: self.keys.clone(), error })
    }
}
