//! Gossip tuning: intervals, timeouts and fanouts.

use std::time::Duration;

/// The fraction by which confirmations move the suspicion timeout from its maximum to its minimum,
/// in thousandths: `log(received + 1) / log(needed + 1)`. Rows are the confirmations needed, from
/// one; columns are those received, from zero.
const CONFIRMED: [[u64; 4]; 3] =
    [[0, 1_000, 1_000, 1_000], [0, 631, 1_000, 1_000], [0, 500, 792, 1_000]];

/// The gossip settings. All nodes of a cluster should use the same values.
#[derive(Clone, Debug)]
pub struct Thresholds {
    /// The interval between the probes of a healthy node.
    pub probe_interval: Duration,
    /// The timeout of a direct probe.
    pub direct_timeout: Duration,
    /// The additional timeout for indirect probes.
    pub indirect_timeout: Duration,
    /// The number of peers asked to probe an unresponsive member indirectly.
    pub indirect: usize,
    /// The minimum suspicion timeout in probe intervals, for a cluster of up to ten nodes.
    pub suspicion_factor: u32,
    /// Eager pushes within this window are combined into one datagram per peer.
    pub push_window: Duration,
    /// The delay between the first eager push and the second, which goes to other peers.
    pub push_again: Duration,
    /// The interval between gossip rounds while updates are pending.
    pub gossip_interval: Duration,
    /// The number of peers in each gossip round.
    pub gossip_fanout: usize,
    /// The interval between periodic exchanges.
    pub exchange_interval: Duration,
    /// The interval between attempts to reach a failed member or a missing seed.
    pub reconnect_interval: Duration,
    /// The time for which this node's view must be stable before it pulls a peer's differing view.
    pub repair_after: Duration,
    /// The time for which a member that failed or left stays listed.
    pub forget_after: Duration,
    /// Whether to prefer peers in this node's zone, and allow for the round trips to other zones.
    pub is_zone_aware: bool,
}

impl Default for Thresholds {
    fn default() -> Self {
        let millis = Duration::from_millis;
        Self {
            probe_interval: millis(200),
            direct_timeout: millis(50),
            indirect_timeout: millis(50),
            indirect: 3,
            suspicion_factor: 4,
            push_window: millis(5),
            push_again: millis(10),
            gossip_interval: millis(200),
            gossip_fanout: 3,
            exchange_interval: millis(30_000),
            reconnect_interval: millis(2_000),
            repair_after: millis(1_000),
            forget_after: millis(3_600_000),
            is_zone_aware: false,
        }
    }
}

impl Thresholds {
    /// Returns the number of peers in each eager push: ⌈ln N⌉ + 2 for N live members.
    pub(crate) fn push_fanout(&self, live: usize) -> usize {
        (live.max(1) as f64).ln().ceil() as usize + 2
    }

    /// Returns the number of times that an update is sent in gossip rounds or piggybacked.
    #[must_use]
    pub fn passes(&self, live: usize) -> u32 {
        3 * self.push_fanout(live) as u32
    }

    /// Returns the number of confirmations that give the shortest suspicion timeout: min(3, N − 2).
    pub(crate) fn confirmations(&self, live: usize) -> usize {
        live.saturating_sub(2).min(3)
    }

    /// Returns the suspicion timeout after `confirmed` confirmations, not counting the first
    /// accuser (Lifeguard, Dadgar et al. 2018, section 3). If no other node could confirm, it is
    /// the minimum.
    pub(crate) fn suspicion(&self, live: usize, confirmed: usize) -> Duration {
        let scale = ((live.max(1) as f64).log10() * 1_000.0).round().max(1_000.0) as u32;
        let minimum = self.probe_interval * self.suspicion_factor * scale / 1_000;
        let wanted = self.confirmations(live);
        let Some(row) = wanted.checked_sub(1) else { return minimum };
        let progress = CONFIRMED[row][confirmed.min(wanted)];
        minimum + minimum * (1_000 - progress) as u32 / 1_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspicion_falls_to_half_with_confirmations() {
        let millis = |live, confirmed| Thresholds::default().suspicion(live, confirmed).as_millis();
        assert_eq!([0, 1, 2, 3, 4].map(|c| millis(10, c)), [1_600, 1_200, 966, 800, 800]);
        assert_eq!([0, 3].map(|c| millis(100, c)), [3_200, 1_600]);
        assert_eq!([0, 3].map(|c| millis(1_000, c)), [4_800, 2_400]);
        assert_eq!([0, 1].map(|c| millis(3, c)), [1_600, 800]);
        assert_eq!([millis(1, 0), millis(2, 0)], [800, 800], "no other node could confirm");
    }

    #[test]
    fn push_fanout_grows_logarithmically() {
        let fanout = |live| Thresholds::default().push_fanout(live);
        assert_eq!([1, 2, 10, 100, 1_000].map(fanout), [2, 3, 5, 7, 9]);
    }
}
