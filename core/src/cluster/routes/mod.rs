//! Chooses the route to each peer: the direct link, or a relay while that link is broken (rule
//! C11).
//!
//! A peer is dialed directly until a connection to it fails. The node then probes it through other
//! members. It uses a relay only if that relay reaches the peer and a *later* direct probe does
//! not, so a peer that was merely down or paused is never relayed. Probes run beside the real
//! connections, and never delay their failure.
//!
//! A link that works but is congested is bypassed by the rules of the `congestion` module.

mod congestion;
#[cfg(test)]
mod congestion_tests;
#[cfg(test)]
mod tests;

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::backoff::Backoff;
use crate::cluster::gossip::PeerLatency;
use crate::time::Time;
use crate::zoo::is_planted;
use congestion::Bypasses;

/// The number of relays that one round of a search probes at once.
const ROUND_RELAYS_MAX: usize = 3;
/// The delay before each round of a search. The first lets an ordinary reconnect succeed.
const SEARCH_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(4));
/// A search ends when no connection to its peer has failed for this long: nothing needs the peer.
const SEARCH_IDLE_MAX: Duration = Duration::from_secs(15);
/// When a relay fails, the direct link is taken to be still broken for this long.
const KNOWN_BROKEN_FOR: Duration = Duration::from_secs(5);
/// The pause between two probes of a broken link.
const DIRECT_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The number of consecutive successful probes after which a broken link is used again.
const RETURN_PROBES: u32 = 3;

/// The way to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Route {
    /// The peer's address.
    pub to: SocketAddr,
    /// The member that carries the connection, or `None` for the direct link.
    pub relay: Option<SocketAddr>,
}

impl Route {
    /// Creates a route.
    #[must_use]
    pub fn new(to: SocketAddr, relay: Option<SocketAddr>) -> Self {
        Self { to, relay }
    }
}

/// A request to the driver: complete a handshake over the route, and report the result as
/// [`RouteInput::Probed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Probe {
    /// The route to try.
    pub route: Route,
    /// Whether to time a round trip after the handshake, and report [`RouteInput::Timed`] instead.
    pub is_timed: bool,
    /// Identifies the probes that were started together, so that late results are ignored.
    round: u64,
}

/// An event that may change a route.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RouteInput {
    /// The addresses of the other registered nodes. Only they relay, or are reached by a relay.
    Members(BTreeSet<SocketAddr>),
    /// A connection was established.
    Connected(Route),
    /// A connection could not be established, or fell silent.
    Failed(Route),
    /// A probe has ended. The flag says whether it reached the peer.
    Probed(Probe, bool),
    /// The time of [`Routes::wakeup`] has come.
    Woke,
    /// Gossip's latest measurements of the direct links.
    Latencies(BTreeMap<SocketAddr, PeerLatency>),
    /// A timed probe has ended with this round trip, or has failed.
    Timed(Probe, Option<Duration>),
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Probes relays. `delay` is the pause before the current round.
    Searching { delay: Duration },
    /// A relay has reached the peer. Probes whether the direct link still fails.
    Confirming { relay: SocketAddr },
    /// Uses the relay, and probes the direct link. `successes` counts consecutive results.
    Relayed { relay: SocketAddr, successes: u32 },
}

/// A peer whose direct link has failed.
#[derive(Debug)]
struct Detour {
    phase: Phase,
    /// The start of the next round of probes, or `None` during a round.
    probe_at: Option<Time>,
    /// The current round, and the number of its probes that have not ended.
    round: u64,
    pending: usize,
    /// The position among the candidates at which the next round of a search begins.
    cursor: usize,
    /// The time of the last failed connection.
    failed_at: Time,
    /// Until this time, a relay is used without another probe of the direct link.
    known_broken_until: Time,
}

impl Detour {
    fn relay(&self) -> Option<SocketAddr> {
        match self.phase {
            Phase::Relayed { relay, .. } => Some(relay),
            Phase::Searching { .. } | Phase::Confirming { .. } => None,
        }
    }

