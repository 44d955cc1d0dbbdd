//! The watermark: the event time below which a pipeline expects no more rows (rule F3).
//!
//! Each input partition has a clock, which is the newest event time read from it. The watermark is
//! the slowest clock minus the grace period, and it never falls (rule F5). Idle inputs are left
//! out, so that an empty partition does not keep all windows open.
//!
//! If another job writes the input, that job may still produce older rows. A *ceiling* then holds
//! the watermark back until they have been read (rule F4a).
//!
//! # F3a. An absurd time does not move the watermark
//!
//! A time that is more than 7 days ahead of both its message and the newest accepted time fails its
//! row. A row that is only beyond `clock_tolerance` counts, but does not advance its input's time.
//!
//! *Without it:* one time in microseconds makes every later row late, for good (F5), and one fast
//! clock does so for hours.

use serde::{Deserialize, Serialize};

use super::join::Side;
use super::plan::TIME_MAX;
use super::row_error::RowError;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The days by which an event time may be ahead of both its message and the earlier rows.
const AHEAD_DAYS_MAX: i64 = 7;
/// The same in milliseconds, for a row that WHERE excludes. It allows for a producer's clock.
const EXCLUDED_AHEAD_MAX: i64 = 60_000;
/// The milliseconds for which an input that has only rows from fast clocks waits for other rows.
pub(super) const FAST_CLOCK_WAIT: u64 = 60_000;
/// The milliseconds of such rows after which the status of a job names them.
const FAST_CLOCK_REPORTED_AFTER: u64 = 10_000;

/// The watermark, and the newest event time of each input. This is a stored form: add no fields.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Watermarks {
    current: Option<i64>,
    inputs: Vec<InputClock>,
    /// The time above which `current` may not rise yet (rule F4a), and its value without that.
    #[serde(skip)]
    ceiling: Option<i64>,
    #[serde(skip)]
    wanted: Option<i64>,
}

#[derive(Debug, Serialize, Deserialize)]
struct InputClock {
    side: Side,
    partition: u32,
    newest: Option<i64>,
    /// A new leader finds out for itself which inputs are idle.
    #[serde(skip)]
    is_idle: bool,
    /// The time of storing from which all rows have come from fast clocks.
    #[serde(skip)]
    fast_since: Option<WallTime>,
    /// The milliseconds between the first and the last of those rows.
    #[serde(skip)]
    fast_for: u64,
}

impl Watermarks {
    pub(super) fn current(&self) -> Option<i64> {
        self.current
    }

    /// Sets the number of a side's partitions. A new one holds back the watermark.
    pub(super) fn set_partitions(&mut self, side: Side, count: u32) {
        self.inputs.retain(|input| input.side != side || input.partition < count);
        let known = self.inputs.iter().filter(|input| input.side == side).count() as u32;
        let new = |partition| InputClock {
            side,
            partition,
            newest: None,
            is_idle: false,
            fast_since: None,
            fast_for: 0,
        };
        self.inputs.extend((known..count).map(new));
    }

    pub(super) fn newest(&self, side: Side, partition: u32) -> Option<i64> {
        self.inputs[self.index(side, partition)?].newest
    }

    pub(super) fn wanted(&self) -> Option<i64> {
        self.wanted
    }

    /// The newest event time of one side, or of both.
    pub(super) fn newest_of(&self, side: Option<Side>) -> Option<i64> {
        let inputs = self.inputs.iter().filter(|input| side.is_none_or(|side| input.side == side));
        inputs.filter_map(|input| input.newest).max()
    }

    /// Rejects an event time that would close every window for long (rule F3a).
    pub(super) fn check_time(&self, time: i64, stored: WallTime) -> Result<(), RowError> {
        if !self.is_ahead(time - AHEAD_DAYS_MAX * 86_400_000, stored) {
            return Ok(());
        }
        Err(RowError::EventTimeInFuture { time, days: AHEAD_DAYS_MAX })
    }

    /// Whether a row that WHERE excludes shows that time has passed. It may have been excluded for
    /// its wrong time.
    pub(super) fn trusts_excluded(&self, time: i64, stored: WallTime) -> bool {
        !self.is_ahead(time - EXCLUDED_AHEAD_MAX, stored)
    }

