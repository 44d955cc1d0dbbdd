//! The event loop of the gossip world: runs the nodes' state machines and executes their effects.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::hash::{Hash, Hasher};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use sprawl_core::cluster::Gossip;
use sprawl_core::cluster::gossip::{
    Description, GossipEffect, GossipInit, GossipInput, Incarnation, MemberState, Members,
    Thresholds, read_contacts,
};
use sprawl_core::digest::Digest;
use sprawl_core::ids::{Boot, ClusterId, DiskId, ExchangeId, RequestId};
use sprawl_core::state_machine::Machine;
use sprawl_core::time::{Now, Time, WallTime};

use super::measure::{GossipMonitor, GroundTruth, Observer, describe_incarnation};
use super::network::{LinkFaults, Network};
use super::schedule::ScheduledAction;
use super::trace::GossipTrace;
use super::{Outcome, Profile, Settings, WARM_UP};
use crate::invariants::{BoundsHold, Findings, wording};
use crate::plan::SimRng;

/// Timeout of a stream to an unreachable peer, in microseconds.
const STREAM_TIMEOUT: u64 = 1_000_000;
/// Time limit for all views to be equal after the last fault, in microseconds.
const CONVERGES_MAX: u64 = 60_000_000;
/// Interval between two convergence checks.
const POLL_INTERVAL: u64 = 500_000;
/// Minimum uptime before a process is held to the time limits for learning of membership changes.
const UPTIME_MIN: u64 = 2_000_000;
/// Mean time between two pauses of a process.
const PAUSE_INTERVAL: u64 = 20_000_000;
/// Number of seed nodes.
const SEEDS: usize = 3;

/// A queued event.
enum QueuedEvent {
    Wake { node: usize, run: u64 },
    Datagram { from: usize, to: usize, datagram: Bytes },
    Request { from: usize, run: u64, exchange: ExchangeId, to: usize, request: Bytes },
    Response { to: usize, run: u64, exchange: ExchangeId, answer: Option<Bytes> },
    Action(ScheduledAction),
    Pause(usize),
    Poll,
}

/// A node: its persistent state, and its process if one is running.
struct Node {
    disk: DiskId,
    boot: u64,
    contacts: Vec<u8>,
    machine: Option<Gossip>,
    /// Process generation. Events addressed to an earlier generation are dropped.
    run: u64,
    began: u64,
    /// Time of the next queued wake-up.
    next_wake: u64,
    paused_until: u64,
    members: Option<Arc<Members>>,
}

/// The state of a gossip run.
pub(super) struct World {
    settings: Settings,
    now: u64,
    sequence: u64,
    heap: BinaryHeap<Reverse<(u64, u64, usize)>>,
    events: Vec<Option<QueuedEvent>>,
    free: Vec<usize>,
    nodes: Vec<Node>,
    identities: u64,
    owners: BTreeMap<DiskId, usize>,
    /// The requester of each stream that awaits a response.
    pending: BTreeMap<RequestId, (usize, u64, ExchangeId)>,
    requests: u64,
    network: Network,
    rng: SimRng,
    monitor: GossipMonitor,
    findings: Findings,
    trace: GossipTrace,
    effects: Vec<GossipEffect>,
    chain: Digest,
    steps: u64,
    sent: (u64, u64),
    sent_before: (u64, u64),
    node_time: u64,
    healed_at: Option<u64>,
    converged_after: Option<u64>,
}

fn address(node: usize) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::from_bits(0x0a00_0001 + node as u32)), 7946)
}

fn node_at(address: SocketAddr) -> usize {
    match address.ip() {
        IpAddr::V4(ip) => (ip.to_bits() - 0x0a00_0001) as usize,
        IpAddr::V6(ip) => panic!("no node has the address {ip}"),
    }
}

