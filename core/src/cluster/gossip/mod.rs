//! Gossip membership: SWIM with Lifeguard and eager push. It is a separate state machine, so that a
//! slow metadata change never delays a probe.
//!
//! Each node probes the others (`probe`), suspects unresponsive ones (`suspicion`), spreads
//! membership updates (`dissemination`) and reconciles its view with its peers' (`exchange`). Its
//! state is the member table (`table`), which it publishes as [`Members`].
//!
//! Every message header carries the sender's incarnation, its load and a hash of its view. Invalid
//! input is counted and dropped ([`DropReason`]), and never causes a panic.

mod counters;
mod datagram;
mod dissemination;
mod envelope;
mod event;
mod exchange;
mod latency;
mod member;
mod members;
mod probe;
mod round_trips;
mod security;
mod suspicion;
mod table;
mod thresholds;
mod update;
mod zones;

use core::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::ids::{Boot, ClusterId, DiskId};
use crate::rng::SeededRng;
use crate::state_machine::{InvariantViolation, Machine};
use crate::time::{Now, Time};
use crate::zoo::is_planted;
use datagram::{Datagram, DatagramKind, Header};
use dissemination::{Dissemination, Urgency};
use envelope::Envelope;
use exchange::Exchanges;
use probe::Prober;
use suspicion::Suspicions;
use table::{MemberTable, UpdateOutcome};
use update::{MemberUpdate, ReportedState};
use zones::LocalRound;

pub use counters::{DropReason, GossipCounters};
pub use envelope::{DATAGRAM_BYTES_MAX, EXCHANGE_BYTES_MAX, GOSSIP_VERSION};
pub use event::{GossipEffect, GossipInput};
pub use exchange::{EXCHANGE_WAIT, EXCHANGES_MAX};
pub use latency::PeerLatency;
pub use member::{
    Description, HISTORY_MAX, Incarnation, Load, MEMBER_NAME_BYTES_MAX, Member, MemberEvent,
    MemberEventKind, MemberState, Transition, ZONE_BYTES_MAX,
};
pub use members::{CONTACTS_MAX, Members, read_contacts};
pub use security::{GossipSecurity, PeerTlsMode};
pub use table::{MEMBERS_MAX, RETIRED_MAX};
pub use thresholds::Thresholds;

/// The timer delay above which this process counts as stalled, so that missing responses are not
/// blamed on peers.
const LATE_MAX: Duration = Duration::from_millis(50);
/// The interval for publishing measurements (response times, load) when no member has changed.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(5);
/// The time for which a node keeps gossiping after it announces that it is leaving, to help spread
/// the update.
const LEAVE_LINGER: Duration = Duration::from_millis(250);

/// The initial state of a gossip machine.
#[derive(Debug)]
pub struct GossipInit {
    /// The node's disk id.
    pub disk: DiskId,
    /// The node's boot.
    pub boot: Boot,
    /// The node's description. Its name and zone must fit [`MEMBER_NAME_BYTES_MAX`] and
    /// [`ZONE_BYTES_MAX`].
    pub about: Description,
    /// The node's cluster, if it already belongs to one.
    pub cluster: Option<ClusterId>,
    /// The cluster key, if one is configured.
    pub key: Option<Bytes>,
    /// The gossip intervals, timeouts and fanouts.
    pub thresholds: Thresholds,
    /// Addresses at which to look for the cluster: the seeds, and the [`Members::contacts`] saved
    /// by the previous boot.
    pub contacts: Vec<SocketAddr>,
    /// The seed of the RNG.
    pub dice: u64,
}

/// The gossip state machine.
///
/// Invariants, checked by `check`: (1) the member table's invariants hold; (2) exactly the suspect
/// members have a suspicion; (3) all queues are within their limits.
#[derive(Debug)]
pub struct Gossip {
    thresholds: Thresholds,
    envelope: Envelope,
    rng: SeededRng,
    cluster: Option<ClusterId>,
    table: MemberTable,
    probing: Prober,
    local_round: LocalRound,
    suspicions: Suspicions,
    dissemination: Dissemination,
    exchanges: Exchanges,
    counters: GossipCounters,
    /// The time of the current input.
    now: Now,
    /// The next wake-up time, as computed after the last input.
    due_at: Time,
    /// Whether the member list must be published.
    changed: bool,
    /// The time at which to publish the measurements.
    publish_at: Time,
    /// The time at which to report that this node's departure has spread.
    departs_at: Option<Time>,
    departed: bool,
}

