//! The tolerance of NotBeforeDelay and NoExpiredDelivery in a cluster.
//!
//! One process stamps a message and another may deliver it, each by its own estimate of cluster
//! time. Clock faults and delayed heartbeats move these estimates apart, so the tolerance is the
//! spread that the run has had so far.

use sprawl_core::time::WallTime;

/// Base tolerance for rounding errors, needed even when all clocks are correct.
const ROUNDING_MS: u64 = 10;

/// The range of differences between any shard's cluster time and true time.
#[derive(Debug, Default)]
pub(crate) struct ClockSkew {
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
        self.behind_ms + self.ahead_ms + ROUNDING_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tolerance_is_the_spread_of_all_clocks() {
        let mut skew = ClockSkew::default();
        for (cluster_time, spread) in [(1_000, 0), (1_300, 300), (900, 400), (1_100, 400)] {
            skew.sample(WallTime(cluster_time), WallTime(1_000));
            assert_eq!(skew.tolerance_ms(), spread + ROUNDING_MS);
        }
    }
}
