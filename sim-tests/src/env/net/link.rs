//! The latency, bandwidth and faults of a directed link, and the network's traffic counters.

use std::time::Duration;

use crate::plan::SimRng;

/// The settings of a directed link. A rate of 0 consumes no random numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct LinkConfig {
    /// Minimum and maximum of the normal latency, in microseconds.
    pub(crate) latency_us: (u64, u64),
    /// Packets per thousand that get extra latency.
    pub(crate) tail_permille: u64,
    /// Maximum extra latency in microseconds, sampled log-uniformly.
    pub(crate) tail_us_max: u64,
    /// Packets per thousand that are lost. Connections retransmit them.
    pub(crate) loss_permille: u64,
    /// Datagrams per thousand that are duplicated.
    pub(crate) duplicate_permille: u64,
    /// Bandwidth in bytes per millisecond, or 0 for unlimited.
    pub(crate) bytes_per_ms: u64,
    /// Whether the link drops everything.
    pub(crate) cut: bool,
}

impl LinkConfig {
    /// Returns a fault-free link with the given latency range.
    pub(crate) fn reliable(latency_us: (u64, u64)) -> Self {
        Self {
            latency_us,
            tail_permille: 0,
            tail_us_max: 0,
            loss_permille: 0,
            duplicate_permille: 0,
            bytes_per_ms: 0,
            cut: false,
        }
    }

    pub(super) fn delay(&self, rng: &mut SimRng) -> Duration {
        let (min, max) = self.latency_us;
        let mut us = if min == max { min } else { rng.range(min, max) };
        if chance_permille(rng, self.tail_permille) {
            us += rng.log_range(1, self.tail_us_max.max(1));
        }
        Duration::from_micros(us)
    }

    pub(super) fn sample_loss(&self, rng: &mut SimRng) -> bool {
        chance_permille(rng, self.loss_permille)
    }

    pub(super) fn sample_duplicate(&self, rng: &mut SimRng) -> bool {
        chance_permille(rng, self.duplicate_permille)
    }
}

fn chance_permille(rng: &mut SimRng, permille: u64) -> bool {
    permille > 0 && rng.range(0, 999) < permille
}

/// Traffic counters of a network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NetworkCounts {
    /// Datagrams that were sent.
    pub(crate) datagrams: u64,
    /// Datagrams that did not arrive.
    pub(crate) lost: u64,
    /// Datagrams that were duplicated.
    pub(crate) duplicated: u64,
    /// Connection attempts.
    pub(crate) connections: u64,
    /// Connections that timed out on a cut link or a machine without power.
    pub(crate) timed_out: u64,
    /// Bytes that connections delivered.
    pub(crate) bytes: u64,
}
