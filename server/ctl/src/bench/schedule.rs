//! The send schedule of a benchmark. It never waits for the node: if the node is slow, messages are
//! sent late and their latency still counts from the scheduled time.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

/// Nanoseconds per second.
const SECOND: u128 = 1_000_000_000;

/// A fixed message rate, divided into batches. Batch 0 is due at the start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    began: Instant,
    /// Messages per second.
    rate: u64,
    /// Messages per batch.
    batch: u64,
    /// Total number of messages.
    pub(super) messages: u64,
}

impl Schedule {
    /// Creates a schedule that starts now.
    pub(super) fn start(rate: u64, batch: u64, duration: Duration) -> Self {
        let messages = u128::from(rate) * duration.as_nanos() / SECOND;
        let messages = u64::try_from(messages).unwrap_or(u64::MAX).max(1);
        Self { began: Instant::now(), rate, batch, messages }
    }

    /// Returns the number of batches.
    pub(super) fn batches(&self) -> u64 {
        self.messages.div_ceil(self.batch)
    }

    /// Returns the message numbers of a batch.
    pub(super) fn batch_messages(&self, index: u64) -> Range<u64> {
        index * self.batch..self.messages.min((index + 1) * self.batch)
    }

    /// Returns the time at which a batch is due.
    pub(super) fn due(&self, index: u64) -> Instant {
        self.after(u128::from(index) * u128::from(self.batch))
    }

    /// Returns the time at which a message's batch is due.
    pub(super) fn due_of(&self, message: u64) -> Instant {
        self.due(message / self.batch)
    }

    /// Returns the end of the schedule: one message interval after the last message.
    pub(super) fn end(&self) -> Instant {
        self.after(u128::from(self.messages))
    }

    /// Returns the time at which `messages` messages have been sent at the scheduled rate.
    fn after(&self, messages: u128) -> Instant {
        let nanos = messages * SECOND / u128::from(self.rate);
        self.began + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Returns the start time.
    pub(super) fn began(&self) -> Instant {
        self.began
    }

    /// Counts the batches that are due at or before `moment`.
    fn due_by(&self, moment: Instant) -> u64 {
        let nanos = moment.saturating_duration_since(self.began).as_nanos() + 1;
        let batches = (nanos * u128::from(self.rate)).div_ceil(u128::from(self.batch) * SECOND);
        u64::try_from(batches).unwrap_or(u64::MAX).min(self.batches())
    }

    /// Returns a semaphore that gains a permit whenever a batch becomes due. A dedicated thread
    /// adds them, because Tokio's timers round up to the millisecond, which would count as node
    /// latency.
    pub(super) fn pace(self) -> Arc<Semaphore> {
        let due = Arc::new(Semaphore::new(0));
        let permits = due.clone();
        std::thread::spawn(move || {
            let mut given = 0;
            while given < self.batches() {
                let now = Instant::now();
                let by_now = self.due_by(now);
                permits.add_permits(usize::try_from(by_now - given).unwrap_or(usize::MAX));
                given = by_now;
                std::thread::park_timeout(self.due(given).saturating_duration_since(now));
            }
        });
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_due_at_the_rate() {
        let schedule = Schedule::start(1_000, 1, Duration::from_secs(2));
        assert_eq!((schedule.messages, schedule.batches()), (2_000, 2_000));
        let at = |index| schedule.due(index) - schedule.began();
        assert_eq!((at(0), at(1), at(1_999)), millis(0, 1, 1_999));
        assert_eq!(schedule.end() - schedule.began(), Duration::from_secs(2));
    }

    #[test]
    fn last_batch_holds_the_remainder() {
        let schedule = Schedule::start(100, 30, Duration::from_secs(1));
        assert_eq!(schedule.batches(), 4);
        assert_eq!((schedule.batch_messages(0), schedule.batch_messages(3)), (0..30, 90..100));
        assert_eq!(schedule.due(2) - schedule.began(), Duration::from_millis(600));
        assert_eq!(schedule.due_of(89), schedule.due(2));
    }

    #[test]
    fn batch_is_due_exactly_at_its_scheduled_time() {
        for (rate, batch) in [(1, 1), (3, 1), (7, 2), (1_000_000, 1), (999_999, 1_000)] {
            let schedule = Schedule::start(rate, batch, Duration::from_secs(30));
            for index in [0, 1, 2, 3, 10, schedule.batches() - 1] {
                let index = index.min(schedule.batches() - 1);
                let due = schedule.due(index);
                assert_eq!(schedule.due_by(due), index + 1, "{rate} {batch} {index}");
                let before =
                    due.checked_sub(Duration::from_nanos(1)).expect("the clock is past its origin");
                assert!(index == 0 || schedule.due_by(before) == index, "{rate} {batch} {index}");
            }
            assert_eq!(
                schedule.due_by(schedule.end() + Duration::from_secs(9)),
                schedule.batches()
            );
        }
    }

    #[test]
    fn schedule_has_at_least_one_message() {
        assert_eq!(Schedule::start(1, 1, Duration::from_millis(1)).messages, 1);
    }

    fn millis(a: u64, b: u64, c: u64) -> (Duration, Duration, Duration) {
        (Duration::from_millis(a), Duration::from_millis(b), Duration::from_millis(c))
    }
}
