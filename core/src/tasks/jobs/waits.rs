//! The reasons why a running task makes no progress, as its status gives them.
//!
//! They come from what the task has seen since it was loaded, so a new leader needs some seconds to
//! find one again.

use std::time::Duration;

use super::job::Job;
use crate::streams::{Counters, Pipeline, WatermarkHold};
use crate::tasks::runtime::{TaskContext, TopicPartition};
use crate::time::Time;

/// The time after which a wait is reported. Shorter ones are part of normal work.
const REPORTED_AFTER: Duration = Duration::from_secs(5);
/// The time after which an open transaction stalls a job.
const TRANSACTION_STALLS_AFTER: Duration = Duration::from_secs(60);
/// The number of consecutive rejected rows that stall a job.
const STALLING_REJECTIONS: u64 = 10;
/// The milliseconds of event time from which a lagging partition is reported, even if it advances.
const REPORTED_PARTITION_LAG: i64 = 60_000;

/// The cause of a task's wait.
#[derive(Debug)]
pub(super) struct Wait {
    /// The end of a sentence that starts with "the job waits for".
    pub(super) cause: String,
    /// Whether someone probably has to correct the job or its input.
    pub(super) is_stalled: bool,
}

/// The times at which a task last made progress.
#[derive(Debug)]
pub(super) struct Activity {
    /// The watermark and the partition that it follows, and the time at which either changed.
    clock: (Option<i64>, Option<u32>),
    clock_changed_at: Time,
    counters: Counters,
    read_at: Time,
    /// The number of rows that were rejected since the last step that accepted one.
    consecutive_rejections: u64,
}

impl Wait {
    fn passing(cause: impl Into<String>) -> Self {
        Self { cause: cause.into(), is_stalled: false }
    }

    fn stalled(cause: impl Into<String>) -> Self {
        Self { cause: cause.into(), is_stalled: true }
    }
}

impl Activity {
    pub(super) fn new(now: Time) -> Self {
        Self {
            clock: (None, None),
            clock_changed_at: now,
            // The stored counters are the first step: they tell if no row was ever accepted.
            counters: Counters::default(),
            read_at: now,
            consecutive_rejections: 0,
        }
    }

    /// Notes the state of the pipeline after a step.
    pub(super) fn observe(&mut self, pipeline: &Pipeline, now: Time) {
        let clock = (pipeline.watermark(), pipeline.slowest_partition());
        if clock != self.clock {
            self.clock = clock;
            self.clock_changed_at = now;
        }
        self.count(pipeline.counters(), now);
    }

    /// Notes that the task reads nothing on purpose, so that this time counts as no wait.
    pub(super) fn rest(&mut self, now: Time) {
        self.clock_changed_at = now;
        self.read_at = now;
    }

    fn count(&mut self, counters: Counters, now: Time) {
        let rejections = |counters: Counters| counters.rows_late + counters.rows_failed;
        // A rebuild starts the counters again.
        let read = counters.rows_in.saturating_sub(self.counters.rows_in);
        let rejected = rejections(counters).saturating_sub(rejections(self.counters));
        if read > rejected || counters.rows_in < self.counters.rows_in {
            self.consecutive_rejections = 0;
        } else {
            self.consecutive_rejections += read;
        }
        if read > 0 {
            self.read_at = now;
        }
        self.counters = counters;
    }
}

impl Job {
    /// Returns the first cause that applies. An earlier one can bring about the later ones.
    pub(super) fn wait(&self, ctx: &TaskContext<'_>) -> Option<Wait> {
        if ctx.is_cache_full() {
            return Some(Wait::stalled("disk space for its state"));
        }
        if let Some(TopicPartition { topic, number }) = ctx.stuck_destination() {
            let cause = format!("partition {number} of \"{topic}\" to accept what it writes");
            return Some(Wait::stalled(cause));
        }
        if self.is_replacing() {
            return Some(Wait::passing("its state to be rebuilt after it was replaced"));
        }
        if self.routes.is_changing() {
            return Some(Wait::passing("key ranges of its output topic to move"));
        }
        if let Some(cause) = self.upstreams.iter().find_map(|one| one.stall(ctx.now.since_start)) {
            return Some(Wait::passing(cause));
        }
        if self.control.is_paused || self.failure(ctx).is_some() {
            return None;
        }
        (self.inputs.names().find_map(|name| self.wait_for_input(name, ctx)))
            .or_else(|| self.wait_for_valid_row())
            .or_else(|| self.wait_for_watermark(ctx))
    }

