//! The context of one call, and the responses of a streaming call.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use sprawl_server_service::net::liveness::Liveness;
use sprawl_server_service::{Caller, Service};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::codec::encode;
use crate::error::{CallError, CallResult};

/// The time before its deadline at which a long poll ends, so that the response arrives in time.
const DEADLINE_MARGIN: Duration = Duration::from_millis(250);

/// One call of an authenticated client, or of any client if the method is public.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) service: Service,
    pub(crate) caller: Caller,
    /// The deadline from `grpc-timeout`.
    pub(crate) deadline: Option<Instant>,
    /// The value of the metadata `sprawl-prefetch`.
    pub(crate) prefetch: Option<bool>,
    /// The value of the metadata `sprawl-error` or `sprawl-error-bin`.
    pub(crate) handler_error: Option<String>,
    /// The value of the metadata `sprawl-deliver-at`.
    pub(crate) deliver_at: Option<String>,
    pub(crate) liveness: Liveness,
}

/// The sending half of a streaming call. It waits while the client does not read.
pub(crate) struct Responses(pub(crate) mpsc::Sender<Bytes>);

impl Call {
    /// Shortens the wait of a long poll, so that it ends before the deadline.
    pub(crate) fn limit_wait(&self, wait: Duration) -> Duration {
        let Some(deadline) = self.deadline else { return wait };
        let left = deadline.saturating_duration_since(Instant::now());
        wait.min(left.saturating_sub(DEADLINE_MARGIN))
    }

    /// Runs `work`, and fails it once the node shuts down.
    pub(crate) async fn until_shutdown<T>(
        &self,
        work: impl Future<Output = CallResult<T>>,
    ) -> CallResult<T> {
        tokio::select! {
            biased;
            () = self.service.shutting_down() => Err(CallError::shutting_down()),
            result = work => result,
        }
    }
}

impl Responses {
    pub(crate) async fn send(&self, response: &impl Message) -> CallResult<()> {
        self.0.send(encode(response)).await.map_err(|_| CallError::cancelled())
    }
}