impl Gossip {
    /// Creates a machine that knows no other member. It asks to be woken immediately.
    #[must_use]
    pub fn new(init: GossipInit, now: Now) -> Self {
        let GossipInit { disk, boot, about, cluster, key, thresholds, contacts, dice: rng } = init;
        assert!(about.is_plausible(), "the node name or zone is too long: {about:?}");
        let mut rng = SeededRng::new(rng);
        let start = now.since_start;
        let own = Member::new(disk, about, Incarnation { boot, counter: 0 }, now);
        let within = |rng: &mut SeededRng, interval: Duration| {
            start + interval * rng.below(1_000) as u32 / 1_000
        };
        let probing = Prober::new(within(&mut rng, thresholds.probe_interval), rng.number());
        let compare_at = within(&mut rng, thresholds.exchange_interval);
        let mut exchanges = Exchanges::new(compare_at, start);
        exchanges.add_contacts(&contacts);
        Self {
            envelope: Envelope::new(key.as_deref()),
            rng,
            cluster,
            table: MemberTable::new(own, thresholds.forget_after),
            probing,
            local_round: LocalRound::default(),
            suspicions: Suspicions::default(),
            dissemination: Dissemination::default(),
            exchanges,
            thresholds,
            counters: GossipCounters::default(),
            now,
            due_at: start,
            changed: true,
            publish_at: start + PUBLISH_INTERVAL,
            departs_at: None,
            departed: false,
        }
    }

    /// Returns the counters.
    #[must_use]
    pub fn counters(&self) -> &GossipCounters {
        &self.counters
    }

    /// Returns the Lifeguard health score: 0 is healthy, and each step slows probing.
    #[must_use]
    pub fn health(&self) -> u32 {
        self.probing.health()
    }

    /// Returns the state of a member.
    #[must_use]
    pub fn member(&self, disk: DiskId) -> Option<&Member> {
        self.table.get(disk)
    }

