//! The driver loop of the gossip state machine.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::cluster::gossip::{
    EXCHANGE_WAIT, Gossip, GossipEffect, GossipInput, GossipSecurity, MemberEvent, MemberEventKind,
    MemberState, Members, PeerLatency,
};
use sprawl_core::cluster::liveness::{Liveness, LivenessMap};
use sprawl_core::ids::{DiskId, ExchangeId, RequestId};
use sprawl_core::state_machine::Machine;
use tokio::sync::mpsc;

use super::{INPUTS_MAX, LoopIo, MachineRunner};
use crate::call::ExitReason;
use crate::clock::Clock;
use crate::load::Gauges;
use crate::membership::{EVENTS_MAX, Membership};
use crate::peer::{
    Datagram, Incoming, KeyRing, Lane, Network, PeerIdentity, Peers, Responder, SecurityPolicy,
    Sockets,
};
use crate::sync::watch::{WatchReceiver, WatchSender};
use crate::trace::Trace;

/// Maximum time that a decommissioned node spends announcing its departure.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The input channels of the gossip loop.
pub(crate) struct Inbox {
    pub(crate) datagrams: mpsc::Receiver<Datagram>,
    /// Exchange requests that peers send over streams.
    pub(crate) requests: mpsc::Receiver<Incoming>,
    /// This node's peer identity, including its cluster once it has one.
    pub(crate) me: WatchReceiver<PeerIdentity>,
    /// The addresses of members that discovery has found.
    pub(crate) contacts: WatchReceiver<Vec<SocketAddr>>,
    /// The disk ids of decommissioned nodes.
    pub(crate) retired: WatchReceiver<Arc<BTreeSet<DiskId>>>,
    /// Whether this node is leaving the cluster permanently.
    pub(crate) is_leaving: WatchReceiver<bool>,
    /// The load of the shards.
    pub(crate) load: Gauges,
    /// The source of the security settings, if the node has any.
    pub(crate) security: Option<SecuritySource>,
    pub(crate) stopped: WatchReceiver<Option<ExitReason>>,
}

impl Inbox {
    /// Discards all gossip traffic until `may_gossip` is set or the node stops.
    pub(crate) async fn discard_until(&mut self, may_gossip: &mut WatchReceiver<bool>) {
        loop {
            tokio::select! {
                biased;
                _ = self.stopped.wait_for(Option::is_some) => return,
                _ = may_gossip.wait_for(|may| *may) => return,
                // Dropping the request tells the peer that there is no response.
                Some(_) = self.requests.recv() => {}
                Some(_) = self.datagrams.recv() => {}
            }
        }
    }
}

/// Watches the cluster keys, which decide how gossip is protected.
pub(crate) struct SecuritySource {
    policy: SecurityPolicy,
    nonce_prefix: [u8; 16],
    reported: Option<KeyRing>,
}

impl SecuritySource {
    /// Returns `None` for a node without security settings.
    pub(crate) fn new<S: Sockets>(network: &Peers<S>) -> Option<Self> {
        let policy = network.security();
        if !policy.is_configured() {
            return None;
        }
        Some(Self { policy: policy.clone(), nonce_prefix: network.nonce_prefix(), reported: None })
    }

    /// Returns the settings if they have changed since the last call.
    fn changed(&mut self) -> Option<GossipSecurity> {
        let current = self.policy.keys();
        if self.reported.as_ref() == Some(&current) {
            return None;
        }
        let keys = self.reported.insert(current).secrets();
        Some(GossipSecurity { keys, tls: self.policy.tls_mode(), nonce_prefix: self.nonce_prefix })
    }
}

/// The outputs through which the gossip loop publishes its state.
pub(crate) struct Outputs {
    pub(crate) membership: WatchSender<Arc<Membership>>,
    /// Node liveness, for the control loop. Notifies only when a node's liveness changes.
    pub(crate) liveness: WatchSender<Arc<LivenessMap>>,
    pub(crate) latencies: WatchSender<Arc<[PeerLatency]>>,
}

/// Drives the gossip state machine.
pub(crate) struct GossipLoop<C, T, N> {
    runner: MachineRunner<Gossip, C, T>,
    inbox: Inbox,
    network: N,
    outputs: Outputs,
    /// The addresses to contact once this node belongs to a cluster.
    seeds: Vec<SocketAddr>,
    /// The responders of the exchanges being handled. The state machine responds immediately or
    /// never.
    responders: BTreeMap<RequestId, Responder>,
    last_id: RequestId,
    /// The results of outgoing membership exchanges. Bounded because the state machine limits the
    /// exchanges in flight.
    exchange_results: mpsc::UnboundedReceiver<(ExchangeId, Option<Bytes>)>,
    exchange_result_sender: mpsc::UnboundedSender<(ExchangeId, Option<Bytes>)>,
    /// The decommissioned nodes already reported to the state machine.
    retired: Arc<BTreeSet<DiskId>>,
    departed: bool,
}

