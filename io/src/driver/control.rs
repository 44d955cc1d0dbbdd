//! The driver loop of the control state machine.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError, RwLock};

use sprawl_core::cluster::event::{
    ControlEffect, ControlInput, ControlRequest, ControlResponse, Halt, Report,
};
use sprawl_core::cluster::message::{AskLogEnds, ControlMessage};
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::verdicts::Verdicts;
use sprawl_core::cluster::{ClusterClock, Control};
use sprawl_core::ids::{Boot, DiskId, ShardId};
use sprawl_core::wire;
use tokio::sync::{mpsc, oneshot};

use super::{Awaited, Driven};
use crate::call::{Asked, Ended};
use crate::clock::Clock;
use crate::peer::{Answerer, Incoming, Lane, Network, Peer, Runs};
use crate::raft::{Decision, Group, Visitor};
use crate::sync::watch::{Follower, Signal};
use crate::trace::Trace;
use crate::writer::WriterHandle;

/// Maximum number of pending join requests, and of remembered unregistered peers.
const VISITORS_MAX: usize = 64;

/// The input channels of the control loop.
pub(crate) struct Inbox {
    pub(crate) reports: mpsc::UnboundedReceiver<(ShardId, Report)>,
    pub(crate) requests: mpsc::Receiver<Asked<ControlRequest, ControlResponse>>,
    /// Messages from the control state machines of other nodes.
    pub(crate) peers: mpsc::Receiver<Incoming>,
    /// Node liveness, as reported by gossip.
    pub(crate) verdicts: Follower<Arc<Verdicts>>,
    pub(crate) stopped: Follower<Option<Ended>>,
}

/// A message from the control loop to a shard.
#[derive(Clone, Debug)]
pub(crate) enum Told {
    View(Arc<View>),
    Time(ClusterClock),
    /// A controller requests the log ends of the shard's replicas.
    Asked {
        by: DiskId,
        ask: AskLogEnds,
    },
}

/// The outputs through which the control loop updates the shards, gossip and the server.
pub(crate) struct Shown {
    pub(crate) shards: Vec<mpsc::UnboundedSender<Told>>,
    pub(crate) face: Arc<RwLock<Arc<View>>>,
    /// The disk ids of decommissioned nodes.
    pub(crate) retired: Signal<Arc<BTreeSet<DiskId>>>,
    /// Whether this node has been decommissioned.
    pub(crate) leaves: Signal<bool>,
    /// Whether this boot is registered.
    pub(crate) registered: Signal<bool>,
    /// Set to a reason if this directory must never be started again.
    pub(crate) fence: Signal<Option<String>>,
}

/// Drives the control state machine.
pub(crate) struct ControlLoop<C, T, N> {
    driven: Driven<Control, C, T>,
    inbox: Inbox,
    group: Group,
    network: N,
    /// The responders of pending join requests from nodes that have no cluster.
    visitors: BTreeMap<DiskId, Answerer>,
    /// The addresses of unregistered boots that sent a message, so that a reply can tell them their
    /// status.
    strangers: BTreeMap<(DiskId, Boot), SocketAddr>,
    /// The registered boots, as last passed to the network.
    runs: Runs,
    stop: Signal<Option<Ended>>,
    writer: WriterHandle,
    shown: Shown,
    awaited: Awaited<oneshot::Sender<ControlResponse>>,
}

impl<C: Clock, T: Trace<Control>, N: Network> ControlLoop<C, T, N> {
    pub(crate) fn new(
        control: Control,
        inbox: Inbox,
        (clock, trace, group, network): (C, T, Group, N),
        stop: Signal<Option<Ended>>,
        writer: WriterHandle,
        shown: Shown,
    ) -> Self {
        let driven = Driven::new(control, clock, trace);
        let (visitors, awaited) = (BTreeMap::new(), Awaited::new());
        let (strangers, runs) = (BTreeMap::new(), Runs::default());
        Self {
            driven,
            inbox,
            group,
            network,
            visitors,
            strangers,
            runs,
            stop,
            writer,
            shown,
            awaited,
        }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        self.introduce();
        loop {
            self.driven.set_alarm();
            let input = tokio::select! {
                biased;
                reason = self.inbox.stopped.until(Option::is_some) => return self.end(reason),
                Some(decision) = self.group.decisions.recv() => Some(match decision {
                    Decision::Change { index, change, view } => {
                        ControlInput::Decided { index, change, view }
                    }
                    Decision::Installed(view) => ControlInput::Installed { view },
                }),
                status = self.group.status.changed() => Some(ControlInput::Raft(status)),
                Some(incoming) = self.inbox.peers.recv() => self.heard(&incoming),
                verdicts = self.inbox.verdicts.changed() => Some(ControlInput::Judged(verdicts)),
                Some(visitor) = self.group.visitors.recv() => Some(self.visited(visitor)),
                Some((from, report)) = self.inbox.reports.recv() => {
                    Some(ControlInput::Reported { from, report })
                }
                space = self.writer.space.changed() => Some(ControlInput::DiskSpace(space)),
                asked = self.inbox.requests.recv() => match asked {
                    Some(Asked { request, answer }) => {
                        let id = self.awaited.insert(answer);
                        Some(ControlInput::Requested { id, request })
                    }
                    None => return,
                },
                () = &mut self.driven.alarm => None,
            };
            if let Some(input) = input {
                let now = self.driven.clock.now();
                self.driven.handle(now, input);
            }
            self.driven.wake_if_due(ControlInput::Woke);
            self.perform();
        }
    }

