//! The node's interface for the server's monitor: samples of the shards, and calls between the
//! monitors of different nodes.
//!
//! The calls share `Lane::Census` with partition statistics, and start with [`MARKER`].

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::activity::Activity;
use sprawl_core::ids::DiskId;
use tokio::sync::{mpsc, oneshot};

use crate::call::Call;
use crate::inspect::Inspectors;
use crate::peer::{Incoming, Responder};

/// The first byte of a request between monitors. No frame format has this number.
const MARKER: u8 = 0xff;
const _: () = assert!(MARKER != sprawl_core::wire::FORMAT);
/// Maximum number of queued requests from other nodes. Further ones get no response.
const INCOMING_MAX: usize = 64;
/// Maximum number of queued requests to other nodes: a few for each node of the largest cluster.
const OUTGOING_MAX: usize = 4_096;

/// A request from the monitor of another node. Dropping it tells the caller that no response comes.
#[derive(Debug)]
pub struct MonitorRequest {
    /// The request.
    pub body: Bytes,
    /// Sends the response, which may have up to 8 MiB.
    pub responder: Responder,
}

/// A request to another node: its destination, body and timeout.
pub(crate) type MonitorCall = Call<(DiskId, Bytes, Duration), Option<Bytes>>;

/// The monitor's handle on a node. Clones refer to the same node.
#[derive(Clone, Debug)]
pub struct MonitorLink {
    inspectors: Arc<Inspectors>,
    calls: mpsc::Sender<MonitorCall>,
    listener: Listener,
}

/// The channel to the monitor, once it listens.
type Listener = Arc<OnceLock<mpsc::Sender<MonitorRequest>>>;

/// The network's end of a [`MonitorLink`].
pub(crate) struct MonitorPort {
    pub(crate) calls: mpsc::Receiver<MonitorCall>,
    listener: Listener,
}

impl MonitorLink {
    pub(crate) fn new(inspectors: Arc<Inspectors>) -> (Self, MonitorPort) {
        let (sender, calls) = mpsc::channel(OUTGOING_MAX);
        let listener = Listener::default();
        let link = Self { inspectors, calls: sender, listener: listener.clone() };
        (link, MonitorPort { calls, listener })
    }

    /// Returns the activity of all shards since the previous call, or `None` if the node has
    /// stopped. The shards start counting at the first call.
    ///
    /// The shards are asked before this returns. Await the result before calling again.
    pub fn take_activity(&self) -> impl Future<Output = Option<Activity>> + use<> {
        let shards = self.inspectors.shards.iter();
        let pending: Vec<_> = shards.map(|shard| shard.run(|it, _| it.take_activity())).collect();
        async move {
            let mut all = Activity::default();
            for activity in pending {
                all.merge(activity.await?);
            }
            Some(all)
        }
    }

    /// Sends a request to the monitor of another node. Returns `None` if that node is unknown or
    /// unreachable, has no monitor, or does not respond within `wait`.
    pub async fn call(&self, to: DiskId, request: &[u8], wait: Duration) -> Option<Bytes> {
        let (reply, pending) = oneshot::channel();
        let body = [&[MARKER], request].concat().into();
        self.calls.try_send(Call { request: (to, body, wait), reply }).ok()?;
        pending.await.ok()?
    }

    /// Returns the requests of other nodes, or `None` if they already have a receiver.
    #[must_use]
    pub fn listen(&self) -> Option<mpsc::Receiver<MonitorRequest>> {
        let (sender, receiver) = mpsc::channel(INCOMING_MAX);
        self.listener.set(sender).ok().map(|()| receiver)
    }
}

impl MonitorPort {
    /// Passes a request to the monitor if it is meant for it. Returns any other request.
    pub(crate) fn intercept(&self, incoming: Incoming) -> Option<Incoming> {
        if incoming.body.first() != Some(&MARKER) {
            return Some(incoming);
        }
        if let (Some(listener), Some(responder)) = (self.listener.get(), incoming.answer) {
            // If the queue is full, the caller learns that there is no response.
            let _ = listener.try_send(MonitorRequest { body: incoming.body.slice(1..), responder });
        }
        None
    }
}
