//! The event times of a pipeline's inputs.

use super::{Pipeline, timed_sources};
use crate::ids::TopicName;
use crate::streams::expression::Expr;
use crate::streams::plan::Column;
use crate::streams::state::StoredRows;

/// The milliseconds around the present within which a time is recognized as one in seconds.
const SECONDS_RECOGNIZED_WITHIN: u64 = 365 * 86_400_000;

/// The reason why the watermark does not close the next window, or expire the next row of a join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WatermarkHold {
    /// The rows are beyond `clock_tolerance` (rule F3a).
    FastClocks,
    /// The event times count seconds, and so pass a thousand times too slowly.
    TimeInSeconds,
    /// Other partitions have passed the window.
    Partition {
        topic: TopicName,
        partition: u32,
        /// The milliseconds by which it trails the fastest; `None` if it has had no event time.
        behind: Option<i64>,
    },
    /// No partition has reached this event time.
    NoLaterRow(i64),
}

impl Pipeline {
    /// Sets the number of partitions of a source's topic.
    pub(crate) fn set_partitions(&mut self, topic: &TopicName, count: u32) {
        for (side, _) in timed_sources(&self.plan).filter(|(_, source)| source.topic == *topic) {
            self.progress.watermarks.set_partitions(side, count);
        }
    }

    /// The newest event time in a partition, if the plan reads one from it.
    pub(crate) fn newest_time(&self, topic: &TopicName, partition: u32) -> Option<i64> {
        let (side, _) = timed_sources(&self.plan).find(|(_, source)| source.topic == *topic)?;
        self.progress.watermarks.newest(side, partition)
    }

    /// Whether the plan has a watermark.
    pub(crate) fn is_timed(&self) -> bool {
        timed_sources(&self.plan).next().is_some()
    }

    /// Sets whether a partition holds back the watermark, from the next [`Self::tick`] on.
    pub(crate) fn set_idle(&mut self, topic: &TopicName, partition: u32, is_idle: bool) {
        for (side, _) in timed_sources(&self.plan).filter(|(_, source)| source.topic == *topic) {
            self.progress.watermarks.set_idle(side, partition, is_idle);
        }
    }

    /// Moves the watermark past idle inputs. If all are idle and the event time is the messages'
    /// timestamp, it follows `quiet_until`: a wall-clock time before which no message is expected.
    pub(crate) fn tick(&mut self, quiet_until: i64, rows: &dyn StoredRows) {
        self.progress.watermarks.update(self.plan.grace);
        let time = quiet_until - self.plan.grace;
        // Without something to close, a new watermark would only cost a commit.
        if self.is_timed()
            && self.follows_wall_clock()
            && self.progress.watermarks.are_all_idle()
            && self.next_closing(rows).is_some_and(|due| due <= time)
        {
            self.progress.watermarks.raise(time);
        }
    }

    /// The number of the partition that the watermark follows, unless all are idle.
    pub(crate) fn slowest_partition(&self) -> Option<u32> {
        self.progress.watermarks.slowest().map(|(_, partition)| partition)
    }

    /// Explains why the next window is open. Returns `None` if there is none, or if it will close
    /// without further input.
    pub(crate) fn watermark_hold(&self, now: i64, rows: &dyn StoredRows) -> Option<WatermarkHold> {
        let watermarks = &self.progress.watermarks;
        if !self.is_timed() {
            return None;
        }
        let due = self.next_closing(rows)?;
        if watermarks.wanted().max(watermarks.current()) >= Some(due) {
            return None;
        }
        // Any other row that opens a window also sets the time of its input.
        let newest = match watermarks.newest_of(None) {
            Some(newest) if !watermarks.has_only_fast_clocks() => newest,
            Some(_) | None => return Some(WatermarkHold::FastClocks),
        };
        if newest.saturating_mul(1000).abs_diff(now) < SECONDS_RECOGNIZED_WITHIN {
            return Some(WatermarkHold::TimeInSeconds);
        }
        let needed = due.saturating_add(self.plan.grace);
        if newest < needed {
            return (!self.follows_wall_clock()).then_some(WatermarkHold::NoLaterRow(needed));
        }
        let (side, partition) = watermarks.slowest()?;
        let (_, source) = timed_sources(&self.plan).find(|(timed, _)| *timed == side)?;
        let behind = watermarks.newest(side, partition).map(|own| newest - own);
        Some(WatermarkHold::Partition { topic: source.topic.clone(), partition, behind })
    }

    /// Whether every event time is the timestamp of its message.
    fn follows_wall_clock(&self) -> bool {
        timed_sources(&self.plan).all(|(_, source)| {
            matches!(source.time, Some(Expr::Column(index))
                if source.columns.get(index as usize) == Some(&Column::Timestamp))
        })
    }
}
