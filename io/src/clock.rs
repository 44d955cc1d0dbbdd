//! The monotonic and wall clocks of a node, behind a trait so that the simulator can skew them.

use sprawl_core::time::{Now, Time};
use tokio::time::Instant;

/// A monotonic clock and a wall clock.
pub trait Clock: Clone + Send + Sync + 'static {
    /// Reads both clocks.
    fn now(&self) -> Now;

    /// Converts a monotonic `time` to the runtime's `Instant`.
    fn moment(&self, time: Time) -> Instant;
}

/// The operating system's clocks.
#[cfg(not(madsim))]
#[derive(Clone, Debug)]
pub struct SystemClock {
    start: Instant,
}

#[cfg(not(madsim))]
impl SystemClock {
    /// Creates a clock whose monotonic time starts now.
    #[must_use]
    pub fn start() -> Self {
        Self { start: Instant::now() }
    }
}

#[cfg(not(madsim))]
impl Clock for SystemClock {
    fn now(&self) -> Now {
        let wall =
            std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        Now {
            since_start: Time(0) + self.start.elapsed(),
            wall: sprawl_core::time::WallTime(wall.as_millis() as u64),
        }
    }

    fn moment(&self, time: Time) -> Instant {
        self.start + std::time::Duration::from_micros(time.0)
    }
}
