//! Bypasses a congested link through a relay that is measured to be faster (rule C11a).
//!
//! Gossip's congestion flag only starts a comparison. Each round then times the direct link and the
//! relays together, so a peer or a node that is slow itself makes no route look better.

use core::net::SocketAddr;
use std::collections::BTreeMap;
use std::time::Duration;

use super::{Probe, ROUND_RELAYS_MAX, Route};
use crate::backoff::Backoff;
use crate::cluster::gossip::PeerLatency;
use crate::time::Time;
use crate::zoo::is_planted;

/// The number of consecutive rounds that a relay must win to be used, or lose to be given up.
const DECIDING_ROUNDS: u32 = 3;
/// The pause between two rounds before a relay is used, and while it is.
const TRIAL_INTERVAL: Duration = Duration::from_secs(1);
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);
/// The least time that a relay must save. One that is in use must save half as much.
const SAVING_MIN: Duration = Duration::from_millis(20);
/// The pause after a trial or a bypass has ended. It grows, because the traffic that a bypass moves
/// may itself be what congests the link.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));
/// The time without a trial after which that pause starts afresh.
const FORGET_AFTER: Duration = Duration::from_secs(300);
/// The maximum number of concurrent trials. A node that is overloaded sees every link as congested.
const TRIALS_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// No trial starts before this time.
    Paused {
        until: Time,
    },
    Trial {
        wins: u32,
    },
    Bypassed {
        relay: SocketAddr,
        losses: u32,
    },
}

/// The comparison of the routes to one peer.
#[derive(Debug)]
struct Comparison {
    phase: Phase,
    /// The relays to time. After the first round, only the fastest is left.
    relays: Vec<SocketAddr>,
    /// The start of the next round, or `None` during a round or a pause.
    probe_at: Option<Time>,
    round: Option<u64>,
    /// The round trips of the current round, by relay. A failed probe has `None`.
    results: BTreeMap<Option<SocketAddr>, Option<Duration>>,
    pause: Duration,
    /// The position among the candidates at which the next trial begins.
    cursor: usize,
}

/// The bypasses of one node. Holds at most one entry per live member.
#[derive(Debug, Default)]
pub(super) struct Bypasses {
    peers: BTreeMap<SocketAddr, Comparison>,
    last_round: u64,
}

impl Bypasses {
    /// Starts trials for congested peers. `all` has the members that are reached directly.
    pub(super) fn on_latencies(
        &mut self,
        all: &BTreeMap<SocketAddr, PeerLatency>,
        first_cursor: usize,
        now: Time,
    ) {
        let is_live = |node: &SocketAddr| all.get(node).is_some_and(|it| it.round_trip.is_some());
        self.peers.retain(|to, one| {
            if one.relay().is_some_and(|relay| !is_live(&relay)) {
                one.give_up(now);
            }
            let is_old = matches!(one.phase, Phase::Paused { until } if until + FORGET_AFTER < now);
            is_live(to) && !is_old
        });
        let is_trial = |one: &&Comparison| matches!(one.phase, Phase::Trial { .. });
        let mut trials = self.peers.values().filter(is_trial).count();
        for (to, direct) in all.iter().filter(|(_, latency)| latency.is_congested) {
            if trials >= TRIALS_MAX {
                return;
            }
            // A relay whose first hop alone is too slow needs no probe. That hop's congestion flag
            // does not count, because jitter can keep it set on a link that is fast enough.
            let is_near = |time| is_faster(time, direct.round_trip, false);
            let candidates = all.iter().filter(|(_, hop)| hop.round_trip.is_some_and(is_near));
            let candidates: Vec<_> = candidates.map(|(relay, _)| *relay).collect();
            let one = self.peers.entry(*to).or_insert_with(|| Comparison::new(first_cursor, now));
            let is_due = matches!(one.phase, Phase::Paused { until } if until <= now);
            if is_due && !candidates.is_empty() {
                one.start_trial(&candidates, now);
                trials += 1;
            }
        }
    }

    pub(super) fn on_timed(&mut self, probe: Probe, round_trip: Option<Duration>, now: Time) {
        let one = self.peers.get_mut(&probe.route.to);
        let Some(one) = one.filter(|one| one.round == Some(probe.round)) else { return };
        one.results.insert(probe.route.relay, round_trip);
        if one.results.len() > one.relays.len() {
            one.finish_round(now);
        }
    }