    /// Returns all members, sorted by disk id.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.table.all()
    }

    /// Returns the measured latency to every other member, sorted by disk id.
    #[must_use]
    pub fn latencies(&self) -> Vec<PeerLatency> {
        let others = self.members().filter(|member| member.disk != self.own());
        others.map(|member| self.probing.round_trips.latency(member)).collect()
    }

    fn own(&self) -> DiskId {
        self.table.own().disk
    }

    fn header(&self) -> Header {
        let own = self.table.own();
        Header {
            cluster: self.cluster,
            from: own.disk,
            incarnation: own.incarnation(),
            load: self.table.own().load,
            view: self.table.view_hash(),
        }
    }

    fn encode(&mut self, kind: DatagramKind, updates: Vec<MemberUpdate>) -> Bytes {
        let datagram = self.envelope.encode(&Datagram { header: self.header(), kind, updates });
        let length = datagram.len();
        assert!(length <= DATAGRAM_BYTES_MAX, "a datagram of {length} bytes exceeds the limit");
        datagram
    }

    fn send(&mut self, to: SocketAddr, datagram: Bytes, effects: &mut Vec<GossipEffect>) {
        self.counters.datagrams_out += 1;
        self.counters.bytes_out += datagram.len() as u64;
        effects.push(GossipEffect::Send { to, datagram });
    }

    fn send_to(&mut self, disk: DiskId, datagram: Bytes, effects: &mut Vec<GossipEffect>) {
        if let Some(to) = self.table.get(disk).map(|member| member.about.address) {
            self.send(to, datagram, effects);
        }
    }

    fn send_message(
        &mut self,
        to: SocketAddr,
        kind: DatagramKind,
        updates: Vec<MemberUpdate>,
        effects: &mut Vec<GossipEffect>,
    ) {
        let datagram = self.encode(kind, updates);
        self.send(to, datagram, effects);
    }

    /// Decodes and handles a datagram.
    fn on_datagram(&mut self, from: SocketAddr, bytes: &Bytes, effects: &mut Vec<GossipEffect>) {
        self.counters.datagrams_in += 1;
        self.counters.bytes_in += bytes.len() as u64;
        let datagram: Datagram = match self.envelope.decode(bytes, DATAGRAM_BYTES_MAX) {
            Ok(datagram) => datagram,
            Err(reason) => return self.counters.record_drop(reason),
        };
        if !datagram.is_plausible() {
            return self.counters.record_drop(DropReason::Malformed);
        }
        let Datagram { header, kind, updates } = datagram;
        if !self.admit(&header) {
            return;
        }
        for update in updates {
            self.apply_update(update, Urgency::Eager, effects);
        }
        self.apply_header(&header, effects);
        match kind {
            DatagramKind::Ping { number, to } if to == self.own() => {
                let updates = self.updates_for_ack(header.from);
                self.send_message(from, DatagramKind::Ack { number }, updates, effects);
            }
            DatagramKind::Ping { .. } => self.counters.record_drop(DropReason::Misdirected),
            DatagramKind::PingReq { number, target, address } => {
                self.on_ping_req(from, number, target, address, effects);
            }
            DatagramKind::Ack { number } => {
                if !self.on_ack(number, &header, effects) {
                    self.counters.record_drop(DropReason::Late);
                }
                self.compare_views(from, &header, effects);
            }
            DatagramKind::Nack { number } => {
                if !self.on_nack(number) {
                    self.counters.record_drop(DropReason::Late);
                }
            }
            DatagramKind::Updates => {}
        }
    }

    /// Returns whether to accept a message from this sender. A node without a cluster adopts the
    /// first cluster id that it sees, so that it never bridges two clusters.
    fn admit(&mut self, header: &Header) -> bool {
        let reason = if !header.is_plausible() {
            DropReason::Malformed
        } else if header.from == self.own() {
            DropReason::Own
        } else if self.table.is_retired(header.from) {
            DropReason::Retired
        } else if self.cluster.is_some_and(|own| header.cluster.is_some_and(|c| c != own)) {
            DropReason::Foreign
        } else {
            if self.cluster.is_none() && header.cluster.is_some() {
                self.cluster = header.cluster;
                self.changed = true;
            }
            return true;
        };
        self.counters.record_drop(reason);
        false
    }

    /// Applies a message header: the sender's load, and a higher incarnation that refutes a
    /// suspicion.
    fn apply_header(&mut self, header: &Header, effects: &mut Vec<GossipEffect>) {
        let Some(member) = self.table.get_mut(header.from) else { return };
        member.load = header.load;
        let known = member.incarnation();
        if header.incarnation > known && header.incarnation.boot == known.boot {
            let Header { from: disk, incarnation, .. } = *header;
            let update =
                MemberUpdate { disk, incarnation, reported: ReportedState::Healthy, about: None };
            self.apply_update(update, Urgency::Eager, effects);
        }
    }

    /// Returns the updates to piggyback on an ack. If this node considers the prober failed or
    /// left, they include that state, because the prober may not know it.
    fn updates_for_ack(&mut self, prober: DiskId) -> Vec<MemberUpdate> {
        let accusation = match (self.table.get(prober), self.table.tombstone(prober)) {
            (Some(member), _) if !member.state().is_live() => Some(MemberUpdate::of(member, &[])),
            (None, Some(incarnation)) => {
                let reported = ReportedState::Failed;
                Some(MemberUpdate { disk: prober, incarnation, reported, about: None })
            }
            (_, _) => None,
        };
        let mut updates =
            self.take_piggyback(1, accusation.as_ref().map_or(0, MemberUpdate::bytes_max));
        updates.extend(accusation);
        updates
    }

    /// Applies a membership update.
    fn apply_update(
        &mut self,
        update: MemberUpdate,
        urgency: Urgency,
        effects: &mut Vec<GossipEffect>,
    ) {
        if update.disk == self.own() {
            return self.on_update_about_self(&update, effects);
        }
        match self.table.apply(&update, self.now) {
            UpdateOutcome::Full => self.counters.record_drop(DropReason::Full),
            UpdateOutcome::Known => {
                if let ReportedState::Suspect(by) = &update.reported
                    && self.table.get(update.disk).map(Member::incarnation)
                        == Some(update.incarnation)
                {
                    self.confirm_suspicion(update.disk, by);
                }
            }
            UpdateOutcome::Changed(kind) => {
                // A member learned from a pulled view was new only to this node, so the update is
                // not spread.
                let joined = kind == MemberEventKind::Joined;
                let urgency =
                    if joined && urgency == Urgency::Lazy { Urgency::Never } else { urgency };
                match &update.reported {
                    ReportedState::Suspect(by) if !joined => {
                        self.open_suspicion(update.disk, update.incarnation, by);
                    }
                    ReportedState::Healthy
                    | ReportedState::Suspect(_)
                    | ReportedState::Failed
                    | ReportedState::Left => {
                        self.suspicions.close(update.disk);
                    }
                }
                self.on_member_changed(kind, update.disk, urgency, effects);
                if joined && matches!(update.reported, ReportedState::Suspect(_)) {
                    self.apply_update(update, urgency, effects);
                }
            }
        }
    }

    /// Handles a change of a member's state: spreads the update and emits an event.
    fn on_member_changed(
        &mut self,
        kind: MemberEventKind,
        disk: DiskId,
        urgency: Urgency,
        effects: &mut Vec<GossipEffect>,
    ) {
        let incarnation =
            self.table.get(disk).expect("a changed member is in the table").incarnation();
        let is_alive = match kind {
            MemberEventKind::Joined | MemberEventKind::Restarted | MemberEventKind::Refuted => true,
            MemberEventKind::Suspected | MemberEventKind::Failed | MemberEventKind::Left => false,
        };
        if is_alive && disk != self.own() {
            self.add_to_probe_round(disk);
        }
        self.changed = true;
        self.exchanges.view_changed();
        let once = is_planted("join-told-once") && kind == MemberEventKind::Joined;
        self.spread(disk, if once && urgency == Urgency::Eager { Urgency::Once } else { urgency });
        effects.push(GossipEffect::Event(MemberEvent { member: disk, incarnation, kind }));
    }

    /// Handles an update about this node. Refutes it with a higher incarnation if it reports the
    /// node as unhealthy, or has a counter that this boot never announced.
    fn on_update_about_self(&mut self, update: &MemberUpdate, effects: &mut Vec<GossipEffect>) {
        let own = self.table.own();
        let disk = own.disk;
        let incarnation = own.incarnation();
        let leaves = !own.state().is_live();
        let ours = update.incarnation.boot == incarnation.boot;
        let good = update.reported == ReportedState::Healthy && update.incarnation == incarnation;
        if leaves || !ours || update.incarnation < incarnation || good {
            return;
        }
        let counter = match is_planted("refutes-without-raise") {
            true => incarnation.counter,
            false => update.incarnation.counter + 1,
        };
        let incarnation = Incarnation { counter, ..incarnation };
        self.table.set(disk, MemberState::Healthy, incarnation, self.now);
        self.counters.refutations += 1;
        self.probing.worsen_health();
        if let ReportedState::Suspect(by) = &update.reported {
            by.iter().for_each(|accuser| self.dissemination.add_push_target(*accuser));
        }
        self.on_member_changed(MemberEventKind::Refuted, disk, Urgency::Eager, effects);
    }

    fn leave(&mut self, effects: &mut Vec<GossipEffect>) {
        if self.departs_at.is_some() || self.departed {
            return;
        }
        let own = self.table.own();
        let disk = own.disk;
        let incarnation = own.incarnation();
        self.table.set(disk, MemberState::Left, incarnation, self.now);
        self.departs_at = Some(self.now.since_start + LEAVE_LINGER);
        self.on_member_changed(MemberEventKind::Left, disk, Urgency::Eager, effects);
    }

    fn retire(&mut self, disks: &[DiskId]) {
        if self.table.retire(disks) {
            let gone: Vec<DiskId> =
                self.suspicions.disks().filter(|disk| self.table.get(*disk).is_none()).collect();
            gone.into_iter().for_each(|disk| self.suspicions.close(disk));
            self.changed = true;
            self.exchanges.view_changed();
        }
    }

    /// Runs all timers that are due.
    fn on_wake(&mut self, effects: &mut Vec<GossipEffect>) {
        let now = self.now.since_start;
        if self.departs_at.is_some_and(|at| at <= now) {
            self.departs_at = None;
            self.departed = true;
            effects.push(GossipEffect::Departed);
        }
        if self.departed {
            return;
        }
        self.retransmit(effects);
        if self.table.own().state().is_live() {
            self.run_suspicion_timers(effects);
            self.run_probe_timers(effects);
            self.run_exchange_timers(effects);
        }
        if self.table.forget_due(now) {
            self.changed = true;
            self.exchanges.view_changed();
        }
        if self.publish_at <= now {
            self.publish_at = now + PUBLISH_INTERVAL;
            self.changed = true;
        }
    }

    /// Extends suspicions and the current probe if this process was stalled and could not receive.
    fn compensate_for_stall(&mut self, now: Time) {
        let late = now.since(self.due_at.max(self.now.since_start));
        if late > LATE_MAX {
            self.counters.late_wakes += 1;
            self.suspicions.postpone(late);
            self.probing.extend_timeouts(now + self.thresholds.direct_timeout);
        }
    }

    fn next_due(&self) -> Time {
        let never = Time(u64::MAX);
        if self.departed {
            return never;
        }
        let send_at =
            self.dissemination.due_at().unwrap_or(never).min(self.departs_at.unwrap_or(never));
        let cleanup_at = self.table.forget_at().unwrap_or(never).min(self.publish_at);
        if !self.table.own().state().is_live() {
            return send_at.min(cleanup_at);
        }
        let probe_at = self.probing.due_at(!self.table.peers().is_empty());
        let request_at = probe_at.min(self.exchanges.due_at());
        send_at.min(cleanup_at).min(request_at).min(self.suspicions.due_at().unwrap_or(never))
    }

    fn publish(&mut self, effects: &mut Vec<GossipEffect>) {
        self.changed = false;
        let all = self.table.all().cloned().collect();
        let members = Members { own: self.own(), cluster: self.cluster, all };
        effects.push(GossipEffect::Show(Arc::new(members)));
    }
}

