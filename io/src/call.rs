//! Request-response calls to a node's driver loops, and the reason why those loops stopped.

use std::sync::Arc;

use sprawl_core::broker::request::{Request, Response};
use sprawl_core::broker::status::ShardStatus;
use sprawl_core::error::Refused;
use sprawl_core::ids::ShardId;
use tokio::sync::mpsc;
use tokio::sync::oneshot;

/// A request with the place where its answer is awaited.
#[derive(Debug)]
pub(crate) struct Asked<Q, A> {
    pub(crate) request: Q,
    pub(crate) answer: oneshot::Sender<A>,
}

/// Where each shard takes requests.
pub(crate) type Shards = Arc<[mpsc::Sender<Asked<Request, Response>>]>;

/// Why a node has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It was asked to, and everything is flushed.
    Shutdown,
    /// A write or sync failed; nothing was answered after it. Start the node again: it reads its
    /// log back.
    DiskFailed(String),
    /// The node may not, or cannot, go on; what it acknowledged is on its disk.
    Halted(String),
}

/// Hands a request in, at once; what is given back waits for the answer.
pub(crate) fn hand_in(
    shards: &Shards,
    door: ShardId,
    request: Request,
) -> impl Future<Output = Response> + use<> {
    let (answer, answered) = oneshot::channel();
    let handed = shards[usize::from(door.0)].try_send(Asked { request, answer });
    async move {
        match handed {
            Ok(()) => answered.await.unwrap_or(Response::Unknown),
            Err(mpsc::error::TrySendError::Full(_)) => {
                Response::Refused(Refused::Overloaded("too many requests are waiting"))
            }
            Err(mpsc::error::TrySendError::Closed(_)) => Response::Refused(Refused::NotReady),
        }
    }
}

/// [`NodeHandle::describe`].
pub(crate) async fn describe(shards: &Shards) -> Option<Vec<ShardStatus>> {
    let mut all = Vec::with_capacity(shards.len());
    for shard in 0..shards.len() as u16 {
        let response = hand_in(shards, ShardId(shard), Request::Describe).await;
        let Response::Described(status) = response else {
            return None;
        };
        all.push(*status);
    }
    Some(all)
}
