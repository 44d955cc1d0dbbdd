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
pub(crate) type WallClockOffset = Arc<AtomicI64>;

/// Denominator of `drift_ppm`.
const MILLION: i64 = 1_000_000;

/// The clocks of one process.
#[derive(Clone, Debug)]
pub(crate) struct SimClock {
    run_start: Instant,
    process_start: Instant,
    offset: WallClockOffset,
    /// Parts per million by which both clocks run fast.
    drift_ppm: i64,
}

impl SimClock {
    /// Creates the clocks of a process that starts now, in a run that began at `run_start`.
    pub(crate) fn start(run_start: Instant, offset: WallClockOffset) -> Self {
        Self { run_start, process_start: Instant::now(), offset, drift_ppm: 0 }
    }

    /// Makes both clocks run fast by `drift_ppm`, or slow if it is negative.
    pub(crate) fn with_drift(self, drift_ppm: i64) -> Self {
        Self { drift_ppm, ..self }
    }

    /// Converts true elapsed time to the microseconds that these clocks measure.
    fn measured_us(&self, elapsed: Duration) -> u64 {
        let rate = (MILLION + self.drift_ppm) as u64;
        elapsed.as_micros() as u64 * rate / MILLION as u64
    }
}

impl Clock for SimClock {
    fn now(&self) -> Now {
        let now = Instant::now();
        let elapsed = (self.measured_us(now - self.run_start) / 1_000) as i64;
        let wall = EPOCH_MS + elapsed + self.offset.load(Ordering::Relaxed);
        let since_start = Time(self.measured_us(now - self.process_start));
        Now { since_start, wall: WallTime(wall.max(0) as u64) }
    }

    fn moment(&self, time: Time) -> Instant {
        // Round up to the first microsecond at which the clock shows `time`, so that timers never
        // fire early.
        let rate = (MILLION + self.drift_ppm) as u128;
        let elapsed = (u128::from(time.0) * MILLION as u128).div_ceil(rate);
        self.process_start + Duration::from_micros(elapsed as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drifting_clock_reaches_a_time_exactly_at_its_instant() {
        let runtime = madsim::runtime::Runtime::new();
        let clock =
            runtime.block_on(async { SimClock::start(Instant::now(), WallClockOffset::default()) });
        for drift_ppm in [-10_000, -37, 0, 100, 10_000] {
            let clock = clock.clone().with_drift(drift_ppm);
            for time in [1, 999, 1_000_003, 3_600_000_000] {
                let elapsed = clock.moment(Time(time)) - clock.process_start;
                assert!(clock.measured_us(elapsed) >= time, "{time} at {drift_ppm}");
                assert!(clock.measured_us(elapsed - Duration::from_micros(1)) < time);
            }
        }
    }
}
