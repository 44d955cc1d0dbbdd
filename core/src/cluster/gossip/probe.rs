//! Failure detection: probes one member at a time, in an order that is shuffled each round. An
//! unresponsive member is probed again through helpers and over a stream.
//!
//! This is SWIM (Das et al. 2002) with Lifeguard's local health. A node that gets no response even
//! from its helpers, or is suspected itself, probes more slowly and waits longer, because the fault
//! may be its own.

use std::collections::VecDeque;

use core::net::SocketAddr;

use super::Gossip;
use super::datagram::{DatagramKind, ExchangeRequest, Header};
use super::event::GossipEffect;
use super::exchange::Purpose;
use super::round_trips::RoundTrips;
use super::table::MEMBERS_MAX;
use super::update::MemberUpdate;
use super::zones::ProbeTurn;
use crate::ids::DiskId;
use crate::small_limits::Limit;
use crate::state_machine::InvariantViolation;
use crate::time::Time;

/// The maximum number of concurrent indirect probes on behalf of other nodes.
const RELAYS_MAX: Limit<usize> = Limit::new(256, "relayed-probes", &[2, 4]);
/// The worst health score, at which a node probes a third as often as a healthy one.
const HEALTH_MAX: u32 = 2;
/// The sequence number of a ping that asks a suspect to refute. Only the header of its ack matters.
pub(super) const REFUTE_PING: u64 = 0;

/// A probe in progress.
#[derive(Debug)]
struct Probe {
    number: u64,
    target: DiskId,
    sent: Time,
    /// The time at which to start the indirect probes.
    indirect_at: Option<Time>,
    /// The time at which the probe fails.
    ends_at: Time,
    helpers: usize,
    nacks: usize,
}

/// An indirect probe on behalf of another node.
#[derive(Debug)]
struct Relay {
    number: u64,
    requester: SocketAddr,
    requester_number: u64,
    /// The time at which to send the requester a nack.
    nack_at: Time,
}

/// The state of failure detection.
#[derive(Debug)]
pub(super) struct Prober {
    /// The probe order of this round. The members from `at` on have not been probed yet.
    order: Vec<DiskId>,
    at: usize,
    /// The time of the next probe.
    next_at: Time,
    current: Option<Probe>,
    number: u64,
    /// The Lifeguard health score. 0 is healthy; each step adds one interval between probes.
    health: u32,
    /// Indirect probes in progress on behalf of other nodes, sorted by sequence number.
    relays: VecDeque<Relay>,
    pub(super) round_trips: RoundTrips,
}

impl Prober {
    /// Creates a prober whose first probe is at `next_at` and whose sequence numbers follow
    /// `number`.
    pub(super) fn new(next_at: Time, number: u64) -> Self {
        Self {
            order: Vec::new(),
            at: 0,
            next_at,
            current: None,
            number: number + REFUTE_PING,
            health: 0,
            relays: VecDeque::new(),
            round_trips: RoundTrips::default(),
        }
    }

    /// Returns the time of the next timer. No probe is scheduled without peers.
    pub(super) fn due_at(&self, has_peers: bool) -> Time {
        let next = if has_peers { self.next_at } else { Time(u64::MAX) };
        let current = self.current.as_ref().map(|probe| probe.indirect_at.unwrap_or(probe.ends_at));
        let relay = self.relays.iter().map(|relay| relay.nack_at).min();
        [current, relay].into_iter().flatten().fold(next, Time::min)
    }

    pub(super) fn health(&self) -> u32 {
        self.health
    }

    pub(super) fn worsen_health(&mut self) {
        self.health = (self.health + 1).min(HEALTH_MAX);
    }

    fn improve_health(&mut self) {
        self.health = self.health.saturating_sub(1);
    }

    fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// Extends the current probe's timeouts to `until`, after this process was stalled.
    pub(super) fn extend_timeouts(&mut self, until: Time) {
        if let Some(probe) = &mut self.current {
            probe.indirect_at = probe.indirect_at.map(|at| at.max(until));
            probe.ends_at = probe.ends_at.max(until);
        }
    }

