//! Measures the load of a node's shards, which gossip reports to the other nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use sprawl_core::cluster::gossip::Load;
use sprawl_core::time::Time;

/// Minimum time between readings. A reading is the mean since the previous one.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The load counters of one shard. Only that shard writes them.
#[derive(Debug, Default)]
pub(crate) struct Gauge {
    busy_micros: AtomicU64,
    waiting_bytes: AtomicU64,
}

impl Gauge {
    /// Adds busy time, and sets the current size of the queued publishes.
    pub(crate) fn record(&self, worked: Duration, waiting_bytes: u64) {
        self.busy_micros.fetch_add(worked.as_micros() as u64, Ordering::Relaxed);
        self.waiting_bytes.store(waiting_bytes, Ordering::Relaxed);
    }
}

/// Reads the gauges of all shards.
#[derive(Debug)]
pub(crate) struct Gauges {
    shards: Vec<Arc<Gauge>>,
    read_at: Time,
    busy_micros: u64,
}

impl Gauges {
    /// Creates a reader whose first measurement starts at `now`. The gauges must not have recorded
    /// any busy time yet.
    pub(crate) fn new(shards: Vec<Arc<Gauge>>, now: Time) -> Self {
        Self { shards, read_at: now, busy_micros: 0 }
    }

    /// Returns the load since the last reading, or `None` if that was less than `READ_INTERVAL`
    /// ago.
    pub(crate) fn read(&mut self, now: Time) -> Option<Load> {
        let elapsed = now.since(self.read_at);
        if elapsed < READ_INTERVAL {
            return None;
        }
        let sum = |of: fn(&Gauge) -> &AtomicU64| -> u64 {
            self.shards.iter().map(|gauge| of(gauge).load(Ordering::Relaxed)).sum()
        };
        let busy = sum(|gauge| &gauge.busy_micros);
        let waiting_bytes = sum(|g| &g.waiting_bytes);
        let worked = u128::from(busy - self.busy_micros);
        let available = elapsed.as_micros() * self.shards.len().max(1) as u128;
        self.read_at = now;
        self.busy_micros = busy;
        // Work is counted when it finishes, so it may include time from before the last reading.
        let busy_permille = (worked * 1_000 / available).min(1_000) as u16;
        Some(Load { busy_permille, waiting_bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_is_the_mean_over_shards_since_the_last_reading() {
        let gauges: Vec<Arc<Gauge>> = (0..2).map(|_| Arc::default()).collect();
        let start = Time::default();
        let second = Duration::from_secs(1);
        let mut read = Gauges::new(gauges.clone(), start);
        gauges[0].record(second / 2, 10);
        gauges[1].record(second / 4, 7);
        assert_eq!(read.read(start + second / 2), None, "the interval has not elapsed");
        let load = Load { busy_permille: 375, waiting_bytes: 17 };
        assert_eq!(read.read(start + second), Some(load));
        gauges[1].record(second * 9, 0);
        let load = Load { busy_permille: 1_000, waiting_bytes: 10 };
        assert_eq!(read.read(start + second * 2), Some(load));
        let idle = Load { busy_permille: 0, waiting_bytes: 10 };
        assert_eq!(read.read(start + second * 4), Some(idle));
    }
}
