//! The driver loop of the control state machine.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError, RwLock};

use sprawl_core::cluster::event::{
    ControlEffect, ControlInput, ControlRequest, ControlResponse, Halt, Report,
};
use sprawl_core::cluster::liveness::LivenessMap;
use sprawl_core::cluster::message::{ControlMessage, JoinAttempt, LogEndsQuery};
use sprawl_core::cluster::metadata::{Change, LoggedChange, View};
use sprawl_core::cluster::{ClusterClock, Control};
use sprawl_core::ids::{Boot, ChangeIndex, DiskId, ShardId};
use sprawl_core::small_limits::Limit;
use sprawl_core::time::Time;
use sprawl_core::wire;
use tokio::sync::{mpsc, oneshot};

use super::{LoopIo, MachineRunner, Responders};
use crate::call::{Call, ExitReason, halt};
use crate::clock::Clock;
use crate::cluster_time::ClusterTime;
use crate::halt::HaltCause;
use crate::peer::{Incoming, KnownBoots, Lane, Network, Peer, Responder};
use crate::raft::{Decision, PendingJoin, RaftHandle};
use crate::sync::watch::{WatchReceiver, WatchSender};
use crate::trace::Trace;
use crate::writer::WriterHandle;

/// Maximum number of pending join requests, and of remembered unregistered peers.
const UNREGISTERED_PEERS_MAX: Limit<usize> = Limit::new(64, "unregistered-peers", &[2, 3]);

/// The input channels of the control loop.
pub(crate) struct Inbox {
    pub(crate) reports: mpsc::UnboundedReceiver<(ShardId, Report)>,
    pub(crate) requests: mpsc::Receiver<Call<ControlRequest, ControlResponse>>,
    /// Messages from the control state machines of other nodes.
    pub(crate) peers: mpsc::Receiver<Incoming>,
    /// Node liveness, as reported by gossip.
    pub(crate) liveness: WatchReceiver<Arc<LivenessMap>>,
    pub(crate) stopped: WatchReceiver<Option<ExitReason>>,
}

/// A message from the control loop to a shard.
#[derive(Clone, Debug)]
pub(crate) enum ControlUpdate {
    View(Arc<View>),
    Time(ClusterClock),
    /// The last contact with a controller that is lost, or `None` once there is one again.
    ControllerLost(Option<Time>),
    /// A controller requests the log ends of the shard's replicas.
    LogEndsRequest {
        by: DiskId,
        ask: LogEndsQuery,
    },
}

/// The outputs through which the control loop updates the shards, gossip and the server.
pub(crate) struct Outputs {
    pub(crate) shards: Vec<mpsc::UnboundedSender<ControlUpdate>>,
    pub(crate) view: Arc<RwLock<Arc<View>>>,
    /// The version of `view`.
    pub(crate) version: WatchSender<ChangeIndex>,
    pub(crate) time: ClusterTime,
    /// The disk ids of decommissioned nodes.
    pub(crate) retired: WatchSender<Arc<BTreeSet<DiskId>>>,
    /// Whether this node has been decommissioned.
    pub(crate) is_leaving: WatchSender<bool>,
    /// Whether this boot is registered.
    pub(crate) registered: WatchSender<bool>,
    /// Set to the reason when the cluster permanently rejects this data directory, to prevent
    /// further starts from it.
    pub(crate) fence: WatchSender<Option<String>>,
}

/// Drives the control state machine.
pub(crate) struct ControlLoop<C, T, N> {
    runner: MachineRunner<Control, C, T>,
    inbox: Inbox,
    raft: RaftHandle,
    network: N,
    /// The responders of pending join requests from nodes that have no cluster.
    pending_joins: BTreeMap<DiskId, Responder>,
    /// The addresses of unregistered boots that sent a message, so that a reply can tell them their
    /// status.
    unregistered_peers: BTreeMap<(DiskId, Boot), SocketAddr>,
    /// The registered boots, as last passed to the network.
    known_boots: KnownBoots,
    stop: WatchSender<Option<ExitReason>>,
    writer: WriterHandle,
    outputs: Outputs,
    responders: Responders<oneshot::Sender<ControlResponse>>,
}