impl<C: Clock, T: Trace<Gossip>, N: Network> GossipLoop<C, T, N> {
    pub(crate) fn new(
        gossip: Gossip,
        inbox: Inbox,
        LoopIo { clock, trace, network }: LoopIo<C, T, N>,
        seeds: Vec<SocketAddr>,
        outputs: Outputs,
    ) -> Self {
        // Bounded by the exchanges that the state machine has in flight.
        let (result_sender, results) = mpsc::unbounded_channel();
        Self {
            runner: MachineRunner::new(gossip, clock, trace),
            inbox,
            network,
            outputs,
            seeds,
            responders: BTreeMap::new(),
            last_id: RequestId(0),
            exchange_results: results,
            exchange_result_sender: result_sender,
            retired: Arc::default(),
            departed: false,
        }
    }

    /// Runs until the node stops. A decommissioned node announces its departure first.
    pub(crate) async fn run(mut self) {
        self.report_security();
        let retired = self.inbox.retired.get();
        let first = retire(&mut self.retired, retired);
        self.handle(first);
        loop {
            self.runner.update_deadline();
            let input = tokio::select! {
                biased;
                _ = self.inbox.stopped.wait_for(Option::is_some) => break,
                me = self.inbox.me.changed() => {
                    self.join(&me);
                    None
                }
                addresses = self.inbox.contacts.changed() => Some(GossipInput::Join { addresses }),
                all = self.inbox.retired.changed() => Some(retire(&mut self.retired, all)),
                Some((exchange, answer)) = self.exchange_results.recv() => {
                    Some(GossipInput::Answered { exchange, answer })
                }
                Some(incoming) = self.inbox.requests.recv() => self.on_exchange_request(incoming),
                Some(Datagram { from, body }) = self.inbox.datagrams.recv() => {
                    Some(GossipInput::Received { from, datagram: body })
                }
                () = &mut self.runner.deadline => None,
            };
            self.report_security();
            if let Some(input) = input {
                self.handle(input);
            }
            // Handle queued inputs before the timers, so that a member is not suspected over an
            // unread message.
            for _ in 0..INPUTS_MAX.normal() {
                let Some(input) = self.try_next_input() else { break };
                self.handle(input);
            }
            self.report_load();
            self.runner.wake_if_due(GossipInput::Woke);
            self.perform_effects();
        }
        if self.inbox.is_leaving.get() {
            self.depart().await;
        }
    }

    fn handle(&mut self, input: GossipInput) {
        let now = self.runner.clock.now();
        self.runner.handle(now, input);
    }

    /// Passes the node's load to the gossip state machine. No timer is needed, because gossip
    /// probes wake the loop often enough.
    fn report_load(&mut self) {
        let now = self.runner.clock.now().since_start;
        if let Some(load) = self.inbox.load.read(now) {
            self.handle(GossipInput::Loaded(load));
        }
    }

    /// Passes changed security settings to the state machine, before it sends or receives anything.
    fn report_security(&mut self) {
        if let Some(security) = self.inbox.security.as_mut().and_then(SecuritySource::changed) {
            self.handle(GossipInput::Secure(security));
        }
    }

    /// Returns the next queued input, without waiting.
    fn try_next_input(&mut self) -> Option<GossipInput> {
        if let Ok((exchange, answer)) = self.exchange_results.try_recv() {
            return Some(GossipInput::Answered { exchange, answer });
        }
        while let Ok(incoming) = self.inbox.requests.try_recv() {
            if let Some(input) = self.on_exchange_request(incoming) {
                return Some(input);
            }
        }
        let Datagram { from, body } = self.inbox.datagrams.try_recv().ok()?;
        Some(GossipInput::Received { from, datagram: body })
    }

    /// Joins gossip once the node belongs to a cluster. Peers exchange views with it only from then
    /// on.
    fn join(&mut self, me: &PeerIdentity) {
        if let Some(cluster) = me.cluster {
            self.handle(GossipInput::Cluster(cluster));
            self.handle(GossipInput::Join { addresses: self.seeds.clone() });
        }
    }

