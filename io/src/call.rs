//! Request-response calls to a node's driver loops, and the reason why those loops stopped.

use std::sync::Arc;

use sprawl_core::broker::request::{Request, Response};
use sprawl_core::broker::status::ShardStatus;
use sprawl_core::error::Refused;
use sprawl_core::ids::ShardId;
use tokio::sync::mpsc;
use tokio::sync::oneshot;

use crate::halt::HaltCause;
use crate::sync::watch::WatchSender;

/// A request with the channel for its response.
#[derive(Debug)]
pub(crate) struct Call<Q, A> {
    pub(crate) request: Q,
    pub(crate) reply: oneshot::Sender<A>,
}

/// The request channel of each shard.
pub(crate) type ShardSenders = Arc<[mpsc::Sender<Call<Request, Response>>]>;

/// The reason why a node stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExitReason {
    /// A requested shutdown. Everything was flushed.
    Shutdown,
    /// A write or sync failed, and nothing was acknowledged afterwards. A restart recovers from the
    /// log.
    DiskFailed(String),
    /// The node hit a fatal error or was rejected by the cluster. Everything that it acknowledged
    /// is on its disk.
    Halted(HaltCause),
}

/// Enqueues a request immediately. The returned future waits for the response.
pub(crate) fn enqueue(
    shards: &ShardSenders,
    entry: ShardId,
    request: Request,
) -> impl Future<Output = Response> + use<> {
    let (reply, pending_response) = oneshot::channel();
    let sent = shards[usize::from(entry.0)].try_send(Call { request, reply });
    async move {
        match sent {
            Ok(()) => pending_response.await.unwrap_or(Response::Unknown),
            Err(mpsc::error::TrySendError::Full(_)) => {
                Response::Refused(Refused::Overloaded("too many requests are waiting"))
            }
            Err(mpsc::error::TrySendError::Closed(_)) => Response::Refused(Refused::NotReady),
        }
    }
}

/// Implements [`NodeHandle::describe`].
pub(crate) async fn describe(shards: &ShardSenders) -> Option<Vec<ShardStatus>> {
    let mut all = Vec::with_capacity(shards.len());
    for shard in 0..shards.len() as u16 {
        let response = enqueue(shards, ShardId(shard), Request::Describe).await;
        let Response::Described(status) = response else {
            return None;
        };
        all.push(*status);
    }
    Some(all)
}

/// Halts the node, unless it is already stopping. Returns whether it did.
pub(crate) fn halt(stop: &WatchSender<Option<ExitReason>>, cause: HaltCause) -> bool {
    stop.set_if(Option::is_none, Some(ExitReason::Halted(cause)))
}

#[cfg(test)]
mod tests {
    use sprawl_core::cluster::message::JoinError;

    use super::*;

    #[test]
    fn first_reason_to_stop_is_kept() {
        let cause = HaltCause::from(JoinError::Retired);
        let stop = WatchSender::new(None);
        assert!(halt(&stop, cause.clone()));
        assert!(!halt(&stop, HaltCause::TaskPageLost));
        assert_eq!(stop.subscribe().get(), Some(ExitReason::Halted(cause)));
    }
}
