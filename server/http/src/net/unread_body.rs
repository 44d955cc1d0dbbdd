//! Lets an HTTP/2 client finish a request body that the node has answered without reading.
//!
//! Dropping the body would reset its stream. The protocol allows that after a complete response,
//! but some clients, such as curl 7.88, then report an error instead of the status.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use tokio::runtime::Handle;

use crate::api::codec::body::discard;

/// The time after which the stream is reset after all.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(2);

/// A request body whose unread part is discarded in the background when it is dropped.
pub(super) struct DiscardOnDrop(Body);

impl DiscardOnDrop {
    pub(super) fn new(body: Incoming) -> Self {
        Self(Body::new(body))
    }
}

impl hyper::body::Body for DiscardOnDrop {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.0).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

impl Drop for DiscardOnDrop {
    fn drop(&mut self) {
        // A body without a length, such as that of a gRPC stream, may never end.
        if self.0.size_hint().exact().is_some_and(|rest| rest > 0)
            && let Ok(runtime) = Handle::try_current()
        {
            let mut body = std::mem::take(&mut self.0);
            runtime.spawn(async move {
                // After a timeout, dropping the body resets the stream.
                let _ = tokio::time::timeout(DISCARD_TIME_MAX, discard(&mut body)).await;
            });
        }
    }
}
