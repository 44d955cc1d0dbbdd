//! Request-response calls to a node's driver loops, and the reason why those loops stopped.

use std::sync::Arc;

use sprawl_core::broker::request::{Request, Response, Settlement};
use sprawl_core::broker::status::ShardStatus;
use sprawl_core::error::Refused;
use sprawl_core::ids::{ShardId, SubscriptionId};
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
    let shard = &shards[usize::from(entry.0)];
    let (reply, receiver) = oneshot::channel();
    let mut pending = PendingResponse { receiver, pulled_from: None };
    if let Request::Pull { subscription, .. } = &request {
        pending.pulled_from = Some((subscription.clone(), shard.clone()));
    }
    let refusal = shard.try_send(Call { request, reply }).err().map(|error| match error {
        mpsc::error::TrySendError::Full(_) => Refused::Overloaded("too many requests are waiting"),
        mpsc::error::TrySendError::Closed(_) => Refused::NotReady,
    });
    async move {
        match refusal {
            None => pending.receive().await,
            Some(refused) => Response::Refused(refused),
        }
    }
}

/// The caller's end of a request to a shard.
///
/// A pull may be cancelled after the shard has answered it. Its messages are then released, or
/// the other consumers would wait for their leases. The shard releases those of a later answer.
struct PendingResponse {
    receiver: oneshot::Receiver<Response>,
    pulled_from: Option<(SubscriptionId, mpsc::Sender<Call<Request, Response>>)>,
}

impl PendingResponse {
    async fn receive(&mut self) -> Response {
        (&mut self.receiver).await.unwrap_or(Response::Unknown)
    }
}

impl Drop for PendingResponse {
    fn drop(&mut self) {
        let Some((subscription, shard)) = self.pulled_from.take() else { return };
        self.receiver.close();
        if let Ok(Response::Pulled(unread)) = self.receiver.try_recv()
            && !unread.is_empty()
        {
            let tokens = unread.iter().map(|message| message.token).collect();
            let request = Request::Settle { subscription, tokens, settlement: Settlement::Release };
            let (reply, _) = oneshot::channel();
            // If the inbox is full, the leases expire.
            let _ = shard.try_send(Call { request, reply });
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
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use sprawl_core::broker::log::{Body, ControlRecord, Header, Record, Timing};
    use sprawl_core::broker::request::{AckToken, Delivered};
    use sprawl_core::cluster::message::JoinError;
    use sprawl_core::ids::{EntryIndex, Epoch, Offset, PartitionId};
    use sprawl_core::time::WallTime;

    use super::*;

    const TOKEN: AckToken = AckToken { partition: PartitionId(1), offset: Offset(7), attempt: 1 };

    /// Returns a pull that its shard has answered with one message, and the shard's inbox.
    fn answered_pull() -> (impl Future<Output = Response>, mpsc::Receiver<Call<Request, Response>>)
    {
        let header = Header {
            epoch: Epoch(1),
            index: EntryIndex(1),
            offset: TOKEN.offset,
            time: WallTime(1),
            is_message: false,
            timing: Timing::default(),
        };
        let body = Body::Note(ControlRecord::Trim { below: Offset(0) });
        let record = Record::seal(TOKEN.partition, header, &body);
        let topic = "jobs".parse().expect("a valid name");
        let message = Delivered { topic, partition: 0, record, token: TOKEN };
        let (shard, mut inbox) = mpsc::channel(1);
        let subscription = "workers".parse().expect("a valid name");
        let request = Request::pull_after(subscription, 1, Duration::ZERO, Vec::new());
        let pull = enqueue(&ShardSenders::from([shard]), ShardId(0), request);
        let call = inbox.try_recv().expect("the pull is enqueued");
        call.reply.send(Response::Pulled(vec![message])).expect("the caller waits");
        (pull, inbox)
    }

    #[test]
    fn pull_that_is_dropped_unread_releases_its_messages() {
        let (pull, mut inbox) = answered_pull();
        drop(pull);
        let request = inbox.try_recv().expect("a release is enqueued").request;
        let Request::Settle { tokens, settlement, .. } = request else { panic!("{request:?}") };
        assert_eq!((tokens, settlement), (vec![TOKEN], Settlement::Release));
    }

    #[test]
    fn pull_that_is_read_keeps_its_leases() {
        let (pull, mut inbox) = answered_pull();
        assert!(matches!(pull.now_or_never(), Some(Response::Pulled(_))));
        assert!(inbox.try_recv().is_err());
    }

    #[test]
    fn first_reason_to_stop_is_kept() {
        let cause = HaltCause::from(JoinError::Retired);
        let stop = WatchSender::new(None);
        assert!(halt(&stop, cause.clone()));
        assert!(!halt(&stop, HaltCause::TaskPageLost));
        assert_eq!(stop.subscribe().get(), Some(ExitReason::Halted(cause)));
    }
}
