//! Time types. The core reads no clock; drivers pass the time in with each input.

use std::ops::Add;
use std::time::Duration;

use crate::ids::{BadNumber, check_range};

/// An instant on the node's monotonic clock, in microseconds since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

impl Add<Duration> for Time {
    type Output = Time;
    fn add(self, duration: Duration) -> Time {
        Time(self.0.saturating_add(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)))
    }
}

impl Time {
    /// The time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Time) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

/// A wall-clock time, in milliseconds since the Unix epoch. It may jump.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    serde::Serialize,
    serde::Deserialize,
)]
#[serde(try_from = "u64")]
pub struct WallTime(pub u64);

impl TryFrom<u64> for WallTime {
    type Error = BadNumber;
    fn try_from(millis: u64) -> Result<Self, BadNumber> {
        check_range(millis).map(Self)
    }
}

/// The time of an input, on both of the node's clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Now {
    /// Monotonic time, used for timers and ages.
    pub since_start: Time,
    /// Wall-clock time, which may jump either way. Cluster time is derived from it.
    pub wall: WallTime,
}