    /// Moves all inputs of a side to at least this time, from the next [`Self::update`] on.
    pub(super) fn advance(&mut self, side: Side, time: i64) {
        let inputs = self.inputs.iter_mut().filter(|input| input.side == side);
        inputs.for_each(|input| input.newest = input.newest.max(Some(time)));
    }

    /// Sets the ceiling. It takes effect at the next [`Self::update`].
    pub(super) fn set_ceiling(&mut self, ceiling: Option<i64>) {
        self.ceiling = ceiling;
    }

    /// Notes the event time of a row.
    pub(super) fn observe(&mut self, side: Side, partition: u32, time: i64, grace: i64) {
        let Some(index) = self.index(side, partition) else { return };
        let input = &mut self.inputs[index];
        input.is_idle = false;
        input.fast_since = None;
        input.fast_for = 0;
        if input.newest < Some(time) {
            input.newest = Some(time);
            self.update(grace);
        }
    }

    /// Notes a row from a fast clock (rule F3a). Its time says nothing about the other rows, but an
    /// input without others must not hold back the watermark for ever.
    pub(super) fn observe_fast(
        &mut self,
        side: Side,
        partition: u32,
        stored: WallTime,
        grace: i64,
    ) {
        let Some(index) = self.index(side, partition) else { return };
        let input = &mut self.inputs[index];
        let since = *input.fast_since.get_or_insert(stored);
        input.fast_for = stored.0.saturating_sub(since.0);
        if input.fast_for >= FAST_CLOCK_WAIT {
            input.newest = input.newest.max(i64::try_from(stored.0 - FAST_CLOCK_WAIT).ok());
            self.update(grace);
        }
    }

    /// Marks an input. It takes effect at the next [`Self::update`].
    pub(super) fn set_idle(&mut self, side: Side, partition: u32, is_idle: bool) {
        if let Some(index) = self.index(side, partition) {
            self.inputs[index].is_idle = is_idle;
        }
    }

    pub(super) fn are_all_idle(&self) -> bool {
        self.inputs.iter().all(|input| input.is_idle)
    }

    /// Whether the inputs that are not idle have had only rows from fast clocks for a while.
    pub(super) fn has_only_fast_clocks(&self) -> bool {
        self.inputs.iter().any(|input| input.fast_for >= FAST_CLOCK_REPORTED_AFTER)
            && self.inputs.iter().all(|input| input.is_idle || input.fast_since.is_some())
    }

    /// The side and the partition of the slowest input that is not idle.
    pub(super) fn slowest(&self) -> Option<(Side, u32)> {
        let active = self.inputs.iter().filter(|input| !input.is_idle);
        active.min_by_key(|input| input.newest).map(|input| (input.side, input.partition))
    }

    /// Follows the slowest input that is not idle, or the fastest one if all are.
    pub(super) fn update(&mut self, grace: i64) {
        let active = self.inputs.iter().filter(|input| !input.is_idle);
        // `None` sorts first, so an active input that has had no row yet holds the watermark back.
        let slowest = active.map(|input| input.newest).min();
        let fastest = || self.inputs.iter().filter_map(|input| input.newest).max();
        let leading = match slowest {
            Some(time) if !is_planted("job-watermark-from-fastest") => time,
            _ => fastest(),
        };
        if let Some(time) = leading {
            self.raise(time - grace);
        }
    }

    pub(super) fn raise(&mut self, time: i64) {
        self.wanted = self.wanted.max(Some(time));
        if self.ceiling.is_none_or(|ceiling| ceiling >= -TIME_MAX) {
            self.current = self.current.max(Some(time.min(self.ceiling.unwrap_or(time))));
        }
    }

    fn is_ahead(&self, time: i64, stored: WallTime) -> bool {
        u64::try_from(time).is_ok_and(|time| time > stored.0) && Some(time) > self.newest_of(None)
    }

    fn index(&self, side: Side, partition: u32) -> Option<usize> {
        self.inputs.iter().position(|input| input.side == side && input.partition == partition)
    }
}
