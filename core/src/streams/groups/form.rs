//! The way in which an aggregation stores its groups. It follows from the plan, and is part of the
//! stored state.
//!
//! A table with `GROUP BY`, but without a window or `HAVING`, has one row of the state per key.
//! That row holds both the result and the accumulators. Other aggregations, and plans without the
//! flag `is_revised`, store their groups apart from their results.

use super::hopping::Hop;
use crate::streams::accumulator::Accumulator;
use crate::streams::list::List;
use crate::streams::pipeline::Mode;
use crate::streams::plan::{AggregateFunction, Plan, Window};

/// The stored form of an aggregation's groups.
#[derive(Clone, Copy, Debug)]
pub(in crate::streams) struct Form {
    pub(super) layout: Layout,
    pub(super) is_revised: bool,
    pub(super) has_typed_keys: bool,
    /// Whether rows can leave their groups.
    pub(super) is_retractable: bool,
    /// Whether a group holds its distinct values itself, instead of having a row for each.
    has_sets: bool,
    /// Whether a group shares a row of the state with its result, which halves the writes.
    pub(in crate::streams) is_in_table: bool,
}

/// The periods for which a key has groups.
#[derive(Clone, Copy, Debug)]
pub(super) enum Layout {
    /// One group per key.
    Unbounded,
    /// One group per key and window.
    Windows(Hop),
    /// One group per key and slice. Overlapping windows share the slices.
    Slices(Hop),
    /// One group per key and session.
    Sessions { gap: i64 },
}

impl Form {
    pub(in crate::streams) fn of(plan: &Plan, mode: Mode) -> Self {
        let is_revised = plan.is_revised;
        let is_retractable = plan.follows_changes && mode != Mode::Batch;
        // Merging distinct values could take longer than one step may.
        let has_values = is_retractable
            || (plan.aggregation.iter().flat_map(|one| &one.aggregates)).any(|aggregate| {
                aggregate.function == AggregateFunction::CountDistinct
                    || List::of(aggregate).is_some()
            });
        let layout = match plan.window() {
            None => Layout::Unbounded,
            Some(Window::Session { gap }) => Layout::Sessions { gap },
            Some(Window::Hopping { size, slide }) if size == slide || has_values => {
                Layout::Windows(Hop { size, slide })
            }
            Some(Window::Hopping { size, slide }) => Layout::Slices(Hop { size, slide }),
        };
        let has_sets =
            !is_revised || mode == Mode::Batch || matches!(layout, Layout::Sessions { .. });
        // A scan of the table would have to skip the groups that HAVING hides.
        let is_in_table = is_revised
            && mode.is_table()
            && plan.aggregation.iter().any(|one| one.window.is_none() && one.having.is_none());
        let has_typed_keys = plan.has_typed_keys;
        Self { layout, is_revised, has_typed_keys, is_retractable, has_sets, is_in_table }
    }

    /// The number of groups that a row changes.
    pub(in crate::streams) fn groups_per_row(self) -> usize {
        if let Layout::Windows(hop) = self.layout { hop.windows_per_row() } else { 1 }
    }

    /// Whether a function has a row of the state for each distinct value.
    pub(in crate::streams) fn has_value_rows(self, function: AggregateFunction) -> bool {
        match function {
            AggregateFunction::CountDistinct => !self.has_sets,
            AggregateFunction::Min | AggregateFunction::Max => self.is_retractable,
            AggregateFunction::Count | AggregateFunction::Sum | AggregateFunction::Avg => false,
        }
    }

    pub(super) fn accumulator(self, function: AggregateFunction) -> Accumulator {
        use AggregateFunction::{Avg, Count, CountDistinct, Max, Min, Sum};
        match function {
            CountDistinct if !self.has_sets => Accumulator::DistinctCount(0),
            Sum if self.is_revised => Accumulator::ExactSum(Box::default()),
            Avg if self.is_revised => Accumulator::ExactAvg(Box::default()),
            Count | CountDistinct | Sum | Avg | Min | Max => Accumulator::new(function),
        }
    }
}
