//! Pipelined heartbeats to one member.
//!
//! Openraft sends a member's next heartbeat only when the previous one has returned. On a slow link
//! the leader's lease would then expire between two responses. So a heartbeat whose response is
//! late stays in flight, and the response is reported for a later heartbeat. Openraft takes a
//! heartbeat's success only as a sign of life, never as an acknowledgement of entries.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use openraft::errors::RPCError;

use super::messages::AppendResponse;
use super::type_config::{HEARTBEAT_MS, LogId, TypeConfig, Vote};

/// The timeout of one heartbeat. It bounds the age of a response that renews the lease, and the
/// number of heartbeats in flight.
pub(super) const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest wait for a response before the next heartbeat may be sent.
const RESPONSE_WAIT: Duration = Duration::from_millis(HEARTBEAT_MS * 4 / 5);

type Response = Result<AppendResponse, RPCError<TypeConfig>>;
/// A heartbeat's vote and previous log id.
type Heartbeat = (Vote, Option<LogId>);

/// The heartbeats in flight to one member.
#[derive(Default)]
pub(super) struct Heartbeats {
    /// The heartbeats that await a response. The mutex is never locked: it only makes the futures
    /// `Sync`, as openraft requires.
    in_flight: std::sync::Mutex<FuturesUnordered<BoxFuture<'static, (Heartbeat, Response)>>>,
}

impl Heartbeats {
    /// Sends a heartbeat, and returns the newest response that applies to it, which may be the
    /// response to an earlier heartbeat with the same vote. Returns `None` if none arrives within
    /// `RESPONSE_WAIT`.
    pub(super) async fn send(
        &mut self,
        heartbeat: Heartbeat,
        call: impl Future<Output = Response> + Send + 'static,
    ) -> Option<Response> {
        let in_flight = self.in_flight.get_mut().unwrap_or_else(std::sync::PoisonError::into_inner);
        in_flight.push(Box::pin(async move { (heartbeat, call.await) }));
        let is_valid = |(sent, response): &(Heartbeat, Response)| match response {
            Ok(AppendResponse::Success | AppendResponse::HigherVote(_)) => sent.0 == heartbeat.0,
            Ok(AppendResponse::Conflict | AppendResponse::PartialSuccess(_)) | Err(_) => {
                *sent == heartbeat
            }
        };
        let newest = async {
            let mut valid = in_flight.filter(|done| std::future::ready(is_valid(done)));
            let mut newest = valid.next().await?;
            while let Some(Some(newer)) = valid.next().now_or_never() {
                newest = newer;
            }
            Some(newest.1)
        };
        tokio::time::timeout(RESPONSE_WAIT, newest).await.ok().flatten()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    /// Answers a first heartbeat late, and returns what is reported for the second one.
    async fn reported(response: AppendResponse, second: Heartbeat) -> bool {
        let mut heartbeats = Heartbeats::default();
        let (respond, late) = oneshot::channel();
        let call = async { Ok(late.await.expect("the response is sent")) };
        assert!(heartbeats.send((Vote::new_committed(4, 2), None), call).await.is_none());
        respond.send(response).expect("the heartbeat is in flight");
        heartbeats.send(second, std::future::pending()).await.is_some()
    }

    #[tokio::test]
    async fn late_response_counts_only_where_it_is_still_true() {
        let vote = Vote::new_committed(4, 2);
        let later_vote = Vote::new_committed(5, 2);
        let entry = Some(LogId::new_term_index(4, 9));
        assert!(reported(AppendResponse::Success, (vote, entry)).await);
        assert!(!reported(AppendResponse::Success, (later_vote, None)).await);
        assert!(!reported(AppendResponse::Conflict, (vote, entry)).await);
    }
}
