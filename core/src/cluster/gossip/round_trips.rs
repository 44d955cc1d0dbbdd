//! Round-trip times to members, so that probes wait long enough for distant ones.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::latency::{LatencyEstimate, PeerLatency};
use super::member::Member;
use super::table::MEMBERS_MAX;
use crate::ids::DiskId;
use crate::time::Time;

/// The longest round trip that is measured. A later response is attributed to a pause of its
/// sender.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// The number of recent probes whose responses are measured, even after their timeout.
const RECENT_PROBES: usize = 8;

/// The latest round trip to each member that responded after the direct timeout.
#[derive(Debug, Default)]
pub(super) struct RoundTrips {
    /// The number, target and send time of each recent probe.
    recent: VecDeque<(u64, DiskId, Time)>,
    slow: BTreeMap<DiskId, Duration>,
    /// The latency of every member that has responded directly.
    estimates: BTreeMap<DiskId, LatencyEstimate>,
}

impl RoundTrips {
    pub(super) fn on_probe(&mut self, number: u64, target: DiskId, now: Time) {
        if self.recent.len() == RECENT_PROBES {
            self.recent.pop_front();
        }
        self.recent.push_back((number, target, now));
    }

    /// Records the round-trip time of an ack that came directly from the probe's target.
    pub(super) fn on_ack(&mut self, number: u64, from: DiskId, now: Time, timeout: Duration) {
        let at = self.recent.iter().position(|probe| (probe.0, probe.1) == (number, from));
        let Some((_, _, sent)) = at.and_then(|at| self.recent.remove(at)) else { return };
        let round_trip = now.since(sent);
        if self.estimates.len() >= MEMBERS_MAX && !self.estimates.contains_key(&from) {
            self.estimates.pop_first();
        }
        self.estimates.entry(from).or_default().observe(round_trip, now);
        if round_trip <= timeout {
            self.slow.remove(&from);
        } else if round_trip <= ROUND_TRIP_MAX {
            if self.slow.len() >= MEMBERS_MAX {
                self.slow.pop_first();
            }
            self.slow.insert(from, round_trip);
        }
    }

    /// Returns the round-trip time to a member; zero if it is within the direct probe timeout or
    /// was not measured.
    pub(super) fn to(&self, member: DiskId) -> Duration {
        self.slow.get(&member).copied().unwrap_or_default()
    }

    /// Returns the median of the recent round trips to a member, if any was measured.
    pub(super) fn typical(&self, member: DiskId) -> Option<Duration> {
        Some(self.estimates.get(&member)?.round_trip()?.min(ROUND_TRIP_MAX))
    }

    pub(super) fn latency(&self, member: &Member) -> PeerLatency {
        let estimate =
            if member.state().is_live() { self.estimates.get(&member.disk) } else { None };
        PeerLatency {
            disk: member.disk,
            round_trip: estimate.and_then(LatencyEstimate::round_trip),
            is_congested: estimate.is_some_and(LatencyEstimate::is_congested),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_ack_lengthens_the_timeout_until_a_prompt_one() {
        let member = DiskId(1);
        let timeout = Duration::from_millis(50);
        let mut trips = RoundTrips::default();
        let mut measure = |number, from, millis: u64| {
            trips.on_probe(number, member, Time(0));
            trips.on_ack(number, from, Time(millis * 1_000), timeout);
            trips.to(member).as_millis()
        };
        assert_eq!(measure(1, DiskId(2), 300), 0, "a relayed ack is not measured");
        assert_eq!(measure(2, member, 300), 300);
        assert_eq!(measure(3, member, 5_000), 300, "a pause is not measured");
        assert_eq!(measure(4, member, 2), 0);
    }
}
