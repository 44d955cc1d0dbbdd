//! Slow links, in plans with `routing`.

use std::time::Duration;

use super::machine::ip;
use super::world::World;
use crate::env::net::SimNetwork;
use crate::plan::SimRng;

/// The latency of a congested link in microseconds: far above two hops over the slowest usual link.
pub(super) const CONGESTED_US: (u64, u64) = (110_000, 130_000);
/// The time for which gossip sees the usual latency first.
const BASELINE_TIME: Duration = Duration::from_secs(2);

impl World {
    /// Congests one link after another, until the faults heal.
    pub(super) fn congest_links(&mut self, mut rng: SimRng) {
        let net = self.net.clone();
        let count = self.machines.len();
        let usual = self.plan.link.latency_us;
        self.until_healed(async move {
            tokio::time::sleep(BASELINE_TIME).await;
            while let [one, other, ..] = rng.shuffled(0..count)[..] {
                set_latency(&net, one, other, CONGESTED_US);
                tokio::time::sleep(Duration::from_secs(rng.range(10, 30))).await;
                set_latency(&net, one, other, usual);
            }
        });
    }
}

/// Sets the latency between two machines, in both directions.
pub(super) fn set_latency(net: &SimNetwork, one: usize, other: usize, latency_us: (u64, u64)) {
    net.set(ip(one), ip(other), |link| link.latency_us = latency_us);
    net.set(ip(other), ip(one), |link| link.latency_us = latency_us);
}
