//! The clocks of a simulated node: a monotonic clock that starts with the process, and a wall clock
//! that faults can shift while it runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use sprawl_core::time::{Now, Time, WallTime};
use sprawl_io::clock::Clock;
use tokio::time::Instant;

/// True time at the start of every run: 2026-01-01.
const EPOCH_MS: i64 = 1_767_225_600_000;

/// Returns the true wall time `since_start_ms` after the start of the run.
pub(crate) fn wall(since_start_ms: u64) -> WallTime {
    WallTime(EPOCH_MS as u64 + since_start_ms)
}

/// The error of a node's wall clock in milliseconds, set by clock faults.
pub(crate) type WallError = Arc<AtomicI64>;

/// Denominator of `drift_ppm`.
const MILLION: i64 = 1_000_000;

/// The clocks of one process.
#[derive(Clone, Debug)]
pub(crate) struct SimClock {
    world: Instant,
    process: Instant,
    error: WallError,
    /// Parts per million by which both clocks run fast.
    drift_ppm: i64,
}

impl SimClock {
    /// Creates the clocks of a process that starts now, in a run that began at `run_start`.
    pub(crate) fn start(world: Instant, error: WallError) -> Self {
        Self { world, process: Instant::now(), error, drift_ppm: 0 }
    }

    /// Makes both clocks run fast by `drift_ppm`, or slow if it is negative.
    pub(crate) fn drifting(self, drift_ppm: i64) -> Self {
        Self { drift_ppm, ..self }
    }

    /// Converts true elapsed time to the microseconds that these clocks measure.
    fn shown(&self, passed: Duration) -> u64 {
        let pace = (MILLION + self.drift_ppm) as u64;
        passed.as_micros() as u64 * pace / MILLION as u64
    }
}

impl Clock for SimClock {
    fn now(&self) -> Now {
        let now = Instant::now();
        let passed = (self.shown(now - self.world) / 1_000) as i64;
        let wall = EPOCH_MS + passed + self.error.load(Ordering::Relaxed);
        let since_start = Time(self.shown(now - self.process));
        Now { since_start, wall: WallTime(wall.max(0) as u64) }
    }

    fn moment(&self, time: Time) -> Instant {
        // Round up to the first microsecond at which the clock shows `time`, so that timers never
        // fire early.
        let pace = (MILLION + self.drift_ppm) as u128;
        let passed = (u128::from(time.0) * MILLION as u128).div_ceil(pace);
        self.process + Duration::from_micros(passed as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_drifts_shows_a_time_at_its_moment_and_not_before() {
        let runtime = madsim::runtime::Runtime::new();
        let clock =
            runtime.block_on(async { SimClock::start(Instant::now(), WallError::default()) });
        for drift_ppm in [-10_000, -37, 0, 100, 10_000] {
            let clock = clock.clone().drifting(drift_ppm);
            for time in [1, 999, 1_000_003, 3_600_000_000] {
                let passed = clock.moment(Time(time)) - clock.process;
                assert!(clock.shown(passed) >= time, "{time} at {drift_ppm}");
                assert!(clock.shown(passed - Duration::from_micros(1)) < time);
            }
        }
    }
}
