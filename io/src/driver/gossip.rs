//! The driver loop of the gossip state machine.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::cluster::gossip::{
    EXCHANGE_WAIT, Gossip, GossipEffect, GossipInput, MemberEvent, MemberEventKind, MemberState,
    Members,
};
use sprawl_core::cluster::verdicts::{Verdict, Verdicts};
use sprawl_core::ids::{DiskId, ExchangeId, RequestId};
use sprawl_core::state_machine::Machine;
use tokio::sync::mpsc;

use super::{Driven, INPUTS_MAX};
use crate::call::Ended;
use crate::clock::Clock;
use crate::load::Gauges;
use crate::membership::{EVENTS_MAX, Membership};
use crate::peer::{Answerer, Datagram, Incoming, Lane, Network, PeerIdentity};
use crate::sync::watch::{Follower, Signal};
use crate::trace::Trace;

/// Maximum time that a decommissioned node spends announcing its departure.
const FAREWELL_MAX: Duration = Duration::from_secs(1);

/// The input channels of the gossip loop.
pub(crate) struct Inbox {
    pub(crate) datagrams: mpsc::Receiver<Datagram>,
    /// Exchange requests that peers send over streams.
    pub(crate) asked: mpsc::Receiver<Incoming>,
    /// This node's peer identity, including its cluster once it has one.
    pub(crate) me: Follower<PeerIdentity>,
    /// The addresses of members that discovery has found.
    pub(crate) contacts: Follower<Vec<SocketAddr>>,
    /// The disk ids of decommissioned nodes.
    pub(crate) retired: Follower<Arc<BTreeSet<DiskId>>>,
    /// Whether this node is leaving the cluster permanently.
    pub(crate) leaves: Follower<bool>,
    /// The load of the shards.
    pub(crate) load: Gauges,
    pub(crate) stopped: Follower<Option<Ended>>,
}

impl Inbox {
    /// Discards all gossip traffic until `may_gossip` is set or the node stops.
    pub(crate) async fn keep_silent(&mut self, may_speak: &mut Follower<bool>) {
        loop {
            tokio::select! {
                biased;
                _ = self.stopped.until(Option::is_some) => return,
                _ = may_speak.until(|may| *may) => return,
                // Dropping the request tells the peer that there is no response.
                Some(_) = self.asked.recv() => {}
                Some(_) = self.datagrams.recv() => {}
            }
        }
    }
}

/// The outputs through which the gossip loop publishes its state.
pub(crate) struct Shown {
    pub(crate) membership: Signal<Arc<Membership>>,
    /// Node liveness, for the control loop. Notifies only when a node's liveness changes.
    pub(crate) verdicts: Signal<Arc<Verdicts>>,
}

/// Drives the gossip state machine.
pub(crate) struct GossipLoop<C, T, N> {
    driven: Driven<Gossip, C, T>,
    inbox: Inbox,
    network: N,
    shown: Shown,
    /// The addresses to contact once this node belongs to a cluster.
    seeds: Vec<SocketAddr>,
    /// The responders of the exchanges being handled. The state machine responds immediately or
    /// never.
    ways: BTreeMap<RequestId, Answerer>,
    next: RequestId,
    /// One result per exchange. The state machine limits the number of exchanges.
    answers: mpsc::UnboundedReceiver<(ExchangeId, Option<Bytes>)>,
    answered: mpsc::UnboundedSender<(ExchangeId, Option<Bytes>)>,
    /// The decommissioned nodes already reported to the state machine.
    retired: Arc<BTreeSet<DiskId>>,
    departed: bool,
}

impl<C: Clock, T: Trace<Gossip>, N: Network> GossipLoop<C, T, N> {
    pub(crate) fn new(
        gossip: Gossip,
        inbox: Inbox,
        (clock, trace, network): (C, T, N),
        seeds: Vec<SocketAddr>,
        shown: Shown,
    ) -> Self {
        // Bounded by the exchanges that the state machine has in flight.
        let (answered, answers) = mpsc::unbounded_channel();
        Self {
            driven: Driven::new(gossip, clock, trace),
            inbox,
            network,
            shown,
            seeds,
            ways: BTreeMap::new(),
            next: RequestId(0),
            answers,
            answered,
            retired: Arc::default(),
            departed: false,
        }
    }

    /// Runs until the node stops. A decommissioned node announces its departure first.
    pub(crate) async fn run(mut self) {
        let retired = self.inbox.retired.get();
        let first = retire(&mut self.retired, retired);
        self.handle(first);
        loop {
            self.driven.set_alarm();
            let input = tokio::select! {
                biased;
                _ = self.inbox.stopped.until(Option::is_some) => break,
                me = self.inbox.me.changed() => {
                    self.join(&me);
                    None
                }
                addresses = self.inbox.contacts.changed() => Some(GossipInput::Join { addresses }),
                all = self.inbox.retired.changed() => Some(retire(&mut self.retired, all)),
                Some((exchange, answer)) = self.answers.recv() => {
                    Some(GossipInput::Answered { exchange, answer })
                }
                Some(incoming) = self.inbox.asked.recv() => self.asked(incoming),
                Some(Datagram { from, body }) = self.inbox.datagrams.recv() => {
                    Some(GossipInput::Received { from, datagram: body })
                }
                () = &mut self.driven.alarm => None,
            };
            if let Some(input) = input {
                self.handle(input);
            }
            // Handle queued inputs before the timers, so that a member is not suspected over an
            // unread message.
            for _ in 0..INPUTS_MAX {
                let Some(input) = self.arrived() else { break };
                self.handle(input);
            }
            self.tell_load();
            self.driven.wake_if_due(GossipInput::Woke);
            self.perform();
        }
        if self.inbox.leaves.get() {
            self.depart().await;
        }
    }

