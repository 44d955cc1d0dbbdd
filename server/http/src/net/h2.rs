//! Runs each HTTP/2 stream as a task, and resets streams that the client does not read.
//!
//! On HTTP/1, a blocked socket write reveals such a client. On HTTP/2, one stream can run out of
//! flow-control window while the connection stays active. Each response is therefore sent in
//! chunks, and the time that a chunk has been waiting is tracked.

use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use tokio::time::Instant;

/// Maximum size of one response chunk.
const CHUNK_BYTES_MAX: usize = 64 << 10;

tokio::task_local! {
    /// The stall tracker of the stream that the current task runs.
    static STREAM: StallTracker;
}

/// A hyper executor that runs HTTP/2 streams with a write timeout.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamExecutor {
    /// Time after which a stream that the client does not read is reset.
    pub(crate) wait_max: Duration,
}

impl<F> hyper::rt::Executor<F> for StreamExecutor
where
    F: Future<Output: Send> + Send + 'static,
{
    fn execute(&self, stream: F) {
        let tracker = StallTracker::default();
        let wait_max = self.wait_max;
        let watched = tracker.clone();
        tokio::spawn(STREAM.scope(tracker, async move {
            tokio::select! {
                biased;
                _ = stream => {}
                () = watched.stalled(wait_max) => {
                    tracing::debug!("resetting HTTP/2 stream because the client stopped reading");
                }
            }
        }));
    }
}

/// Splits the response body into tracked chunks, if the current task runs an HTTP/2 stream.
pub(crate) fn chunked(response: Response) -> Result<Response, Infallible> {
    let tracker = STREAM.try_with(Clone::clone);
    Ok(match tracker {
        Ok(tracker) => {
            response.map(|body| Body::new(ChunkedBody { body, rest: Bytes::new(), tracker }))
        }
        Err(_) => response,
    })
}

/// The time since which a stream's current chunk has been waiting for the client, if any.
#[derive(Clone, Debug, Default)]
struct StallTracker(Arc<Mutex<Option<Instant>>>);

impl StallTracker {
    fn set_waiting_since(&self, since: Option<Instant>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = since;
    }

    /// Completes when a chunk has been waiting for `wait_max`.
    async fn stalled(&self, wait_max: Duration) {
        loop {
            // Only this task sets the time, and then polls this future, so no waker is needed. A
            // response that never waits thus costs no timer.
            let since = poll_fn(|_| {
                let since = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
                since.map_or(Poll::Pending, Poll::Ready)
            });
            let until = since.await + wait_max;
            if until <= Instant::now() {
                return;
            }
            tokio::time::sleep_until(until).await;
        }
    }
}

struct ChunkedBody {
    body: Body,
    rest: Bytes,
    tracker: StallTracker,
}

impl hyper::body::Body for ChunkedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        // A poll for the next chunk shows that the previous one was consumed.
        self.tracker.set_waiting_since(None);
        if self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.rest = data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                end @ (None | Some(Err(_))) => return Poll::Ready(end),
            }
        }
        let bytes = self.rest.len().min(CHUNK_BYTES_MAX);
        let chunk = self.rest.split_to(bytes);
        self.tracker.set_waiting_since(Some(Instant::now()));
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.len() as u64;
        self.body
            .size_hint()
            .exact()
            .map_or_else(SizeHint::default, |body| SizeHint::with_exact(body + rest))
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use hyper::body::Body as _;

    use super::*;

    #[tokio::test]
    async fn chunked_body_preserves_content() {
        let long: Bytes = vec![7; 2 * CHUNK_BYTES_MAX + 1].into();
        let tracker = StallTracker::default();
        let mut chunks = ChunkedBody {
            body: Body::from(long.clone()),
            rest: Bytes::new(),
            tracker: tracker.clone(),
        };
        assert_eq!(chunks.size_hint().exact(), Some(long.len() as u64));
        let first = chunks.frame().await.expect("a chunk").expect("no error");
        assert_eq!(first.into_data().expect("data").len(), CHUNK_BYTES_MAX);
        assert_eq!(chunks.size_hint().exact(), Some(CHUNK_BYTES_MAX as u64 + 1));
        assert!(!chunks.is_end_stream());
        let rest = chunks.collect().await.expect("no error").to_bytes();
        assert_eq!(rest, long.slice(CHUNK_BYTES_MAX..));
        assert_eq!(*tracker.0.lock().expect("not poisoned"), None);
    }

    #[tokio::test]
    async fn stall_is_detected_only_while_a_chunk_is_waiting() {
        let wait = Duration::from_millis(10);
        let tracker = StallTracker::default();
        let quiet = tokio::time::timeout(4 * wait, tracker.stalled(wait)).await;
        assert!(quiet.is_err(), "an idle stream is not stalled");
        tracker.set_waiting_since(Some(Instant::now()));
        tracker.stalled(wait).await;
    }
}
