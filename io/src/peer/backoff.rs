//! Exponential backoff with jitter for connection attempts.

use std::time::Duration;

use super::rng::SharedRng;

/// A delay that doubles up to a maximum.
pub(super) struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub(super) fn new(min: Duration, max: Duration) -> Self {
        assert!(min <= max, "minimum backoff {min:?} exceeds maximum {max:?}");
        Self { min, max, next: min }
    }

    /// Returns the next delay. Jitter keeps nodes that lost the same peer from reconnecting
    /// simultaneously.
    pub(super) fn next_delay(&mut self, rng: &SharedRng) -> Duration {
        let base = self.next;
        self.next = (base * 2).min(self.max);
        rng.jitter(base).min(self.max)
    }

    /// Resets the delay to the minimum. Call it after a connection that stayed up.
    pub(super) fn reset(&mut self) {
        self.next = self.min;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_the_maximum_and_resets() {
        let (min, max) = (Duration::from_millis(50), Duration::from_secs(1));
        let (rng, mut backoff) = (SharedRng::new([1; 32]), Backoff::new(min, max));
        for round in 0..2 {
            for doublings in 0..10 {
                let base = (min * (1 << doublings)).min(max);
                let wait = backoff.next_delay(&rng);
                let fits = base / 2..=(base * 3 / 2).min(max);
                assert!(fits.contains(&wait), "round {round}, {doublings}: {wait:?}");
            }
            backoff.reset();
        }
    }
}