    /// Abandons the current round, and schedules the first of `phase`.
    fn enter(&mut self, phase: Phase, at: Time) {
        self.phase = phase;
        self.probe_at = Some(at);
        self.pending = 0;
    }

    fn use_relay(&mut self, relay: SocketAddr, successes: u32, now: Time) {
        self.enter(Phase::Relayed { relay, successes }, now + DIRECT_PROBE_INTERVAL);
    }
}

/// The routes from one node to its peers. Holds at most one entry per member.
#[derive(Debug)]
pub struct Routes {
    members: BTreeSet<SocketAddr>,
    detours: BTreeMap<SocketAddr, Detour>,
    bypasses: Bypasses,
    last_round: u64,
    /// Differs between nodes, so that they do not all choose the same relay.
    first_cursor: usize,
}

impl Routes {
    /// Creates the routes of a node that knows no members yet. `seed` is any random number.
    #[must_use]
    pub fn new(seed: u16) -> Self {
        let (members, detours, bypasses) = Default::default();
        Self { members, detours, bypasses, last_round: 0, first_cursor: seed.into() }
    }

    /// Handles one input, and appends the probes to start to `probes`.
    pub fn handle(&mut self, now: Time, input: RouteInput, probes: &mut Vec<Probe>) {
        match input {
            RouteInput::Members(members) => self.on_members(members, now),
            RouteInput::Connected(route) => self.on_connected(route),
            RouteInput::Failed(route) => self.on_failed(route, now),
            RouteInput::Probed(probe, is_reached) => self.on_probed(probe, is_reached, now),
            RouteInput::Woke => {}
            RouteInput::Latencies(mut all) => {
                all.retain(|to, _| self.members.contains(to) && !self.detours.contains_key(to));
                self.bypasses.on_latencies(&all, self.first_cursor, now);
            }
            RouteInput::Timed(probe, round_trip) => self.bypasses.on_timed(probe, round_trip, now),
        }
        self.bypasses.start_due_rounds(now, probes);
        let is_due = |detour: &Detour| detour.probe_at.is_some_and(|at| at <= now);
        let due = self.detours.iter().filter(|(_, detour)| is_due(detour)).map(|(to, _)| *to);
        for to in due.collect::<Vec<_>>() {
            self.start_round(to, now, probes);
        }
    }

    /// The time at which the driver must deliver [`RouteInput::Woke`].
    #[must_use]
    pub fn wakeup(&self) -> Option<Time> {
        self.detours
            .values()
            .filter_map(|detour| detour.probe_at)
            .chain(self.bypasses.wakeup())
            .min()
    }

    /// Returns the relay of each peer that is not dialed directly.
    #[must_use]
    pub fn relays(&self) -> BTreeMap<SocketAddr, SocketAddr> {
        self.detours.iter().filter_map(|(to, detour)| Some((*to, detour.relay()?))).collect()
    }

    /// Returns the relay that carries messages to each peer whose link is congested. An entry of
    /// [`relays`](Self::relays) takes precedence.
    #[must_use]
    pub fn bypasses(&self) -> BTreeMap<SocketAddr, SocketAddr> {
        self.bypasses.relays()
    }

    /// Returns the members that may relay: those whose own direct link is not in doubt.
    fn candidates(&self) -> Vec<SocketAddr> {
        self.members.iter().filter(|member| !self.detours.contains_key(member)).copied().collect()
    }

    fn on_members(&mut self, members: BTreeSet<SocketAddr>, now: Time) {
        self.detours.retain(|to, _| members.contains(to));
        let has_left = |relay: &SocketAddr| !members.contains(relay);
        for (to, relay) in self.relays().into_iter().filter(|(_, relay)| has_left(relay)) {
            self.on_failed(Route::new(to, Some(relay)), now);
        }
        self.members = members;
    }

