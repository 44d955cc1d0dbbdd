//! Ends an event stream whose caller has lost access.
//!
//! The connection does not poll a stream whose client has stopped reading. A separate task must
//! therefore drop such a stream, which would otherwise keep a member in its group.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use sprawl_server_service::ServiceError;
use sprawl_server_service::authorization::AccessWatch;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::{EventStream, event};
use crate::problem::Problem;

/// A stream that the response body shares with the task that watches it.
#[expect(clippy::large_enum_variant, reason = "a stream is open for nearly all of its life")]
enum SharedStream {
    Open(EventStream),
    /// The caller has lost access, and has yet to get the event that says so.
    Revoked(ServiceError),
    Ended,
}

/// Returns a body with the events of `stream`. Once access is lost, it ends with a `problem` event.
pub(super) fn watched_body(stream: EventStream, watch: AccessWatch) -> Body {
    let shared = Arc::new(Mutex::new(SharedStream::Open(stream)));
    let closed = CancellationToken::new();
    tokio::spawn(revoke_on_loss(shared.clone(), watch, closed.clone()));
    let state = (shared, closed.drop_guard());
    Body::from_stream(futures_util::stream::unfold(state, |state| async move {
        let mut shared = state.0.lock().await;
        let chunk = match std::mem::replace(&mut *shared, SharedStream::Ended) {
            SharedStream::Open(stream) => {
                let (Ok(chunk), stream) = stream.next().await?;
                if !stream.is_revoked {
                    *shared = SharedStream::Open(stream);
                }
                chunk
            }
            SharedStream::Revoked(error) => {
                event("problem", None, &Problem::from(error).document())
            }
            SharedStream::Ended => return None,
        };
        drop(shared);
        Some((Ok::<_, Infallible>(chunk), state))
    }))
}

async fn revoke_on_loss(
    shared: Arc<Mutex<SharedStream>>,
    watch: AccessWatch,
    closed: CancellationToken,
) {
    let error = tokio::select! {
        biased;
        () = closed.cancelled() => return,
        error = watch.lost() => error,
    };
    // A stream that is being polled notices the loss itself, and releases the lock.
    let mut shared = shared.lock().await;
    if matches!(*shared, SharedStream::Open(_)) {
        *shared = SharedStream::Revoked(error);
    }
}
