//! The work that the watermark causes: closing windows, and expiring the rows of joins and tables.

use super::rows::failed;
use super::{Mode, Pipeline, Step};
use crate::streams::groups::Closing;
use crate::streams::join::{self, Side};
use crate::streams::plan::{JoinKind, Plan};
use crate::streams::results::expire_table_row;
use crate::streams::state::{Section, StoredRows, read_time};

impl Pipeline {
    /// The progress of the results in event time. No later one has a window that ends by then or,
    /// without windows, a left row from before then.
    pub(crate) fn output_watermark(&self, rows: &dyn StoredRows) -> Option<i64> {
        // A deferred row may be older than the watermark.
        if self.changes.first(Section::Deferred, rows).is_some() {
            return None;
        }
        let before_due = self.next_closing(rows).map_or(i64::MAX, |due| due - 1);
        Some(window_watermark(&self.plan, self.watermark()?.min(before_due)))
    }

    /// Whether input that has been read has results that are still to come.
    pub(crate) fn has_backlog(&self, rows: &dyn StoredRows) -> bool {
        let queues = [Section::Deferred, Section::PairRefresh, Section::Refresh];
        queues.into_iter().any(|queue| self.changes.first(queue, rows).is_some())
            || self.watermark().is_some_and(|watermark| {
                self.next_closing(rows).is_some_and(|due| due <= watermark)
            })
    }

    /// The lowest watermark at which a window closes or a join's row expires.
    pub(super) fn next_closing(&self, rows: &dyn StoredRows) -> Option<i64> {
        let earliest = |section| read_time(&self.changes.first(section, rows)?[1..]);
        let window = [Section::Group, Section::Timer].into_iter().filter_map(earliest).min();
        let window = window.map(|end| end.saturating_sub(window_watermark(&self.plan, 0)));
        window.into_iter().chain(earliest(Section::JoinExpiry)).min()
    }
}

impl Step<'_> {
    /// Closes one window, or expires one row. Returns whether anything was due.
    pub(super) fn close_one(&mut self) -> bool {
        let Some(watermark) = self.progress.watermarks.current() else { return false };
        if let Some(join) = &self.plan.join
            && let Some((side, row)) = join::expire_one(watermark, &mut self.state)
        {
            if let Some(left) = row
                && side == Side::Left
            {
                match self.evaluate_unmatched(join, &left) {
                    Ok(row) => row.into_iter().for_each(|row| self.apply(row, i64::MIN)),
                    Err(error) => self.reject_values(failed(error), &left.values),
                }
            }
            return true;
        }
        self.flush();
        let watermark = window_watermark(self.plan, watermark);
        match (self.groups.close_one(watermark, &mut self.state), self.mode) {
            (Closing::Closed(group), _) => {
                self.emit_group(&group);
                true
            }
            (Closing::NoResult, _) => true,
            (Closing::NothingDue, Mode::Table { retention }) => {
                expire_table_row(watermark.saturating_sub(retention), &mut self.state)
            }
            (Closing::NothingDue, Mode::Batch) => self.emit_distinct(),
            (Closing::NothingDue, Mode::Stream) => false,
        }
    }

    /// As in SQL, an aggregation without keys has one group even without rows.
    pub(super) fn ensure_global_group(&mut self) {
        if let Some(aggregation) = &self.plan.aggregation
            && self.share.owns(&[])
        {
            self.groups.ensure_global(aggregation, &self.state);
        }
    }
}

/// The watermark of the joined rows. A left row can get its match, or be emitted without one, until
/// the watermark has passed the end of its interval.
fn window_watermark(plan: &Plan, watermark: i64) -> i64 {
    match plan.join.as_ref().map(|join| join.kind) {
        Some(JoinKind::Interval { upper, .. }) if watermark < i64::MAX => watermark - upper.max(0),
        Some(JoinKind::Interval { .. } | JoinKind::Table) | None => watermark,
    }
}