impl World {
    pub(super) fn new(settings: Settings, findings: Findings, trace: GossipTrace) -> Self {
        let strict = settings.profile != Profile::Churn;
        let propagation_max = settings.propagation_max;
        let mut monitor =
            GossipMonitor::new(settings.nodes, strict, propagation_max, findings.clone());
        monitor.from = WARM_UP.as_micros() as u64;
        let mut world = Self {
            now: 0,
            sequence: 0,
            heap: BinaryHeap::new(),
            events: Vec::new(),
            free: Vec::new(),
            nodes: Vec::new(),
            identities: 0,
            owners: BTreeMap::new(),
            pending: BTreeMap::new(),
            requests: 0,
            network: Network::new(settings.seed, 10),
            rng: SimRng::new(settings.seed, 3),
            monitor,
            findings,
            trace,
            effects: Vec::new(),
            chain: Digest::default(),
            steps: 0,
            sent: (0, 0),
            sent_before: (0, 0),
            node_time: 0,
            healed_at: None,
            converged_after: None,
            settings,
        };
        for node in 0..world.settings.nodes {
            let disk = world.new_identity(node);
            world.nodes.push(Node {
                disk,
                boot: 0,
                contacts: Vec::new(),
                machine: None,
                run: 0,
                began: 0,
                next_wake: u64::MAX,
                paused_until: 0,
                members: None,
            });
            let at = world.rng.range(0, 2_000_000);
            world.schedule(at, QueuedEvent::Action(ScheduledAction::Start(node)));
        }
        world
    }

    fn new_identity(&mut self, node: usize) -> DiskId {
        self.identities += 1;
        let disk =
            DiskId(u128::from(self.rng.range(0, u64::MAX)) << 64 | u128::from(self.identities));
        self.owners.insert(disk, node);
        disk
    }

    fn schedule(&mut self, at: u64, event: QueuedEvent) {
        self.sequence += 1;
        self.enqueue(at, self.sequence, event);
    }

    fn enqueue(&mut self, at: u64, sequence: u64, event: QueuedEvent) {
        let slot = match self.free.pop() {
            Some(slot) => {
                self.events[slot] = Some(event);
                slot
            }
            None => {
                self.events.push(Some(event));
                self.events.len() - 1
            }
        };
        self.heap.push(Reverse((at, sequence, slot)));
    }

    /// Runs the simulation to its end.
    pub(super) fn run(mut self, faults: &[(u64, ScheduledAction)]) -> Outcome {
        let mut end = self.monitor.from + self.settings.duration.as_micros() as u64;
        for (at, action) in faults {
            self.schedule(*at, QueuedEvent::Action(action.clone()));
        }
        if self.settings.profile == Profile::Churn {
            self.schedule(end, QueuedEvent::Action(ScheduledAction::Heal));
            end += CONVERGES_MAX;
        }
        if !self.settings.pause_max.is_zero() && self.settings.profile != Profile::Churn {
            for node in 0..self.settings.nodes {
                let at = self.monitor.from + self.rng.range(0, 2 * PAUSE_INTERVAL);
                self.schedule(at, QueuedEvent::Pause(node));
            }
        }
        self.schedule(POLL_INTERVAL, QueuedEvent::Poll);
        while let Some(Reverse((at, sequence, slot))) = self.heap.pop() {
            if at > end || self.converged_after.is_some() {
                break;
            }
            self.now = at;
            crate::time::set_elapsed(std::time::Duration::from_micros(at));
            if self.trace.until.holds(&self.findings) {
                // The final checks would report what had no time to happen.
                return Outcome {
                    steps: self.steps,
                    chain: self.chain.finish(),
                    ..Outcome::default()
                };
            }
            let event = self.events[slot].take().expect("each event is queued once");
            self.free.push(slot);
            self.steps += 1;
            self.on_event(sequence, event);
            self.trace.on_step(&self.chain);
        }
        self.finish()
    }

    fn finish(mut self) -> Outcome {
        self.monitor.finish(self.now);
        if let Some(healed) = self.healed_at
            && self.converged_after.is_none()
        {
            let why = self.disagreement().unwrap_or_default();
            let detail =
                format!("not converged {} s after healing: {why}", (self.now - healed) / 1_000_000);
            self.findings.violated("Converges", detail);
        }
        let seconds = self.node_time as f64 / 1e6;
        let span = |micros: u64| std::time::Duration::from_micros(micros);
        Outcome {
            stats: self.monitor.stats,
            steps: self.steps,
            chain: self.chain.finish(),
            simulated: span(self.now),
            bytes_per_second: (self.sent.0 - self.sent_before.0) as f64 / seconds,
            datagrams_per_second: (self.sent.1 - self.sent_before.1) as f64 / seconds,
            converged_after: self.converged_after.map(span),
            violations: BTreeMap::new(),
        }
    }

