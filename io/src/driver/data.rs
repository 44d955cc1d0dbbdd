//! The loop that decodes forwarded requests and replication messages from other nodes, and
//! dispatches them to the shards.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use sprawl_core::broker::replication::frame;
use sprawl_core::broker::replication::message::ReplicaMessage;
use sprawl_core::broker::request::{Response, entry_shard};
use sprawl_core::broker::routing::wire;
use sprawl_core::broker::rpc::{Answer, Ask};
use sprawl_core::cluster::metadata::View;
use sprawl_core::error::Refused;
use sprawl_core::ids::{Boot, DiskId, PartitionId, ShardId, shard_of};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use crate::call::Ended;
use crate::peer::{Answerer, Counters, Incoming};
use crate::sync::watch::Follower;

/// Maximum number of peer requests queued for one shard. Further requests are rejected.
pub(crate) const PEER_REQUESTS_MAX: usize = 4_096;

/// Replication messages from another node to one shard. They hold their space in the lane's inbox
/// until the shard has handled them, which applies backpressure to the connection.
pub(crate) struct FromReplicas {
    pub(crate) from: (DiskId, Boot),
    pub(crate) messages: Vec<(PartitionId, ReplicaMessage)>,
    _room: Arc<OwnedSemaphorePermit>,
}

/// A shard's channels for traffic from other nodes.
pub(crate) struct Ears {
    pub(crate) asks: mpsc::Sender<FromPeer>,
    pub(crate) replicas: mpsc::UnboundedSender<FromReplicas>,
}

/// The lanes that carry traffic from the shards of other nodes.
pub(crate) struct Arriving {
    /// Forwarded client requests.
    pub(crate) asks: mpsc::Receiver<Incoming>,
    /// Replication messages.
    pub(crate) replicas: mpsc::Receiver<Incoming>,
}

/// Decodes peer traffic and dispatches it to the shards.
pub(crate) struct DataLoop {
    arriving: Arriving,
    shards: Vec<Ears>,
    /// The latest view, used to choose a request's entry shard.
    face: Arc<RwLock<Arc<View>>>,
    traffic: Arc<Counters>,
    stopped: Follower<Option<Ended>>,
}

impl DataLoop {
    pub(crate) fn new(
        arriving: Arriving,
        shards: Vec<Ears>,
        face: Arc<RwLock<Arc<View>>>,
        traffic: Arc<Counters>,
        stopped: Follower<Option<Ended>>,
    ) -> Self {
        Self { arriving, shards, face, traffic, stopped }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        loop {
            tokio::select! {
                biased;
                _ = self.stopped.until(Option::is_some) => return,
                Some(incoming) = self.arriving.replicas.recv() => self.distribute(incoming),
                Some(incoming) = self.arriving.asks.recv() => self.hand_over(incoming),
                else => return,
            }
        }
    }

    fn shards(&self) -> u16 {
        u16::try_from(self.shards.len()).expect("the shard count fits in u16")
    }

    fn hand_over(&self, incoming: Incoming) {
        let from = incoming.from.disk;
        let (ask, answer) = match (wire::decode_ask(incoming.body), incoming.answer) {
            (Ok(ask), Some(answer)) => (ask, answer),
            (Ok(_), None) => {
                self.traffic.not_understood.more();
                return tracing::debug!(node = %from, "dropped a peer request that was sent as a one-way message");
            }
            (Err(error), _) => {
                self.traffic.not_understood.more();
                return tracing::debug!(%error, node = %from, "failed to decode a peer request");
            }
        };
        let view = self.face.read().unwrap_or_else(PoisonError::into_inner).clone();
        let door = entry_shard(&view, self.shards(), &ask.request);
        let asks = &self.shards[usize::from(door.0)].asks;
        let sent = asks.try_send(FromPeer { from, ask, answer });
        if let Err(mpsc::error::TrySendError::Full(FromPeer { answer, .. })) = sent {
            let refused = Refused::Overloaded("too many requests are waiting");
            let refused = Answer::from(Response::Refused(refused));
            answer.answer(wire::encode_answer(&refused));
        }
    }

    fn distribute(&self, incoming: Incoming) {
        let (from, frame, room) = incoming.into_message();
        let messages = match frame::decode(frame) {
            Ok(messages) => messages,
            Err(error) => {
                self.traffic.not_understood.more();
                return tracing::debug!(%error, node = %from.disk, "failed to decode replication messages");
            }
        };
        let mut parts: BTreeMap<ShardId, Vec<(PartitionId, ReplicaMessage)>> = BTreeMap::new();
        for (partition, message) in messages {
            let shard = shard_of(partition, self.shards());
            parts.entry(shard).or_default().push((partition, message));
        }
        let (from, room) = ((from.disk, from.boot), Arc::new(room));
        for (shard, messages) in parts {
            let part = FromReplicas { from, messages, _room: room.clone() };
            // A shard stops only when the node does.
            let _ = self.shards[usize::from(shard.0)].replicas.send(part);
        }
    }
}

/// A request from another node, with its responder.
pub(crate) struct FromPeer {
    pub(crate) from: DiskId,
    pub(crate) ask: Ask,
    pub(crate) answer: Answerer,
}
