//! The usual value of a series by time of day.
//!
//! The profile holds the mean of each UTC hour over about a week, and interpolates between the
//! hours. An hour enters the profile when it ends, so there are usual values from the second day
//! on. Periods shorter than a day need no model, because their peaks and troughs lie within the
//! range of a signal.

use crate::time::WallTime;

const HOUR_MILLIS: u64 = 3_600_000;
const HOURS_PER_DAY: u64 = 24;
/// The number of days that the mean of an hour averages over.
const DAYS_MAX: u64 = 7;

/// The mean of each hour of the day, in UTC, over about the latest week.
#[derive(Clone, Debug, Default)]
pub(super) struct DailyProfile {
    hours: [Mean; HOURS_PER_DAY as usize],
    /// The hour since the Unix epoch that `current` averages.
    current_hour: u64,
    current: Mean,
}

#[derive(Clone, Copy, Debug, Default)]
struct Mean {
    value: f64,
    count: u64,
}

impl Mean {
    /// Adds a value. Beyond `count_max` values, older ones fade exponentially.
    fn add(&mut self, value: f64, count_max: u64) {
        self.count = self.count.saturating_add(1).min(count_max);
        self.value += (value - self.value) / self.count as f64;
    }
}

impl DailyProfile {
    /// Learns a sample. Returns the usual value at its time, if an earlier day has shown it.
    pub(super) fn observe(&mut self, time: WallTime, value: f64) -> Option<f64> {
        let hour = time.0 / HOUR_MILLIS;
        if hour != self.current_hour {
            let finished = std::mem::take(&mut self.current);
            if finished.count > 0 {
                self.hours[index(self.current_hour)].add(finished.value, DAYS_MAX);
            }
            self.current_hour = hour;
        }
        self.current.add(value, u64::MAX);

        // Interpolates between the middles of the hours, so that the profile has no steps.
        let offset = (time.0 % HOUR_MILLIS) as f64 / HOUR_MILLIS as f64 - 0.5;
        let neighbour = if offset < 0.0 { hour + HOURS_PER_DAY - 1 } else { hour + 1 };
        let own = self.mean_at(hour)?;
        Some(own + offset.abs() * (self.mean_at(neighbour).unwrap_or(own) - own))
    }

    fn mean_at(&self, hour: u64) -> Option<f64> {
        let mean = self.hours[index(hour)];
        (mean.count > 0).then_some(mean.value)
    }
}

fn index(hour: u64) -> usize {
    (hour % HOURS_PER_DAY) as usize
}