    fn end(mut self, reason: Option<Ended>) {
        if let Some(Ended::DiskFailed(_)) = reason {
            let now = self.driven.clock.now();
            self.driven.handle(now, ControlInput::DiskFailed);
        }
    }

    fn perform(&mut self) {
        let effects = std::mem::take(&mut self.driven.effects);
        for effect in effects {
            match effect {
                ControlEffect::Propose(change) => self.group.propose(change, false),
                ControlEffect::Decide(change) => self.group.propose(change, true),
                ControlEffect::Send { to, run, message } => self.send((to, run), &message),
                ControlEffect::AskShards { asker, ask } => {
                    self.tell(&Told::Asked { by: asker, ask });
                }
                ControlEffect::Reconfigure(change) => self.group.reconfigure(change),
                ControlEffect::Joined(joined) => {
                    tracing::info!(node = joined.node.0, cluster = %joined.cluster, "registered with the cluster");
                    self.shown.registered.set(true);
                }
                ControlEffect::Tell(clock) => self.tell(&Told::Time(clock)),
                ControlEffect::Halt(why) => {
                    tracing::error!(%why, "halting the node");
                    self.shown.leaves.set(why == Halt::Retired);
                    self.shown.fence.set(why.is_final().then(|| why.to_string()));
                    let ended = Ended::Halted(why.to_string());
                    self.stop.set_where(Option::is_none, Some(ended));
                }
                ControlEffect::Show(view) => {
                    self.tell(&Told::View(view.clone()));
                    self.meet(view);
                }
                ControlEffect::Meet(view) => self.meet(view),
                ControlEffect::Reply { id, response } => self.awaited.answer(id, response),
            }
        }
    }

    /// Turns a join request into an input, and keeps its responder for the reply.
    fn visited(&mut self, visitor: Visitor) -> ControlInput {
        let Visitor { said, answer } = visitor;
        let from = (said.disk, said.boot);
        if self.visitors.len() >= VISITORS_MAX {
            // The evicted node retries.
            self.visitors.pop_first();
        }
        self.visitors.insert(said.disk, answer);
        let message = ControlMessage::Join { said, cluster: None, via: None };
        ControlInput::Heard { from, message }
    }

    /// Sends a message to another node's control state machine, or responds to its pending join
    /// request.
    fn send(&mut self, (to, run): (DiskId, Option<Boot>), message: &ControlMessage) {
        if let ControlMessage::JoinAnswer { disk, answer, .. } = message
            && *disk == to
            && let Some(visitor) = self.visitors.remove(&to)
        {
            return visitor.answer(wire::encode(answer).into());
        }
        let view = self.shown.face.read().unwrap_or_else(PoisonError::into_inner).clone();
        let known = view.nodes.get(&to);
        let known = known.filter(|node| run.is_none_or(|run| node.boot == run));
        let known = known.map(|node| node.address);
        // A reply goes to the boot that sent the request. A reply to a copy must not reach the
        // original.
        let stranger = run.and_then(|run| self.strangers.remove(&(to, run)));
        match known.or(stranger) {
            Some(address) => {
                let message = wire::encode(message).into();
                let peer = Peer { address, disk: Some(to), moves: run.is_none() };
                self.network.tell(peer, Lane::Control, message);
            }
            None => tracing::debug!(%to, "dropped a control message to an unknown node"),
        }
    }

    /// Decodes a control message from another node. Returns `None` if it is malformed.
    fn heard(&mut self, incoming: &Incoming) -> Option<ControlInput> {
        let from = (incoming.from.disk, incoming.from.boot);
        let face = &self.shown.face;
        let view = face.read().unwrap_or_else(PoisonError::into_inner).clone();
        if !view.has_registered(from.0, from.1) {
            if self.strangers.len() >= VISITORS_MAX {
                self.strangers.pop_first();
            }
            self.strangers.insert(from, incoming.from.address);
        }
        match wire::decode(&incoming.body) {
            Ok(message) => Some(ControlInput::Heard { from, message }),
            Err(error) => {
                tracing::debug!(%error, node = %from.0, "failed to decode a control message");
                None
            }
        }
    }

    fn tell(&self, told: &Told) {
        for shard in &self.shown.shards {
            // A shard stops only when the node does.
            let _ = shard.send(told.clone());
        }
    }

    /// Passes the registered boots to the network if they have changed.
    fn introduce(&mut self) {
        let view = self.shown.face.read().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(runs) = self.runs.other(&view) {
            self.runs = runs.clone();
            self.network.know(runs);
        }
    }

    fn meet(&mut self, view: Arc<View>) {
        // The set only grows, so comparing lengths is enough.
        if view.retired.len() != self.shown.retired.follow().get().len() {
            self.shown.retired.set(Arc::new(view.retired.keys().copied().collect()));
        }
        let mut face = self.shown.face.write().unwrap_or_else(PoisonError::into_inner);
        *face = view;
        drop(face);
        self.introduce();
    }
}
