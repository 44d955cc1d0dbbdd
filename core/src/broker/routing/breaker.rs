//! A circuit breaker per peer. After several consecutive undelivered calls, further calls fail
//! immediately. While the breaker is open, it lets one probe through per interval.
//!
//! A probe may be a long poll, so the next probe does not wait for its response.
//!
//! # R6. A circuit breaker protects unreachable nodes
//!
//! *Without it:* a thousand waiting clients each dial a dead node every 250 ms. With only one
//! probe, a five-second long poll blocks all other calls.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::backoff::Backoff;
use crate::cluster::metadata::NODES_MAX;
use crate::ids::DiskId;
use crate::time::Time;
use crate::zoo::is_planted;

/// The number of consecutive undelivered calls that opens a breaker.
pub(crate) const FAILURES_MAX: u32 = 5;
/// The initial open interval. Each failed probe doubles it.
const OPEN_MIN: Duration = Duration::from_millis(100);
/// The maximum open interval.
const OPEN_MAX: Duration = Duration::from_secs(1);

/// The breaker of a peer with recent failures.
#[derive(Clone, Copy, Debug, Default)]
struct Breaker {
    /// The number of consecutive undelivered calls.
    failures: u32,
    /// The current open interval; zero while the breaker is closed.
    interval: Duration,
    /// The time at which the next probe is allowed.
    until: Time,
    /// The same for a publish while another probe is in flight.
    publish_until: Time,
    /// The number of probes in flight.
    probes: u32,
}

/// The breakers of one shard. Reachable peers have no entry.
#[derive(Debug, Default)]
pub(crate) struct Breakers(BTreeMap<DiskId, Breaker>);

impl Breakers {
    /// Whether a call may be made. A call that an open breaker admits is a probe.
    pub(crate) fn admits(&mut self, peer: DiskId, now: Time) -> bool {
        let Some(breaker) = self.0.get_mut(&peer).filter(|held| !held.interval.is_zero()) else {
            return true;
        };
        let admitted = breaker.until <= now;
        if admitted {
            breaker.probes = breaker.probes.saturating_add(1);
            breaker.until = now + breaker.interval;
        }
        admitted
    }

    /// Like [`Self::admits`], for a publish. It has a turn of its own while a probe is in flight,
    /// because long polls could otherwise take every turn, and answer none for seconds.
    pub(crate) fn admits_publish(&mut self, peer: DiskId, now: Time) -> bool {
        let is_admitted = self.admits(peer, now);
        let Some(breaker) = self.0.get_mut(&peer) else { return is_admitted };
        let has_turn = !is_admitted && breaker.probes > 0 && breaker.publish_until <= now;
        if is_admitted || has_turn {
            breaker.probes = breaker.probes.saturating_add(has_turn.into());
            breaker.publish_until = now + breaker.interval;
        }
        is_admitted || has_turn
    }

    /// The time at which an open breaker admits its next probe.
    #[cfg(test)]
    fn next_probe_at(&self, peer: DiskId) -> Option<Time> {
        self.0.get(&peer).filter(|breaker| !breaker.interval.is_zero()).map(|breaker| breaker.until)
    }

    /// Closes the breaker, because the peer responded.
    pub(crate) fn on_response(&mut self, peer: DiskId) {
        if is_planted("breaker-never-closes") {
            self.0.get_mut(&peer).into_iter().for_each(Breaker::end_probe);
            return;
        }
        self.0.remove(&peer);
    }

    /// Records an undelivered call. Returns whether it opened or reopened the breaker.
    pub(crate) fn on_not_delivered(&mut self, peer: DiskId, now: Time) -> bool {
        let breaker = self.0.entry(peer).or_default();
        breaker.failures = breaker.failures.saturating_add(1);
        let opens =
            breaker.probes > 0 || breaker.interval.is_zero() && breaker.failures >= FAILURES_MAX;
        if opens {
            breaker.open(now);
        }
        opens
    }

