//! The properties of a plan that its job's tasks, and the jobs that read its results, depend on.

use super::DataType::{Timestamp, TimestampTz};
use super::expression::{CastTarget, Expr, Operation, Operator};
use super::plan::{Column, Plan, Selected, Source};

/// The way in which the tasks of a job share its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Division {
    /// The job has no state, and each task reads some of the partitions.
    Partitions,
    /// Each task reads all partitions, and handles some of the keys.
    Keys,
    /// The keys of the join differ from those of the result, so one task does everything.
    Single,
}

/// The origin of an output column that can hold an event time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeColumn<'a> {
    /// A column of the first source, as it is or converted to a time.
    Input(&'a Column),
    /// `window_start`.
    WindowStart,
    /// `window_end`.
    WindowEnd,
}

impl Plan {
    /// The way in which the tasks of a stream or a table with this plan share its work.
    #[must_use]
    pub fn division(&self, is_table: bool) -> Division {
        let has_own_keys = is_table || self.aggregation.is_some() || self.distinct.is_some();
        match (self.join.is_some(), has_own_keys) {
            (true, true) => Division::Single,
            (false, false) if !self.follows_changes => Division::Partitions,
            _ => Division::Keys,
        }
    }

    /// Whether a result can replace or delete an earlier one. A window is written only once.
    #[must_use]
    pub fn emits_changes(&self, is_table: bool) -> bool {
        self.window().is_none() && (is_table || self.follows_changes)
    }

    /// The named output columns that pass a value on unchanged, and so can carry event time.
    pub(crate) fn time_columns(&self) -> Vec<(&str, TimeColumn<'_>)> {
        let origin = |index: usize| match &self.aggregation {
            None => self.source.columns.get(index).map(TimeColumn::Input),
            Some(aggregation) => {
                let bounds = [TimeColumn::WindowStart, TimeColumn::WindowEnd];
                bounds.get(index.checked_sub(aggregation.keys.len())?).copied()
            }
        };
        let columns = self.select.iter().filter_map(|item| match item {
            Selected::Named(name, expr) => Some((name.as_str(), origin(copied_column(expr)?)?)),
            Selected::AllFields(_) => None,
        });
        columns.collect()
    }
}

impl Source {
    /// The column that holds the event time, unless that is computed.
    pub(crate) fn time_column(&self) -> Option<&Column> {
        self.columns.get(copied_column(self.time.as_ref()?)?)
    }
}

/// The index of the column that an expression copies, or converts to a time.
fn copied_column(expr: &Expr) -> Option<usize> {
    match expr {
        Expr::Column(index) => Some(*index as usize),
        Expr::Operator(Operator::Cast(CastTarget::Timestamp), operands)
        | Expr::Typed(Operation::Cast(Timestamp | TimestampTz), operands) => {
            copied_column(operands.first()?)
        }
        _ => None,
    }
}