    fn wait_for_input(&self, name: &TopicPartition, ctx: &TaskContext<'_>) -> Option<Wait> {
        let input = ctx.input(name)?;
        let place = format!("partition {} of \"{}\"", name.number, name.topic);
        if input.is_unreadable {
            return Some(Wait::stalled(format!("{place} to become available")));
        }
        if let Some(waited) = input.blocked_for.filter(|waited| *waited >= REPORTED_AFTER) {
            let cause = format!("an open transaction in {place} to end");
            return Some(Wait { cause, is_stalled: waited >= TRANSACTION_STALLS_AFTER });
        }
        let has_stopped = ctx.now.since_start.since(self.activity.read_at) >= REPORTED_AFTER;
        (input.held.is_some() && has_stopped).then(|| {
            Wait::passing(format!("the earlier messages of keys that have moved to {place}"))
        })
    }

    fn wait_for_valid_row(&self) -> Option<Wait> {
        let rejections = self.activity.consecutive_rejections;
        let is_stalled = rejections >= STALLING_REJECTIONS;
        let has_accepted_none = rejections > 0 && rejections == self.activity.counters.rows_in;
        (is_stalled || has_accepted_none).then(|| {
            let cause = format!(
                "a row that is neither late nor fails (rejected in succession: {rejections}); \
                 topic \"{}\" has the reasons",
                self.definition.errors
            );
            Wait { cause, is_stalled }
        })
    }

    fn wait_for_watermark(&self, ctx: &TaskContext<'_>) -> Option<Wait> {
        // An empty partition holds the watermark only until it counts as idle.
        let patience = self.definition.idle_timeout.saturating_add(REPORTED_AFTER);
        let has_stopped = ctx.now.since_start.since(self.activity.clock_changed_at) >= patience;
        match self.pipeline.watermark_hold(ctx.now.wall.0 as i64, ctx)? {
            WatermarkHold::FastClocks => Some(Wait::stalled(
                "the clock to reach its rows, whose event times are in the future; if they are \
                 local times, convert them with AT TIME ZONE, or else raise clock_tolerance",
            )),
            WatermarkHold::TimeInSeconds => Some(Wait::stalled(
                "event times in milliseconds, but they seem to be in seconds; convert them with \
                 TO_TIMESTAMP",
            )),
            WatermarkHold::Partition { topic, partition, behind } => {
                let state = match behind {
                    Some(millis) => format!("is {} s of event time behind", millis / 1000),
                    None => "has had no row with a usable event time".to_owned(),
                };
                let cause = format!(
                    "partition {partition} of \"{topic}\", which holds back the watermark and \
                     {state}"
                );
                let is_reported = has_stopped || behind >= Some(REPORTED_PARTITION_LAG);
                is_reported.then_some(Wait { cause, is_stalled: has_stopped })
            }
            WatermarkHold::NoLaterRow(time) => has_stopped.then(|| {
                Wait::passing(format!(
                    "a row with an event time of {time} or later, which closes the next window"
                ))
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_count_until_a_row_is_accepted() {
        let mut activity = Activity::new(Time(0));
        for (rows_in, rows_late, rows_failed, expected) in
            [(3, 0, 3, 3), (3, 0, 3, 3), (5, 2, 3, 5), (7, 2, 4, 0), (8, 3, 4, 1), (0, 0, 0, 0)]
        {
            activity.count(Counters { rows_in, rows_out: 0, rows_late, rows_failed }, Time(0));
            assert_eq!(activity.consecutive_rejections, expected, "after {rows_in} rows");
        }
    }
}