    fn on_connected(&mut self, Route { to, relay }: Route) {
        // Once a relay is in use, only consecutive probes show that the link is back.
        if relay.is_none() && self.detours.get(&to).is_some_and(|one| one.relay().is_none()) {
            self.detours.remove(&to);
        }
    }

    fn on_failed(&mut self, Route { to, relay }: Route, now: Time) {
        // The failure of a bypass says nothing about the direct link.
        if self.bypasses.on_failed(Route { to, relay }, now) && !self.detours.contains_key(&to) {
            return;
        }
        if !self.members.contains(&to) || is_planted("broken-link-not-bypassed") {
            return;
        }
        let detour = self.detours.entry(to).or_insert(Detour {
            phase: Phase::Searching { delay: SEARCH_BACKOFF.min },
            probe_at: Some(now + SEARCH_BACKOFF.min),
            round: 0,
            pending: 0,
            cursor: self.first_cursor,
            failed_at: now,
            known_broken_until: now,
        });
        detour.failed_at = now;
        if relay.is_some() && relay == detour.relay() {
            detour.known_broken_until = now + KNOWN_BROKEN_FOR;
            detour.enter(Phase::Searching { delay: Duration::ZERO }, now);
        }
    }

    fn on_probed(&mut self, Probe { route, round, .. }: Probe, is_reached: bool, now: Time) {
        let is_awaited = |detour: &&mut Detour| detour.round == round && detour.pending > 0;
        let Some(detour) = self.detours.get_mut(&route.to).filter(is_awaited) else { return };
        detour.pending -= 1;
        let reached_relay = if is_reached { route.relay } else { None };
        match (detour.phase, is_reached) {
            // The first relay to respond is the nearest of its round.
            (Phase::Searching { delay }, _) => match reached_relay {
                Some(relay) if now < detour.known_broken_until => detour.use_relay(relay, 0, now),
                Some(relay) => detour.enter(Phase::Confirming { relay }, now),
                None if detour.pending > 0 => {}
                None => {
                    let delay = SEARCH_BACKOFF.after(delay);
                    detour.enter(Phase::Searching { delay }, now + delay);
                }
            },
            (Phase::Confirming { relay } | Phase::Relayed { relay, .. }, false) => {
                detour.use_relay(relay, 0, now);
            }
            (Phase::Relayed { relay, .. }, true) if is_planted("relay-kept-after-repair") => {
                detour.use_relay(relay, 0, now);
            }
            (Phase::Relayed { relay, successes }, true) if successes + 1 < RETURN_PROBES => {
                detour.use_relay(relay, successes + 1, now);
            }
            (Phase::Confirming { .. } | Phase::Relayed { .. }, true) => {
                self.detours.remove(&route.to);
            }
        }
    }

    fn start_round(&mut self, to: SocketAddr, now: Time, probes: &mut Vec<Probe>) {
        let candidates = self.candidates();
        let Some(detour) = self.detours.get_mut(&to) else { return };
        let relays = match detour.phase {
            Phase::Searching { .. } if now.since(detour.failed_at) > SEARCH_IDLE_MAX => {
                self.detours.remove(&to);
                return;
            }
            Phase::Searching { delay } if candidates.is_empty() => {
                let delay = SEARCH_BACKOFF.after(delay);
                return detour.enter(Phase::Searching { delay }, now + delay);
            }
            Phase::Searching { .. } => {
                let first = detour.cursor % candidates.len();
                let count = candidates.len().min(ROUND_RELAYS_MAX);
                detour.cursor = first + count;
                candidates.into_iter().cycle().skip(first).take(count).map(Some).collect()
            }
            Phase::Confirming { .. } | Phase::Relayed { .. } => vec![None],
        };
        self.last_round += 1;
        let round = self.last_round;
        detour.probe_at = None;
        detour.round = round;
        detour.pending = relays.len();
        let probe = |relay| Probe { route: Route { to, relay }, is_timed: false, round };
        probes.extend(relays.into_iter().map(probe));
    }
}
