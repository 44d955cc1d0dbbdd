//! Exponential backoff.

use std::time::Duration;

/// A schedule of delays that double from a minimum up to a maximum.
///
/// The schedule has no state: the caller keeps the current delay, and adds jitter if it needs any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The first delay.
    pub min: Duration,
    /// The longest delay.
    pub max: Duration,
}

impl Backoff {
    /// Creates a schedule. If `min` exceeds `max`, every delay is `max`.
    #[must_use]
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max }
    }

    /// Returns the delay that follows `previous`. A `previous` of zero starts the schedule.
    #[must_use]
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).max(self.min).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_from_min_up_to_max() {
        let backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        let mut delay = Duration::ZERO;
        for expected in [1, 2, 4, 5, 5] {
            delay = backoff.after(delay);
            assert_eq!(delay, Duration::from_secs(expected));
        }
    }

    #[test]
    fn delay_never_exceeds_max() {
        let short = Duration::from_secs(1);
        let long = Duration::from_secs(5);
        assert_eq!(Backoff::new(short, long).after(Duration::MAX), long);
        assert_eq!(Backoff::new(long, short).after(Duration::ZERO), short);
    }
}
