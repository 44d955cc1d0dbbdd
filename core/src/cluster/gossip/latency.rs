//! Peer latency, estimated from the round trips of probes, and congestion detection.
//!
//! A peer is compared with its own baseline, so a distant peer does not count as congested.

use std::collections::VecDeque;
use std::time::Duration;

use crate::ids::DiskId;
use crate::time::Time;

/// The number of recent round trips whose median is the estimate.
const SAMPLES_MAX: usize = 5;
/// The baseline is the shortest round trip in the current window and the previous one. A lasting
/// change of route therefore becomes the new baseline.
const BASELINE_WINDOW: Duration = Duration::from_secs(300);
/// The least delay over the baseline that counts as congestion.
const QUEUEING_MIN: Duration = Duration::from_millis(20);

/// The measured latency to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PeerLatency {
    /// The node.
    pub disk: DiskId,
    /// The median of the recent round trips; `None` before the first, and for a node that is down.
    pub round_trip: Option<Duration>,
    /// Whether the round trip is well above the shortest one of the last minutes.
    pub is_congested: bool,
}

/// The recent round trips to one peer.
#[derive(Debug, Default)]
pub(super) struct LatencyEstimate {
    samples: VecDeque<Duration>,
    /// The shortest round trip in the previous window and in the current one.
    shortest: [Option<Duration>; 2],
    window_ends_at: Time,
    is_congested: bool,
}

impl LatencyEstimate {
    pub(super) fn observe(&mut self, round_trip: Duration, now: Time) {
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(round_trip);
        if now >= self.window_ends_at {
            self.shortest = [self.shortest[1], None];
            self.window_ends_at = now + BASELINE_WINDOW;
        }
        let shortest = self.shortest[1].map_or(round_trip, |known| known.min(round_trip));
        self.shortest[1] = Some(shortest);
        let baseline = self.shortest[0].map_or(shortest, |previous| previous.min(shortest));
        let queueing = self.round_trip().unwrap_or_default().saturating_sub(baseline);
        // Congestion ends at half the delay at which it begins, so that the flag does not flap.
        let limit = baseline.max(QUEUEING_MIN) / if self.is_congested { 2 } else { 1 };
        self.is_congested = self.samples.len() == SAMPLES_MAX && queueing > limit;
    }

    pub(super) fn round_trip(&self) -> Option<Duration> {
        let mut sorted: Vec<Duration> = self.samples.iter().copied().collect();
        sorted.sort_unstable();
        sorted.get(sorted.len().saturating_sub(1) / 2).copied()
    }

    pub(super) fn is_congested(&self) -> bool {
        self.is_congested
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes round trips at one time, and returns whether the peer is then congested.
    fn observe(estimate: &mut LatencyEstimate, second: u64, millis: &[u64]) -> bool {
        for &millis in millis {
            estimate.observe(Duration::from_millis(millis), Time(second * 1_000_000));
        }
        estimate.is_congested()
    }

    #[test]
    fn distance_and_outliers_are_not_congestion() {
        let mut estimate = LatencyEstimate::default();
        assert_eq!(estimate.round_trip(), None);
        assert!(!observe(&mut estimate, 0, &[150, 160, 900, 170, 800]));
        assert_eq!(estimate.round_trip(), Some(Duration::from_millis(170)));
    }

    #[test]
    fn congestion_begins_above_the_limit_and_ends_below_half_of_it() {
        let mut estimate = LatencyEstimate::default();
        assert!(!observe(&mut estimate, 0, &[1, 1, 16, 16, 16]));
        assert!(observe(&mut estimate, 1, &[40; 3]));
        assert!(observe(&mut estimate, 2, &[16; 5]));
        assert!(!observe(&mut estimate, 3, &[5; 3]));
    }

    #[test]
    fn lasting_latency_becomes_the_baseline() {
        let mut estimate = LatencyEstimate::default();
        assert!(observe(&mut estimate, 0, &[1, 80, 80, 80, 80]));
        assert!(observe(&mut estimate, 300, &[80]));
        assert!(!observe(&mut estimate, 600, &[80]));
    }
}