impl<C: Clock, T: Trace<Control>, N: Network> ControlLoop<C, T, N> {
    pub(crate) fn new(
        control: Control,
        inbox: Inbox,
        LoopIo { clock, trace, network }: LoopIo<C, T, N>,
        raft: RaftHandle,
        stop: WatchSender<Option<ExitReason>>,
        writer: WriterHandle,
        outputs: Outputs,
    ) -> Self {
        let runner = MachineRunner::new(control, clock, trace);
        let responders = Responders::new();
        Self {
            runner,
            inbox,
            raft,
            network,
            pending_joins: BTreeMap::new(),
            unregistered_peers: BTreeMap::new(),
            known_boots: KnownBoots::default(),
            stop,
            writer,
            outputs,
            responders,
        }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        self.update_known_boots();
        loop {
            self.runner.update_deadline();
            let input = tokio::select! {
                biased;
                reason = self.inbox.stopped.wait_for(Option::is_some) => {
                    return self.on_stop(reason);
                }
                Some(decision) = self.raft.decisions.recv() => Some(match decision {
                    Decision::Change { index, change, view } => {
                        ControlInput::Decided { index, change: *change, view }
                    }
                    Decision::Installed(view) => ControlInput::Installed { view },
                }),
                status = self.raft.status.changed() => Some(ControlInput::Raft(status)),
                Some(incoming) = self.inbox.peers.recv() => self.on_peer_message(&incoming),
                liveness = self.inbox.liveness.changed() => Some(ControlInput::Liveness(liveness)),
                Some(request) = self.raft.join_requests.recv() => {
                    Some(self.on_join_request(request))
                }
                Some((from, report)) = self.inbox.reports.recv() => {
                    Some(ControlInput::Reported { from, report })
                }
                room = self.writer.room.changed() => {
                    self.runner.machine.set_reserve(room.has_reserve);
                    Some(ControlInput::DiskSpace(room.space))
                }
                call = self.inbox.requests.recv() => match call {
                    Some(Call { request, reply: answer }) => {
                        let id = self.responders.insert(answer);
                        Some(ControlInput::Requested { id, request })
                    }
                    None => return,
                },
                () = &mut self.runner.deadline => None,
            };
            if let Some(input) = input {
                let now = self.runner.clock.now();
                self.runner.handle(now, input);
            }
            self.runner.wake_if_due(ControlInput::Woke);
            self.perform_effects();
        }
    }

    fn on_stop(mut self, reason: Option<ExitReason>) {
        if let Some(ExitReason::DiskFailed(_)) = reason {
            let now = self.runner.clock.now();
            self.runner.handle(now, ControlInput::DiskFailed);
        }
    }

    fn perform_effects(&mut self) {
        let effects = std::mem::take(&mut self.runner.effects);
        for effect in effects {
            match effect {
                ControlEffect::Propose(change) => self.propose(change, false),
                ControlEffect::Decide(change) => self.propose(change, true),
                ControlEffect::Send { to, run: boot, message } => self.send(to, boot, &message),
                ControlEffect::AskShards { asker, ask } => {
                    self.broadcast_to_shards(&ControlUpdate::LogEndsRequest { by: asker, ask });
                }
                ControlEffect::Reconfigure(change) => self.raft.reconfigure(change),
                ControlEffect::Joined(joined) => {
                    tracing::info!(
                        node = joined.node.0,
                        cluster = %joined.cluster,
                        "registered with the cluster"
                    );
                    self.outputs.registered.set(true);
                }
                ControlEffect::PublishClock(clock) => {
                    self.outputs.time.set(clock);
                    self.broadcast_to_shards(&ControlUpdate::Time(clock));
                }
                ControlEffect::ControllerLost(since) => {
                    self.broadcast_to_shards(&ControlUpdate::ControllerLost(since));
                }
                ControlEffect::Halt(why) => {
                    tracing::error!(%why, "halting the node");
                    self.outputs.is_leaving.set(why == Halt::Retired);
                    self.outputs.fence.set(why.is_final().then(|| why.to_string()));
                    halt(&self.stop, HaltCause::Rejected(why));
                }
                ControlEffect::PublishView(view) => {
                    self.publish_view(view.clone(), Some(&ControlUpdate::View(view)));
                }
                ControlEffect::PublishNodes(view) => self.publish_view(view, None),
                ControlEffect::Reply { id, response } => self.responders.respond(id, response),
            }
        }
    }

