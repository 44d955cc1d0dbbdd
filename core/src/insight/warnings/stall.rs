//! Detects a consumer that acknowledges nothing although messages wait for it.

use std::time::Duration;

use super::pauses::{GRACE, Pauses};

/// A consumer's position in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    start: u64,
    /// The number of messages that were acknowledged or deleted.
    settled: u64,
    waiting: u64,
}

impl Progress {
    /// Takes the retained offsets, and the numbers of unacknowledged and of delayed messages.
    #[must_use]
    pub fn new(retained: std::ops::Range<u64>, pending: u64, delayed: u64) -> Self {
        let settled = retained.end.saturating_sub(pending);
        Self { start: retained.start, settled, waiting: pending.saturating_sub(delayed) }
    }

    /// Returns the number of unacknowledged messages that are due.
    #[must_use]
    pub fn waiting(self) -> u64 {
        self.waiting
    }

    /// Returns whether the consumer has acknowledged no retained message.
    pub(super) fn is_at_start(self) -> bool {
        self.settled <= self.start
    }

    /// Returns whether deletion has moved the position since `earlier`.
    pub(super) fn was_pushed(self, earlier: Self) -> bool {
        self.is_at_start() && self.start > earlier.start && self.settled > earlier.settled
    }
}

/// The working pattern of one consumer in one partition.
#[derive(Debug, Default)]
pub struct Stall {
    pauses: Pauses,
    previous: Option<Progress>,
}

impl Stall {
    /// Records the position. Returns whether the consumer has moved it.
    pub fn observe(&mut self, now: Duration, progress: Progress) -> bool {
        let previous = self.previous.replace(progress).unwrap_or(progress);
        let has_moved = progress.settled != previous.settled && !progress.was_pushed(previous);
        self.pauses.observe(now, has_moved || progress.waiting == 0);
        has_moved
    }

    /// Returns the time for which messages have waited without progress, if that is unusual.
    #[must_use]
    pub fn overdue(&self) -> Option<Duration> {
        let quiet = Some(self.pauses.quiet()).filter(|quiet| *quiet >= GRACE)?;
        let habit = self.pauses.habit().map(|habit| habit.length + habit.margin);
        let allowed = self.pauses.scheduled().max(habit).unwrap_or_default() + GRACE;
        (quiet >= allowed).then_some(quiet)
    }
}