    fn on_exchange_request(&mut self, incoming: Incoming) -> Option<GossipInput> {
        // Gossip never sends one-way messages on this lane.
        let responder = incoming.answer?;
        self.last_id = self.last_id.next();
        self.responders.insert(self.last_id, responder);
        Some(GossipInput::Asked { id: self.last_id, request: incoming.body })
    }

    fn perform_effects(&mut self) {
        let effects = std::mem::take(&mut self.runner.effects);
        for effect in effects {
            match effect {
                GossipEffect::Send { to, datagram } => self.network.datagram(to, datagram),
                GossipEffect::Exchange { exchange, to, request } => {
                    self.exchange(exchange, to, request);
                }
                GossipEffect::Answer { id, answer } => {
                    if let Some(responder) = self.responders.remove(&id) {
                        responder.answer(answer);
                    }
                }
                GossipEffect::Show(members) => self.publish_members(members),
                GossipEffect::Event(event) => self.record_event(event),
                GossipEffect::Departed => self.departed = true,
            }
        }
        // Dropping a responder tells the peer that there is no response.
        self.responders.clear();
    }

    /// Sends an exchange request over a stream. Only members of the same cluster may use streams.
    fn exchange(&self, exchange: ExchangeId, to: SocketAddr, request: Bytes) {
        let result_sender = self.exchange_result_sender.clone();
        if self.inbox.me.get().cluster.is_none() {
            // This loop holds the receiver.
            let _ = result_sender.send((exchange, None));
            return;
        }
        let network = self.network.clone();
        tokio::spawn(async move {
            let answer = network.call(to, Lane::Gossip, request, EXCHANGE_WAIT).await;
            // The loop may have stopped.
            let _ = result_sender.send((exchange, answer.ok()));
        });
    }

    fn publish_members(&self, members: Arc<Members>) {
        let machine = &self.runner.machine;
        self.outputs.liveness.set(Arc::new(liveness(&members)));
        self.outputs.latencies.set(machine.latencies().into());
        let before = self.outputs.membership.subscribe().get();
        let counters = machine.counters().clone();
        let slowness = machine.health();
        let events = before.events.clone();
        self.outputs.membership.set(Arc::new(Membership { members, events, counters, slowness }));
    }

    fn record_event(&self, event: MemberEvent) {
        let member = self.runner.machine.member(event.member);
        let name = member.map_or("", |member| member.about.name.as_str());
        match event.kind {
            MemberEventKind::Failed => {
                tracing::warn!(name, "member is unresponsive; marked as failed")
            }
            MemberEventKind::Joined | MemberEventKind::Restarted | MemberEventKind::Left => {
                tracing::info!(name, kind = ?event.kind, "member state changed")
            }
            MemberEventKind::Suspected | MemberEventKind::Refuted => {
                tracing::debug!(name, kind = ?event.kind, "member state changed");
            }
        }
        let mut next = Membership::clone(&self.outputs.membership.subscribe().get());
        let events = Arc::make_mut(&mut next.events);
        if EVENTS_MAX.is_reached(events.len()) {
            events.pop_front();
        }
        events.push_back((self.runner.clock.now().wall, event));
        self.outputs.membership.set(Arc::new(next));
    }

    /// Announces that this node is leaving permanently.
    async fn depart(mut self) {
        let until = self.runner.clock.now().since_start + LEAVE_TIMEOUT;
        self.handle(GossipInput::Leave);
        self.perform_effects();
        while !self.departed {
            let wakeup = self.runner.machine.wakeup().map_or(until, |at| at.min(until));
            tokio::time::sleep_until(self.runner.clock.moment(wakeup)).await;
            if self.runner.clock.now().since_start >= until {
                return;
            }
            self.runner.wake_if_due(GossipInput::Woke);
            self.perform_effects();
        }
    }
}

/// Builds the input for newly decommissioned nodes, and updates `known`.
fn retire(known: &mut Arc<BTreeSet<DiskId>>, all: Arc<BTreeSet<DiskId>>) -> GossipInput {
    let new = all.difference(known).copied().collect();
    *known = all;
    GossipInput::Retired(new)
}

/// Maps member states to the liveness that the control state machine uses.
fn liveness(members: &Members) -> LivenessMap {
    let liveness = members.all.iter().map(|member| {
        let liveness = match member.state() {
            MemberState::Healthy => Liveness::Live,
            MemberState::Suspect => Liveness::Suspect,
            MemberState::Failed | MemberState::Left => Liveness::Failed,
        };
        (member.disk, liveness)
    });
    LivenessMap(liveness.collect())
}
