//! The tolerance of NotBeforeDelay and NoExpiredDelivery in a cluster.
//!
//! One process stamps a message and another may deliver it, each by its own estimate of cluster
//! time. Clock faults and delayed heartbeats move these estimates apart, so the tolerance is the
//! spread that the run has had so far. It never exceeds what the plan's faults explain, because a
//! bug in the clock would otherwise widen its own tolerance.

use std::time::Duration;

use sprawl_core::time::WallTime;

use crate::time::elapsed;

/// Base tolerance for rounding errors, needed even when all clocks are correct.
const ROUNDING_MS: u64 = 10;
/// The error of cluster time, which nodes estimate from round trips.
const SAMPLING_ERROR: Duration = Duration::from_millis(250);

/// The most by which the clocks of a plan can disagree.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClockError {
    /// The sum of all clock jumps.
    pub(crate) jumps: Duration,
    pub(crate) drift_ppm: u64,
    /// The longest delay of a link. A node that has just started may lag by this much.
    pub(crate) link_delay: Duration,
}

impl ClockError {
    /// Returns the bound for an interval that one node starts, and another ends within `interval`
    /// from now. One clock may be fast while the other is slow.
    pub(crate) fn within(self, interval: Duration) -> Duration {
        let drift = (elapsed() + interval).as_secs_f64() * self.drift_ppm as f64 / 1e6;
        self.jumps + Duration::from_secs_f64(2.0 * drift) + SAMPLING_ERROR
    }
}

/// The range of differences between any shard's cluster time and true time.
#[derive(Debug, Default)]
pub(crate) struct ClockSkew {
    pub(crate) planned: ClockError,
    behind_ms: u64,
    ahead_ms: u64,
}

impl ClockSkew {
    /// Records a shard's cluster time.
    pub(crate) fn sample(&mut self, cluster_time: WallTime, true_time: WallTime) {
        self.behind_ms = self.behind_ms.max(true_time.0.saturating_sub(cluster_time.0));
        self.ahead_ms = self.ahead_ms.max(cluster_time.0.saturating_sub(true_time.0));
    }

    pub(crate) fn tolerance_ms(&self) -> u64 {
        let explained = self.planned.within(Duration::ZERO) + self.planned.link_delay;
        (self.behind_ms + self.ahead_ms).min(explained.as_millis() as u64) + ROUNDING_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tolerance_is_the_spread_of_all_clocks_up_to_the_planned_error() {
        let planned = ClockError { jumps: Duration::from_secs(1), ..ClockError::default() };
        let mut skew = ClockSkew { planned, ..ClockSkew::default() };
        for (cluster_time, spread) in
            [(1_000, 0), (1_300, 300), (900, 400), (1_100, 400), (9_000, 1_250)]
        {
            skew.sample(WallTime(cluster_time), WallTime(1_000));
            assert_eq!(skew.tolerance_ms(), spread + ROUNDING_MS);
        }
    }
}