    /// Ends the bypass over a route whose connection has failed. Returns whether there was one.
    pub(super) fn on_failed(&mut self, Route { to, relay }: Route, now: Time) -> bool {
        let one = self.peers.get_mut(&to).filter(|one| relay.is_some() && one.relay() == relay);
        let Some(one) = one else { return false };
        one.give_up(now);
        true
    }

    pub(super) fn start_due_rounds(&mut self, now: Time, probes: &mut Vec<Probe>) {
        for (&to, one) in &mut self.peers {
            if one.probe_at.take_if(|at| *at <= now).is_some() {
                self.last_round += 1;
                let round = *one.round.insert(self.last_round);
                one.results.clear();
                let probe = |relay| Probe { route: Route { to, relay }, is_timed: true, round };
                probes.extend(one.relays.iter().copied().map(Some).chain([None]).map(probe));
            }
        }
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        self.peers.values().filter_map(|one| one.probe_at).min()
    }

    pub(super) fn relays(&self) -> BTreeMap<SocketAddr, SocketAddr> {
        self.peers.iter().filter_map(|(to, one)| Some((*to, one.relay()?))).collect()
    }
}

impl Comparison {
    fn new(cursor: usize, now: Time) -> Self {
        let (relays, probe_at, round, results, pause) = Default::default();
        Self {
            phase: Phase::Paused { until: now },
            relays,
            probe_at,
            round,
            results,
            pause,
            cursor,
        }
    }

    fn relay(&self) -> Option<SocketAddr> {
        match self.phase {
            Phase::Bypassed { relay, .. } => Some(relay),
            Phase::Paused { .. } | Phase::Trial { .. } => None,
        }
    }

    /// Candidates take turns, because the nearest ones often share the congested path.
    fn start_trial(&mut self, candidates: &[SocketAddr], now: Time) {
        let first = self.cursor % candidates.len();
        let count = candidates.len().min(ROUND_RELAYS_MAX);
        self.cursor = first + count;
        self.relays = candidates.iter().copied().cycle().skip(first).take(count).collect();
        self.phase = Phase::Trial { wins: 0 };
        self.probe_at = Some(now);
    }

    fn finish_round(&mut self, now: Time) {
        let direct = self.results.get(&None).copied().flatten();
        let fastest = self.results.iter().filter_map(|(relay, time)| time.zip(*relay)).min();
        let winner = fastest.filter(|(time, _)| is_faster(*time, direct, self.relay().is_some()));
        self.phase = match (self.phase, winner) {
            _ if is_planted("congested-link-not-bypassed") => return self.give_up(now),
            (Phase::Trial { wins }, Some((_, relay))) if wins + 1 < DECIDING_ROUNDS => {
                self.relays = vec![relay];
                Phase::Trial { wins: wins + 1 }
            }
            (_, Some((_, relay))) => Phase::Bypassed { relay, losses: 0 },
            (Phase::Bypassed { relay, losses }, None) if losses + 1 < DECIDING_ROUNDS => {
                Phase::Bypassed { relay, losses: losses + 1 }
            }
            (_, None) => return self.give_up(now),
        };
        let interval = if self.relay().is_some() { REVIEW_INTERVAL } else { TRIAL_INTERVAL };
        self.round = None;
        self.probe_at = Some(now + interval);
    }

    fn give_up(&mut self, now: Time) {
        self.pause = RETRY_BACKOFF.after(self.pause);
        self.phase = Phase::Paused { until: now + self.pause };
        self.round = None;
        self.probe_at = None;
    }
}

/// Whether a relay is worth its second hop: it halves the round trip, or saves a quarter if it is
/// in use. A direct link that does not respond in time loses to any relay.
fn is_faster(relayed: Duration, direct: Option<Duration>, is_in_use: bool) -> bool {
    direct.is_none_or(|direct| {
        let needed = (direct / 2).max(SAVING_MIN) / if is_in_use { 2 } else { 1 };
        direct.saturating_sub(relayed) >= needed
    })
}