    fn propose(&self, change: Change, leader_only: bool) {
        let level = self.runner.machine.feature_level();
        self.raft.propose(LoggedChange::new(change, level), leader_only);
    }

    /// Turns a join request into an input, and keeps its responder for the reply.
    fn on_join_request(&mut self, join: PendingJoin) -> ControlInput {
        let PendingJoin { registration, responder: answer } = join;
        let from = (registration.disk, registration.boot);
        if UNREGISTERED_PEERS_MAX.is_reached(self.pending_joins.len()) {
            // The evicted node retries.
            self.pending_joins.pop_first();
        }
        self.pending_joins.insert(registration.disk, answer);
        let message = JoinAttempt::first(registration).into_message();
        ControlInput::Received { from, message }
    }

    /// Sends a message to another node's control state machine, or responds to its pending join
    /// request.
    fn send(&mut self, to: DiskId, boot: Option<Boot>, message: &ControlMessage) {
        if let ControlMessage::JoinResponse { disk, response, .. } = message
            && *disk == to
            && let Some(join) = self.pending_joins.remove(&to)
        {
            return join.answer(wire::encode(response).into());
        }
        let view = self.outputs.view.read().unwrap_or_else(PoisonError::into_inner).clone();
        let known = view.nodes.get(&to);
        let known = known.filter(|node| boot.is_none_or(|boot| node.boot == boot));
        let known = known.map(|node| node.address);
        // A reply goes to the boot that sent the request. A reply to a copy must not reach the
        // original.
        let unregistered = boot.and_then(|boot| self.unregistered_peers.remove(&(to, boot)));
        match known.or(unregistered) {
            Some(address) => {
                // An unregistered boot may run an older release, and has to read its rejection.
                let frame = match known {
                    Some(_) => wire::encode_at(view.level, message),
                    None => wire::encode(message),
                };
                let peer = Peer { address, disk: Some(to), moves: boot.is_none() };
                self.network.tell(peer, Lane::Control, frame.into());
            }
            None => tracing::debug!(%to, "dropped a control message to an unknown node"),
        }
    }

    /// Decodes a control message from another node. Returns `None` if it is malformed.
    fn on_peer_message(&mut self, incoming: &Incoming) -> Option<ControlInput> {
        let from = (incoming.from.disk, incoming.from.boot);
        let shared_view = &self.outputs.view;
        let view = shared_view.read().unwrap_or_else(PoisonError::into_inner).clone();
        if !view.nodes.has_registered(from.0, from.1) {
            if UNREGISTERED_PEERS_MAX.is_reached(self.unregistered_peers.len()) {
                self.unregistered_peers.pop_first();
            }
            self.unregistered_peers.insert(from, incoming.from.address);
        }
        match wire::decode_any(&incoming.body) {
            Ok(message) => Some(ControlInput::Received { from, message }),
            Err(error) => {
                tracing::debug!(%error, node = %from.0, "failed to decode a control message");
                None
            }
        }
    }

    fn broadcast_to_shards(&self, update: &ControlUpdate) {
        for shard in &self.outputs.shards {
            // A shard stops only when the node does.
            let _ = shard.send(update.clone());
        }
    }

    /// Passes the registered boots to the network if they have changed.
    fn update_known_boots(&mut self) {
        let view = self.outputs.view.read().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(known_boots) = self.known_boots.updated_from(&view) {
            self.known_boots = known_boots.clone();
            self.network.know(known_boots);
        }
    }

    /// Publishes a view to the front ends, and sends `for_shards` in the same step.
    fn publish_view(&mut self, view: Arc<View>, for_shards: Option<&ControlUpdate>) {
        // The set only grows, so comparing lengths is enough.
        if view.nodes.retired().len() != self.outputs.retired.subscribe().get().len() {
            self.outputs.retired.set(Arc::new(view.nodes.retired().keys().copied().collect()));
        }
        let mut shared_view = self.outputs.view.write().unwrap_or_else(PoisonError::into_inner);
        let version = view.version;
        *shared_view = view;
        // Under the lock, so that a client cannot get a shard's response from this view, such as
        // the acknowledgement that created a topic, and then read an older view.
        for_shards.into_iter().for_each(|update| self.broadcast_to_shards(update));
        drop(shared_view);
        self.outputs.version.set(version);
        self.update_known_boots();
    }
}