    /// Records a call with an unknown outcome. If a probe is in flight, it counts as failed.
    pub(crate) fn on_unknown(&mut self, peer: DiskId, now: Time) {
        if let Some(breaker) = self.0.get_mut(&peer).filter(|held| held.probes > 0) {
            breaker.open(now);
        }
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(&DiskId) -> bool) {
        self.0.retain(|peer, _| is_kept(peer));
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        if self.0.len() > NODES_MAX {
            return Err(format!("{} breakers, the limit is {NODES_MAX}", self.0.len()));
        }
        Ok(())
    }
}

impl Breaker {
    fn end_probe(&mut self) {
        self.failures = 0;
        self.probes = self.probes.saturating_sub(1);
    }

    fn open(&mut self, now: Time) {
        self.interval = Backoff::new(OPEN_MIN, OPEN_MAX).after(self.interval);
        self.until = now + self.interval;
        self.probes = self.probes.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: DiskId = DiskId(2);

    fn at(millis: u64) -> Time {
        Time::default() + Duration::from_millis(millis)
    }

    fn opened() -> Breakers {
        let mut breakers = Breakers::default();
        for _ in 1..FAILURES_MAX {
            assert!(breakers.admits(PEER, at(0)));
            assert!(!breakers.on_not_delivered(PEER, at(0)));
        }
        assert!(breakers.on_not_delivered(PEER, at(0)), "the last failure opens the breaker");
        breakers
    }

    #[test]
    fn breaker_opens_admits_one_probe_and_closes() {
        let mut breakers = opened();
        assert!(!breakers.admits(PEER, at(99)));
        assert!(breakers.admits(DiskId(3), at(0)), "each peer has its own breaker");
        assert!(breakers.admits(PEER, at(100)), "the first probe is admitted");
        assert!(!breakers.admits(PEER, at(199)), "one probe per interval");
        assert!(breakers.admits(PEER, at(200)), "a pending probe does not block the next");
        breakers.on_response(PEER);
        assert!(breakers.admits(PEER, at(200)) && breakers.admits(PEER, at(200)));
    }

    #[test]
    fn long_polls_do_not_take_the_turn_of_a_publish() {
        let mut breakers = opened();
        assert!(!breakers.admits_publish(PEER, at(99)));
        assert!(breakers.admits(PEER, at(100)) && breakers.admits_publish(PEER, at(101)));
        assert!(!breakers.admits_publish(PEER, at(102)), "one publish per interval");
    }

    #[test]
    fn failed_probes_double_the_interval_and_success_resets_it() {
        let mut breakers = opened();
        let mut now = at(0);
        let mut intervals = Vec::new();
        for _ in 0..6 {
            let until = breakers.next_probe_at(PEER).expect("the breaker is open");
            intervals.push(until.since(now).as_millis());
            now = until;
            assert!(breakers.admits(PEER, now));
            assert!(breakers.on_not_delivered(PEER, now));
        }
        assert_eq!(intervals, [100, 200, 400, 800, 1_000, 1_000]);
        breakers.on_response(PEER);
        let mut reset = breakers;
        assert!(
            (0..4).all(|_| !reset.on_not_delivered(PEER, now)) && reset.on_not_delivered(PEER, now)
        );
        assert_eq!(reset.next_probe_at(PEER), Some(now + OPEN_MIN));
    }

    #[test]
    fn probe_with_unknown_outcome_keeps_the_breaker_open() {
        let mut breakers = opened();
        breakers.on_unknown(PEER, at(50));
        assert_eq!(breakers.next_probe_at(PEER), Some(at(100)), "no probe was in flight");
        assert!(breakers.admits(PEER, at(100)));
        breakers.on_unknown(PEER, at(130));
        assert!(!breakers.admits(PEER, at(329)) && breakers.admits(PEER, at(330)));
        breakers.retain(|_| false);
        assert!(breakers.admits(PEER, at(330)) && breakers.check().is_ok());
    }
}