    pub(super) fn check(&self) -> Result<(), InvariantViolation> {
        let sorted = self.relays.iter().zip(self.relays.iter().skip(1));
        let ascending = sorted.fold(true, |so_far, (a, b)| so_far && a.number < b.number);
        let within_limits =
            self.relays.len() <= RELAYS_MAX.normal() && self.order.len() <= 2 * MEMBERS_MAX;
        if ascending && within_limits && self.health <= HEALTH_MAX {
            return Ok(());
        }
        Err(InvariantViolation {
            invariant: "BoundsHold",
            detail: format!(
                "relayed probes are out of order, or a probe queue or the health score exceeds \
                 its limit: {self:?}"
            ),
        })
    }
}

impl Gossip {
    /// Inserts a new or recovered member at a random position in the rest of this round.
    pub(super) fn add_to_probe_round(&mut self, disk: DiskId) {
        let probing = &mut self.probing;
        if probing.order.len() < 2 * MEMBERS_MAX {
            let position = probing.at + self.rng.below(probing.order.len() - probing.at + 1);
            probing.order.insert(position, disk);
        }
    }

    /// Runs the probe timers that are due.
    pub(super) fn run_probe_timers(&mut self, effects: &mut Vec<GossipEffect>) {
        let now = self.now.since_start;
        while let Some(at) = self.probing.relays.iter().position(|relay| relay.nack_at <= now) {
            let relay = self.probing.relays.remove(at).expect("the index was just found");
            self.send_message(
                relay.requester,
                DatagramKind::Nack { number: relay.requester_number },
                Vec::new(),
                effects,
            );
        }
        if let Some(probe) = &self.probing.current {
            match probe.indirect_at {
                Some(at) if at <= now => self.probe_indirectly(effects),
                None if probe.ends_at <= now => self.on_probe_timeout(effects),
                Some(_) | None => {}
            }
        }
        if self.probing.next_at <= now {
            let slowdown = 1 + self.probing.health;
            self.probing.next_at = now + self.thresholds.probe_interval * slowdown;
            if self.probing.current.is_none() {
                self.start_probe(effects);
            }
        }
    }

    /// Returns the next live member in the probe order.
    fn next_target(&mut self) -> Option<DiskId> {
        if self.table.peers().is_empty() {
            return None;
        }
        let turn = self.next_probe_turn();
        if let ProbeTurn::Local(disk) = turn {
            return Some(disk);
        }
        loop {
            let probing = &mut self.probing;
            if let Some(&disk) = probing.order.get(probing.at) {
                probing.at += 1;
                let member = self.table.get(disk);
                let is_wanted = turn == ProbeTurn::Any || self.is_remote(disk);
                if is_wanted && member.is_some_and(|member| member.state().is_live()) {
                    return Some(disk);
                }
                continue;
            }
            // A new round contains all peers, and one of them is wanted, so this runs only once.
            probing.order = self.table.peers().to_vec();
            probing.at = 0;
            self.rng.shuffle(&mut self.probing.order);
        }
    }

    fn start_probe(&mut self, effects: &mut Vec<GossipEffect>) {
        let Some(target) = self.next_target() else { return };
        let now = self.now.since_start;
        let slowdown = 1 + self.probing.health;
        let number = self.probing.next_number();
        let round_trip = self.probing.round_trips.to(target).max(self.remote_round_trip(target));
        let indirect_at = now + (self.thresholds.direct_timeout * slowdown).max(round_trip * 3 / 2);
        let ends_at =
            indirect_at + (self.thresholds.indirect_timeout * slowdown).max(round_trip * 2);
        self.probing.round_trips.on_probe(number, target, now);
        self.probing.current = Some(Probe {
            number,
            target,
            sent: now,
            indirect_at: Some(indirect_at),
            ends_at,
            helpers: 0,
            nacks: 0,
        });
        self.counters.probes += 1;
        let member = self.table.get(target).expect("a probe target is a member");
        let to = member.about.address;
        let accusers = self.suspicions.accusers(target);
        let accusation = (!accusers.is_empty()).then(|| MemberUpdate::of(member, accusers));
        let mut updates =
            self.take_piggyback(1, accusation.as_ref().map_or(0, MemberUpdate::bytes_max));
        if let Some(accusation) = accusation {
            updates.retain(|update| update.disk != target);
            updates.push(accusation);
        }
        self.send_message(to, DatagramKind::Ping { number, to: target }, updates, effects);
    }