    fn on_event(&mut self, sequence: u64, event: QueuedEvent) {
        match event {
            QueuedEvent::Wake { node, run } => self.on_wake(node, run),
            QueuedEvent::Datagram { from, to, datagram } => {
                if let Some(until) = self.pause_end(to) {
                    return self.enqueue(
                        until,
                        sequence,
                        QueuedEvent::Datagram { from, to, datagram },
                    );
                }
                self.chain.write(&datagram);
                self.input(to, GossipInput::Received { from: address(from), datagram });
            }
            QueuedEvent::Request { from, run, exchange, to, request } => {
                if let Some(until) = self.pause_end(to) {
                    let event = QueuedEvent::Request { from, run, exchange, to, request };
                    return self.enqueue(until, sequence, event);
                }
                self.on_request(from, run, exchange, to, request);
            }
            QueuedEvent::Response { to, run, exchange, answer } => {
                if let Some(until) = self.pause_end(to) {
                    let event = QueuedEvent::Response { to, run, exchange, answer };
                    return self.enqueue(until, sequence, event);
                }
                if self.nodes[to].run == run {
                    self.input(to, GossipInput::Answered { exchange, answer });
                }
            }
            QueuedEvent::Action(action) => self.perform(action),
            QueuedEvent::Pause(node) => {
                let most = self.settings.pause_max.as_micros() as u64;
                let duration = self.rng.range(1_000, most);
                self.pause(node, duration);
                let next = self.now + duration + self.rng.range(0, 2 * PAUSE_INTERVAL);
                self.schedule(next, QueuedEvent::Pause(node));
            }
            QueuedEvent::Poll => self.poll(),
        }
    }

    /// Returns the end of a node's pause, if it is paused now.
    fn pause_end(&self, node: usize) -> Option<u64> {
        let until = self.nodes[node].paused_until;
        (until > self.now).then_some(until)
    }

    /// Handles a timer. After a pause the timer fires one microsecond late, so that the input
    /// received during the pause is handled first.
    fn on_wake(&mut self, node: usize, run: u64) {
        // Ignore a wake-up that an earlier one has superseded.
        if self.nodes[node].run != run || self.nodes[node].next_wake != self.now {
            return;
        }
        if let Some(until) = self.pause_end(node) {
            self.nodes[node].next_wake = until + 1;
            return self.schedule(until + 1, QueuedEvent::Wake { node, run });
        }
        let own = &mut self.nodes[node];
        own.next_wake = u64::MAX;
        let due = own.machine.as_ref().and_then(Gossip::wakeup);
        match due.map(|due| own.began + due.0) {
            Some(due) if due > self.now => self.wake_at(node, due),
            Some(_) => self.input(node, GossipInput::Woke),
            None => {}
        }
    }

    fn wake_at(&mut self, node: usize, at: u64) {
        let at = at.max(self.now);
        if at < self.nodes[node].next_wake {
            self.nodes[node].next_wake = at;
            let run = self.nodes[node].run;
            self.schedule(at, QueuedEvent::Wake { node, run });
        }
    }

    fn input(&mut self, node: usize, input: GossipInput) {
        let began = self.nodes[node].began;
        let wall = self.now / 1_000;
        let Some(machine) = &mut self.nodes[node].machine else { return };
        let now =
            Now { since_start: Time(self.now - began), wall: WallTime(1_700_000_000_000 + wall) };
        let mut effects = std::mem::take(&mut self.effects);
        self.trace.on_input(node, &input);
        machine.handle(now, input, &mut effects);
        if self.steps.is_multiple_of(self.settings.check_each) {
            BoundsHold::on_step(machine, &self.findings);
        }
        let due = machine.wakeup();
        (self.now, node).hash(&mut self.chain);
        for effect in effects.drain(..) {
            self.execute(node, effect);
        }
        self.effects = effects;
        if let Some(due) = due {
            self.wake_at(node, began + due.0);
        }
    }