impl Machine for Gossip {
    type Input = GossipInput;
    type Effect = GossipEffect;

    fn handle(&mut self, now: Now, input: GossipInput, effects: &mut Vec<GossipEffect>) {
        self.compensate_for_stall(now.since_start);
        self.now = now;
        match input {
            GossipInput::Received { from, datagram } => self.on_datagram(from, &datagram, effects),
            GossipInput::Asked { id, request } => self.on_exchange_request(id, &request, effects),
            GossipInput::Answered { exchange, answer: response } => {
                self.on_exchange_response(exchange, response, effects)
            }
            GossipInput::Join { addresses } => {
                self.exchanges.add_contacts(&addresses);
                self.exchanges.reconnect_now(now.since_start);
            }
            GossipInput::Retired(disks) => self.retire(&disks),
            GossipInput::Loaded(load) => self.table.set_own_load(load),
            GossipInput::Cluster(cluster) => {
                self.changed |= self.cluster != Some(cluster);
                self.cluster = Some(cluster);
            }
            GossipInput::Leave => self.leave(effects),
            GossipInput::Secure(security) => self.envelope.secure(&security),
            GossipInput::Woke => self.on_wake(effects),
        }
        self.push(effects);
        if self.changed {
            self.publish(effects);
        }
        self.due_at = self.next_due();
    }

    fn wakeup(&self) -> Option<Time> {
        (self.due_at < Time(u64::MAX)).then_some(self.due_at)
    }

    fn check(&self) -> Result<(), InvariantViolation> {
        self.table.check()?;
        self.probing.check()?;
        self.suspicions.check()?;
        self.dissemination.check()?;
        self.exchanges.check()?;
        let suspects = self.table.all().filter(|member| member.state() == MemberState::Suspect);
        if suspects.map(|member| member.disk).eq(self.suspicions.disks()) {
            return Ok(());
        }
        let detail = format!(
            "the suspect members differ from the open suspicions {:?}",
            self.suspicions.disks().collect::<Vec<_>>()
        );
        Err(InvariantViolation { invariant: "BoundsHold", detail })
    }
}
