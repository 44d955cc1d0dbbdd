//! Detects a topic that receives no messages although some are due.

use std::time::Duration;

use super::SAMPLE_INTERVAL;
use super::pauses::{DAY, GRACE, LONG, Pauses, START_TOLERANCE, falls_short};

/// More traffic is expected after this long without a pause, or after this many pauses.
const STEADY_MIN: Duration = Duration::from_secs(120);
const PAUSES_MIN: u32 = 6;
/// The number of messages that must be missing from irregular traffic, so that it is not chance.
const MISSING_MIN: f64 = 20.0;
/// The weight of one sample in the recent rate.
const RATE_WEIGHT: f64 = 1.0 / 12.0;
/// The shortest time after which a silent topic counts as retired.
const RETIRED_MIN: Duration = Duration::from_secs(900);
/// The number of batches whose lengths are remembered.
const BATCHES_MAX: usize = 16;

/// The traffic pattern of one topic.
#[derive(Debug, Default)]
pub struct Silence {
    pauses: Pauses,
    first_active: Option<Duration>,
    /// The time from the first message to the latest.
    lifetime: Duration,
    steady_since: Duration,
    /// The number of pauses since the last long one.
    pause_count: u32,
    is_expected: bool,
    /// The times of the first and of the latest message of the current batch.
    batch: (Duration, Duration),
    /// The lengths of earlier batches in seconds, newest first.
    batches: Vec<u64>,
    /// The smoothed messages per second, as of the latest message.
    rate: f64,
}

impl Silence {
    /// Records the number of messages since the previous sample.
    pub fn observe(&mut self, now: Duration, messages: u64) {
        if messages == 0 {
            if self.first_active.is_some() {
                self.pauses.observe(now, false);
            }
            return;
        }
        let seconds = (self.pauses.quiet() + SAMPLE_INTERVAL).as_secs_f64();
        let weight = (RATE_WEIGHT * seconds / SAMPLE_INTERVAL.as_secs_f64()).min(1.0);
        self.rate += (messages as f64 / seconds - self.rate) * weight;
        let quiet = self.pauses.quiet();
        let is_due = |length| quiet + START_TOLERANCE >= length;
        let is_on_time = quiet >= LONG && self.pauses.scheduled().is_some_and(is_due);
        let ended = self.pauses.observe(now, true);
        if self.first_active.is_none() || ended.is_some_and(|length| length >= LONG) {
            // A stray message in the night promises no others.
            self.steady_since = now;
            self.pause_count = 0;
            self.is_expected = is_on_time;
        } else if ended.is_some() {
            self.steady_since = now;
            self.pause_count = self.pause_count.saturating_add(1);
        }
        if ended.is_some_and(|length| length >= GRACE) {
            self.batches.insert(0, self.batch_seconds());
            self.batches.truncate(BATCHES_MAX);
            self.batch.0 = now;
        }
        self.batch.1 = now;
        self.lifetime = now.saturating_sub(*self.first_active.get_or_insert(now));
        self.is_expected |= now >= self.steady_since + STEADY_MIN || self.pause_count >= PAUSES_MIN;
    }

    /// Returns the time since the latest message, if the next one is overdue.
    ///
    /// A topic counts as retired once it is overdue for as long as it was in use, or for a day.
    #[must_use]
    pub fn overdue(&self) -> Option<Duration> {
        let quiet = self.pauses.quiet();
        if quiet < GRACE {
            return None;
        }
        let usual = self.is_expected.then(|| self.usual_pause());
        let scheduled = match self.pauses.scheduled() {
            Some(length) if !self.pauses.is_early() => Some(length + GRACE),
            _ => None,
        };
        let allowed = scheduled.max(usual)?;
        let retired = allowed + self.lifetime.clamp(RETIRED_MIN, DAY);
        (allowed..retired).contains(&quiet).then_some(quiet)
    }

    fn batch_seconds(&self) -> u64 {
        self.batch.1.saturating_sub(self.batch.0).as_secs()
    }

    fn usual_pause(&self) -> Duration {
        let habit = self.pauses.habit().unwrap_or_default();
        let by_habit = habit.length + habit.margin + GRACE;
        if self.pauses.is_periodic() {
            let is_cut_short = falls_short(self.batch_seconds(), self.batches.clone());
            return if is_cut_short { GRACE } else { by_habit };
        }
        by_habit.max(Duration::from_secs((MISSING_MIN / self.rate).min(DAY.as_secs_f64()) as u64))
    }
}