    fn execute(&mut self, node: usize, effect: GossipEffect) {
        match effect {
            GossipEffect::Send { to, datagram } => {
                let to = node_at(to);
                self.sent = (self.sent.0 + datagram.len() as u64, self.sent.1 + 1);
                for after in self.network.deliveries(node, to).into_iter().flatten() {
                    let datagram = datagram.clone();
                    self.schedule(
                        self.now + after,
                        QueuedEvent::Datagram { from: node, to, datagram },
                    );
                }
            }
            GossipEffect::Exchange { exchange, to, request } => {
                let to = node_at(to);
                let run = self.nodes[node].run;
                self.sent.0 += request.len() as u64;
                if self.network.can_reach(node, to) && self.network.can_reach(to, node) {
                    // The connection handshake takes one round trip before the request is sent.
                    let after = 3 * self.network.latency(node, to);
                    let what = QueuedEvent::Request { from: node, run, exchange, to, request };
                    self.schedule(self.now + after, what);
                } else {
                    let what = QueuedEvent::Response { to: node, run, exchange, answer: None };
                    self.schedule(self.now + STREAM_TIMEOUT, what);
                }
            }
            GossipEffect::Answer { id, answer } => {
                let requester = self.pending.remove(&id);
                let (requester, run, exchange) =
                    requester.expect("every response has a pending request");
                self.sent.0 += answer.len() as u64;
                self.respond(node, requester, run, exchange, Some(answer));
            }
            GossipEffect::Show(members) => self.nodes[node].members = Some(members),
            GossipEffect::Event(event) => {
                let owner = self
                    .owners
                    .get(&event.member)
                    .copied()
                    .expect("every member is a simulated node");
                self.trace.on_member_event(node, owner, event.kind);
                let subject = &self.nodes[owner];
                let same = subject.disk == event.member && subject.machine.is_some();
                let truth = GroundTruth { running_boot: same.then_some(subject.boot) };
                let own = self.nodes[node].disk == event.member;
                let nodes = &self.nodes;
                let now = self.now;
                let live = || {
                    let settled = |(_, node): &(usize, &Node)| {
                        node.machine.is_some() && node.began + UPTIME_MIN <= now
                    };
                    let all = nodes.iter().enumerate().filter(settled).map(|(at, _)| at);
                    all.filter(|at| own || *at != owner).collect()
                };
                let paused_until = self.nodes[node].paused_until;
                let observer = Observer { node, own, paused_until };
                self.monitor.on_event(self.now, observer, &event, truth, live);
            }
            GossipEffect::Departed => self.stop(node),
        }
    }

    fn on_request(
        &mut self,
        from: usize,
        run: u64,
        exchange: ExchangeId,
        to: usize,
        request: Bytes,
    ) {
        if self.nodes[to].machine.is_none() {
            return self.respond(to, from, run, exchange, None);
        }
        let id = RequestId(self.requests);
        self.requests += 1;
        self.pending.insert(id, (from, run, exchange));
        self.chain.write(&request);
        self.input(to, GossipInput::Asked { id, request });
        if self.pending.remove(&id).is_some() {
            self.respond(to, from, run, exchange, None);
        }
    }

    fn respond(
        &mut self,
        from: usize,
        to: usize,
        run: u64,
        exchange: ExchangeId,
        answer: Option<Bytes>,
    ) {
        let event = QueuedEvent::Response { to, run, exchange, answer };
        let after = self.network.latency(from, to);
        self.schedule(self.now + after, event);
    }

    fn perform(&mut self, action: ScheduledAction) {
        self.trace.on_action(&action);
        match action {
            ScheduledAction::Leave(node) => self.input(node, GossipInput::Leave),
            ScheduledAction::Join(node) => {
                if self.nodes[node].machine.is_none() {
                    self.nodes[node].disk = self.new_identity(node);
                    self.nodes[node].boot = 0;
                    self.nodes[node].contacts.clear();
                    self.start(node);
                }
            }
            ScheduledAction::Kill(node) => {
                if self.nodes[node].machine.is_some() {
                    let disk = self.nodes[node].disk;
                    let boot = self.nodes[node].boot;
                    self.stop(node);
                    let knows = |other: &Node| {
                        let member = other.machine.as_ref().and_then(|own| own.member(disk));
                        member.is_some_and(|member| member.state().is_live())
                    };
                    let all = self.nodes.iter().enumerate();
                    let knew: BTreeSet<usize> =
                        all.filter(|(_, other)| knows(other)).map(|(at, _)| at).collect();
                    self.monitor.on_crash(self.now, disk, boot, knew);
                }
            }
            ScheduledAction::Start(node) => {
                if self.nodes[node].machine.is_none() {
                    self.start(node);
                }
            }
            ScheduledAction::Pause(node, duration) => self.pause(node, duration),
            ScheduledAction::SetLinkFaults(faults) => self.network.faults = faults,
            ScheduledAction::Heal => {
                self.network.faults = LinkFaults { loss: 10, ..LinkFaults::default() };
                self.healed_at = Some(self.now);
            }
        }
    }

