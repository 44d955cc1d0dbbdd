//! The loop that decodes forwarded requests and replication messages from other nodes, and
//! dispatches them to the shards.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use sprawl_core::broker::replication::frame;
use sprawl_core::broker::replication::message::ReplicaMessage;
use sprawl_core::broker::request::{Response, peer_entry_shard};
use sprawl_core::broker::routing::wire;
use sprawl_core::broker::rpc::{PeerRequest, PeerResponse};
use sprawl_core::cluster::metadata::View;
use sprawl_core::error::Refused;
use sprawl_core::ids::{Boot, DiskId, PartitionId, ShardId, shard_of};
use sprawl_core::small_limits::Limit;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use crate::call::ExitReason;
use crate::peer::{Counters, Incoming, Responder};
use crate::sync::watch::WatchReceiver;

/// Maximum number of peer requests queued for one shard. Further requests are rejected.
pub(crate) const PEER_REQUESTS_MAX: Limit<usize> =
    Limit::new(4_096, "queued-peer-requests", &[16, 64]);

/// Replication messages from another node to one shard. The batch counts against the lane's inbox
/// limit until the shard has handled it, which applies backpressure to the connection.
pub(crate) struct ReplicaBatch {
    pub(crate) from: (DiskId, Boot),
    pub(crate) messages: Vec<(PartitionId, ReplicaMessage)>,
    _permit: Arc<OwnedSemaphorePermit>,
}

/// A shard's channels for traffic from other nodes.
pub(crate) struct ShardInbound {
    pub(crate) requests: mpsc::Sender<PeerCall>,
    pub(crate) replicas: mpsc::UnboundedSender<ReplicaBatch>,
}

/// The lanes that carry traffic from the shards of other nodes.
pub(crate) struct InboundLanes {
    /// Forwarded client requests.
    pub(crate) requests: mpsc::Receiver<Incoming>,
    /// Replication messages.
    pub(crate) replicas: mpsc::Receiver<Incoming>,
}

/// Decodes peer traffic and dispatches it to the shards.
pub(crate) struct InboundLoop {
    lanes: InboundLanes,
    shards: Vec<ShardInbound>,
    /// The latest view, used to choose a request's entry shard.
    view: Arc<RwLock<Arc<View>>>,
    traffic: Arc<Counters>,
    stopped: WatchReceiver<Option<ExitReason>>,
}

impl InboundLoop {
    pub(crate) fn new(
        lanes: InboundLanes,
        shards: Vec<ShardInbound>,
        view: Arc<RwLock<Arc<View>>>,
        traffic: Arc<Counters>,
        stopped: WatchReceiver<Option<ExitReason>>,
    ) -> Self {
        Self { lanes, shards, view, traffic, stopped }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        loop {
            tokio::select! {
                biased;
                _ = self.stopped.wait_for(Option::is_some) => return,
                Some(incoming) = self.lanes.replicas.recv() => self.on_replica_frame(incoming),
                Some(incoming) = self.lanes.requests.recv() => self.on_request(incoming),
                else => return,
            }
        }
    }

    fn shard_count(&self) -> u16 {
        u16::try_from(self.shards.len()).expect("the shard count fits in u16")
    }

    fn on_request(&self, incoming: Incoming) {
        let from = incoming.from.disk;
        let (request, responder) = match (wire::decode_request(incoming.body), incoming.answer) {
            (Ok(request), Some(responder)) => (request, responder),
            (Ok(_), None) => {
                self.traffic.not_understood.increment();
                return tracing::debug!(node = %from, "dropped a peer request that was sent as a \
                     one-way message");
            }
            (Err(error), _) => {
                self.traffic.not_understood.increment();
                return tracing::debug!(%error, node = %from, "failed to decode a peer request");
            }
        };
        let view = self.view.read().unwrap_or_else(PoisonError::into_inner).clone();
        let entry = peer_entry_shard(&view, self.shard_count(), &request.request);
        let requests = &self.shards[usize::from(entry.0)].requests;
        let sent = requests.try_send(PeerCall { from, request, responder });
        if let Err(mpsc::error::TrySendError::Full(PeerCall { responder, .. })) = sent {
            let refused = Refused::Overloaded("too many requests are waiting");
            let refused = PeerResponse::from(Response::Refused(refused));
            responder.answer(wire::encode_response(view.level, &refused));
        }
    }

    fn on_replica_frame(&self, incoming: Incoming) {
        let (from, frame, permit) = incoming.into_message();
        let messages = match frame::decode(frame) {
            Ok(messages) => messages,
            Err(error) => {
                self.traffic.not_understood.increment();
                return tracing::debug!(
                    %error,
                    node = %from.disk,
                    "failed to decode replication messages"
                );
            }
        };
        let mut parts: BTreeMap<ShardId, Vec<(PartitionId, ReplicaMessage)>> = BTreeMap::new();
        for (partition, message) in messages {
            let shard = shard_of(partition, self.shard_count());
            parts.entry(shard).or_default().push((partition, message));
        }
        let from = (from.disk, from.boot);
        let permit = Arc::new(permit);
        for (shard, messages) in parts {
            let part = ReplicaBatch { from, messages, _permit: permit.clone() };
            // A shard stops only when the node does.
            let _ = self.shards[usize::from(shard.0)].replicas.send(part);
        }
    }
}

/// A request from another node, with its responder.
pub(crate) struct PeerCall {
    pub(crate) from: DiskId,
    pub(crate) request: PeerRequest,
    pub(crate) responder: Responder,
}