    fn handle(&mut self, input: GossipInput) {
        let now = self.driven.clock.now();
        self.driven.handle(now, input);
    }

    /// Passes the node's load to the state machine. Probes wake this loop often enough, so it needs
    /// no timer.
    fn tell_load(&mut self) {
        let now = self.driven.clock.now().since_start;
        if let Some(load) = self.inbox.load.read(now) {
            self.handle(GossipInput::Loaded(load));
        }
    }

    /// Returns the next queued input, without waiting.
    fn arrived(&mut self) -> Option<GossipInput> {
        if let Ok((exchange, answer)) = self.answers.try_recv() {
            return Some(GossipInput::Answered { exchange, answer });
        }
        while let Ok(incoming) = self.inbox.asked.try_recv() {
            if let Some(input) = self.asked(incoming) {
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

    fn asked(&mut self, incoming: Incoming) -> Option<GossipInput> {
        // Gossip never sends one-way messages on this lane.
        let way = incoming.answer?;
        self.next = self.next.next();
        self.ways.insert(self.next, way);
        Some(GossipInput::Asked { id: self.next, request: incoming.body })
    }

    fn perform(&mut self) {
        let effects = std::mem::take(&mut self.driven.effects);
        for effect in effects {
            match effect {
                GossipEffect::Send { to, datagram } => self.network.datagram(to, datagram),
                GossipEffect::Exchange { exchange, to, request } => {
                    self.exchange(exchange, to, request);
                }
                GossipEffect::Answer { id, answer } => {
                    if let Some(way) = self.ways.remove(&id) {
                        way.answer(answer);
                    }
                }
                GossipEffect::Show(members) => self.show(members),
                GossipEffect::Event(event) => self.tell(event),
                GossipEffect::Departed => self.departed = true,
            }
        }
        // Dropping a responder tells the peer that there is no response.
        self.ways.clear();
    }

    /// Sends an exchange request over a stream. Only members of the same cluster may use streams.
    fn exchange(&self, exchange: ExchangeId, to: SocketAddr, request: Bytes) {
        let answered = self.answered.clone();
        if self.inbox.me.get().cluster.is_none() {
            // This loop holds the receiver.
            let _ = answered.send((exchange, None));
            return;
        }
        let network = self.network.clone();
        tokio::spawn(async move {
            let answer = network.call(to, Lane::Gossip, request, EXCHANGE_WAIT).await;
            // The loop may have stopped.
            let _ = answered.send((exchange, answer.ok()));
        });
    }

    fn show(&self, members: Arc<Members>) {
        let machine = &self.driven.machine;
        self.shown.verdicts.set(Arc::new(verdicts(&members)));
        let before = self.shown.membership.follow().get();
        let (counters, slowness) = (machine.counters().clone(), machine.health());
        let events = before.events.clone();
        self.shown.membership.set(Arc::new(Membership { members, events, counters, slowness }));
    }

    fn tell(&self, event: MemberEvent) {
        let member = self.driven.machine.member(event.member);
        let name = member.map_or("", |member| member.about.name.as_str());
        match event.kind {
            MemberEventKind::Failed => tracing::warn!(name, "member is unresponsive; marked as failed"),
            MemberEventKind::Joined | MemberEventKind::Restarted | MemberEventKind::Left => {
                tracing::info!(name, kind = ?event.kind, "member state changed")
            }
            MemberEventKind::Suspected | MemberEventKind::Refuted => {
                tracing::debug!(name, kind = ?event.kind, "member state changed");
            }
        }
        let mut next = Membership::clone(&self.shown.membership.follow().get());
        let events = Arc::make_mut(&mut next.events);
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back((self.driven.clock.now().wall, event));
        self.shown.membership.set(Arc::new(next));
    }

    /// Announces that this node is leaving permanently.
    async fn depart(mut self) {
        let until = self.driven.clock.now().since_start + FAREWELL_MAX;
        self.handle(GossipInput::Leave);
        self.perform();
        while !self.departed {
            let wakeup = self.driven.machine.wakeup().map_or(until, |at| at.min(until));
            tokio::time::sleep_until(self.driven.clock.moment(wakeup)).await;
            if self.driven.clock.now().since_start >= until {
                return;
            }
            self.driven.wake_if_due(GossipInput::Woke);
            self.perform();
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
fn verdicts(members: &Members) -> Verdicts {
    let judged = members.all.iter().map(|member| {
        let verdict = match member.state() {
            MemberState::Healthy => Verdict::Live,
            MemberState::Suspect => Verdict::Suspect,
            MemberState::Failed | MemberState::Left => Verdict::Failed,
        };
        (member.disk, verdict)
    });
    Verdicts(judged.collect())
}