    /// Probes an unresponsive target through helpers and over a stream.
    fn probe_indirectly(&mut self, effects: &mut Vec<GossipEffect>) {
        let Some(probe) = &mut self.probing.current else { return };
        probe.indirect_at = None;
        let number = probe.number;
        let target = probe.target;
        let Some(address) = self.table.get(target).map(|member| member.about.address) else {
            return;
        };
        let mut helpers = self.sample_helpers(self.thresholds.indirect + 1, target);
        helpers.retain(|helper| *helper != target);
        helpers.truncate(self.thresholds.indirect);
        // A relayed probe takes one round trip to the helper, and one from there to the target.
        let to_helper = helpers.iter().map(|helper| self.remote_round_trip(*helper)).max();
        let to_helper = to_helper.unwrap_or_default();
        let relayed = (to_helper + to_helper.max(self.remote_round_trip(target))) * 3 / 2;
        if let Some(probe) = &mut self.probing.current {
            probe.helpers = helpers.len();
            if !relayed.is_zero() {
                probe.ends_at = probe.ends_at.max(self.now.since_start + relayed);
            }
        }
        let datagram = self.encode(DatagramKind::PingReq { number, target, address }, Vec::new());
        for helper in helpers {
            self.send_to(helper, datagram.clone(), effects);
        }
        self.start_exchange(address, Purpose::Probe { number }, ExchangeRequest::Compare, effects);
    }

    fn on_probe_timeout(&mut self, effects: &mut Vec<GossipEffect>) {
        let probe = self.probing.current.take().expect("a probe is in progress");
        self.counters.probes_failed += 1;
        if probe.helpers > 0 && probe.nacks == 0 {
            self.probing.worsen_health();
        }
        self.accuse(probe.target, effects);
    }

    /// Probes `target` on behalf of another node.
    pub(super) fn on_ping_req(
        &mut self,
        requester: SocketAddr,
        requester_number: u64,
        target: DiskId,
        address: SocketAddr,
        effects: &mut Vec<GossipEffect>,
    ) {
        if RELAYS_MAX.is_reached(self.probing.relays.len()) {
            return;
        }
        let number = self.probing.next_number();
        // The requester waits for the indirect timeout, part of which the nack needs to travel
        // back.
        let timeout = self.thresholds.indirect_timeout * 3 / 5;
        let nack_at = self.now.since_start + timeout.max(self.remote_round_trip(target) * 5 / 4);
        self.probing.relays.push_back(Relay { number, requester, requester_number, nack_at });
        self.send_message(address, DatagramKind::Ping { number, to: target }, Vec::new(), effects);
    }

    /// Handles an ack of this node's probe or of a relayed one. Returns whether it was expected.
    pub(super) fn on_ack(
        &mut self,
        number: u64,
        header: &Header,
        effects: &mut Vec<GossipEffect>,
    ) -> bool {
        let now = self.now.since_start;
        let timeout = self.thresholds.direct_timeout;
        self.probing.round_trips.on_ack(number, header.from, now, timeout);
        if self.probing.current.as_ref().is_some_and(|probe| probe.number == number) {
            let probe = self.probing.current.take().expect("a probe is in progress");
            self.probing.improve_health();
            if header.from == probe.target && probe.indirect_at.is_some() {
                let time = self.now.since_start.since(probe.sent);
                if let Some(member) = self.table.get_mut(probe.target) {
                    member.record_response_time(time);
                }
            }
            return true;
        }
        let Ok(at) = self.probing.relays.binary_search_by_key(&number, |relay| relay.number) else {
            return number == REFUTE_PING;
        };
        let relay = self.probing.relays.remove(at).expect("the index was just found");
        self.send_message(
            relay.requester,
            DatagramKind::Ack { number: relay.requester_number },
            Vec::new(),
            effects,
        );
        true
    }

    /// Handles a probe response that arrived over a stream.
    pub(super) fn on_stream_ack(&mut self, number: u64) {
        if self.probing.current.as_ref().is_some_and(|probe| probe.number == number) {
            self.probing.current = None;
            self.counters.probes_by_stream += 1;
        }
    }

    /// Handles a helper's nack, which shows that the helper is reachable. Returns whether it was
    /// expected.
    pub(super) fn on_nack(&mut self, number: u64) -> bool {
        let current = self.probing.current.as_mut().filter(|probe| probe.number == number);
        current.map(|probe| probe.nacks += 1).is_some()
    }
}