    fn pause(&mut self, node: usize, duration: u64) {
        let until = &mut self.nodes[node].paused_until;
        *until = (*until).max(self.now + duration);
    }

    fn start(&mut self, node: usize) {
        let seeds = (0..self.settings.nodes.min(SEEDS)).filter(|seed| *seed != node).map(address);
        let rng_seed = self.rng.range(0, u64::MAX);
        let own = &mut self.nodes[node];
        own.boot += 1;
        own.run += 1;
        own.began = self.now;
        own.next_wake = u64::MAX;
        own.paused_until = 0;
        let mut contacts: Vec<SocketAddr> = seeds.collect();
        contacts.extend(read_contacts(&own.contacts).unwrap_or_default());
        let about = Description {
            name: format!("node-{node}"),
            address: address(node),
            http: SocketAddr::new(address(node).ip(), 9070),
            zone: format!("zone-{}", node % 3),
            capacity: 100,
            version: 1,
        };
        let seed = GossipInit {
            disk: own.disk,
            boot: Boot(own.boot),
            about,
            cluster: Some(ClusterId(1)),
            key: None,
            thresholds: Thresholds::default(),
            contacts,
            dice: rng_seed,
        };
        own.machine = Some(Gossip::new(seed, Now::default()));
        self.trace.on_process(node, "starts");
        self.monitor.on_start(node);
        self.monitor.on_restart(self.now, self.nodes[node].disk);
        self.wake_at(node, self.now);
    }

    /// Ends a node's process, and persists the addresses of its last known peers.
    fn stop(&mut self, node: usize) {
        let own = &mut self.nodes[node];
        own.machine = None;
        own.run += 1;
        own.next_wake = u64::MAX;
        if let Some(shown) = own.members.take() {
            own.contacts = shown.contacts();
        }
        self.trace.on_process(node, "stops");
        self.monitor.on_exit(node);
    }

    /// Periodically updates the traffic statistics and, after healing, checks for convergence.
    fn poll(&mut self) {
        if self.now < self.monitor.from {
            self.sent_before = self.sent;
        } else {
            let live = self.nodes.iter().filter(|node| node.machine.is_some()).count();
            self.node_time += POLL_INTERVAL * live as u64;
        }
        if let Some(healed) = self.healed_at
            && self.disagreement().is_none()
        {
            self.converged_after = Some(self.now - healed);
        }
        self.schedule(self.now + POLL_INTERVAL, QueuedEvent::Poll);
    }

    /// Checks Converges: describes a live node whose view differs from the true membership, if any.
    fn disagreement(&self) -> Option<String> {
        let live = || {
            self.nodes
                .iter()
                .enumerate()
                .filter_map(|(at, node)| node.machine.as_ref().map(|machine| (at, node, machine)))
        };
        let mut truth: Vec<(DiskId, Incarnation)> = live()
            .filter_map(|(_, node, machine)| {
                let own = machine.member(node.disk)?;
                own.state().is_live().then(|| (node.disk, own.incarnation()))
            })
            .collect();
        truth.sort_unstable();
        for (at, _, machine) in live() {
            let healthy = machine.members().filter(|member| member.state().is_live());
            let view: Vec<_> =
                healthy.map(|member| (member.disk, member.incarnation(), member.state())).collect();
            let expected = truth.iter().map(|(d, i)| (*d, *i, MemberState::Healthy));
            if !view.iter().copied().eq(expected) {
                let members = truth.iter().map(|(disk, incarnation)| {
                    format!("{disk} at {}", describe_incarnation(*incarnation))
                });
                let seen = view.iter().map(|(disk, incarnation, state)| {
                    let state = wording::in_words(state);
                    format!("{disk} at {} as {state}", describe_incarnation(*incarnation))
                });
                return Some(format!(
                    "node {at} should see {} as healthy, and no others, but sees {}",
                    wording::list(members),
                    wording::list(seen)
                ));
            }
        }
        None
    }
}
