//! Reads the requests of a call, within a size limit, a timeout and the client's byte budget.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::{FutureExt as _, stream};
use http_body_util::StreamBody;
use hyper::body::{Body as _, Frame};
use sprawl_server_service::access::quota::{ClientQuota, Reservation};
use sprawl_server_service::statistics::count;
use sprawl_server_service::{Service, ServiceError};
use tokio::time::{Sleep, sleep, timeout};
use tonic::codec::HEADER_SIZE;
use tonic::{Code, Status, Streaming};

use crate::codec::RawCodec;
use crate::error::{CallError, CallResult};

/// The largest request whose buffer an idle stream keeps.
const KEPT_BUFFER_BYTES_MAX: usize = 8 << 10;

/// An encoded request, charged to its client's budget until it is dropped.
pub(crate) struct RawRequest {
    pub(crate) bytes: Bytes,
    pub(crate) reservation: Reservation,
}

/// The requests of one call.
pub(crate) struct RequestReader {
    messages: Streaming<Bytes>,
    body: Arc<Mutex<MeteredBody>>,
    bytes_max: usize,
    /// Whether the buffer of `messages` has held a large request.
    has_grown: bool,
}

/// The HTTP body, and the accounting of the bytes that tonic has buffered from it.
struct MeteredBody {
    body: Body,
    service: Service,
    quota: Arc<ClientQuota>,
    buffered: usize,
    reservation: Reservation,
    /// Runs while the rest of a request is awaited.
    timer: Option<Pin<Box<Sleep>>>,
    /// The reason why the body failed.
    failure: Option<CallError>,
}

impl RequestReader {
    /// Starts to read requests of at most `bytes_max` bytes each.
    pub(crate) fn new(
        service: &Service,
        quota: &Arc<ClientQuota>,
        body: Body,
        bytes_max: usize,
    ) -> CallResult<Self> {
        let body = Arc::new(Mutex::new(MeteredBody {
            body,
            service: service.clone(),
            quota: quota.clone(),
            buffered: 0,
            reservation: quota.reserve(0)?,
            timer: None,
            failure: None,
        }));
        Ok(Self {
            messages: split_messages(body.clone(), bytes_max),
            body,
            bytes_max,
            has_grown: false,
        })
    }

    /// Returns the next request, or `None` once the client has closed its side. Cancel safe.
    pub(crate) async fn next(&mut self) -> CallResult<Option<RawRequest>> {
        let message = self.messages.message().await;
        let mut body = lock(&self.body);
        let bytes = match message {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return Ok(None),
            Err(status) => {
                return Err(body.failure.take().unwrap_or_else(|| self.framing_error(&status)));
            }
        };
        let reservation = body.take(HEADER_SIZE + bytes.len())?;
        self.has_grown |= bytes.len() > KEPT_BUFFER_BYTES_MAX;
        if self.has_grown && body.buffered == 0 {
            // Otherwise an idle stream would hold memory outside of any budget.
            self.messages = split_messages(self.body.clone(), self.bytes_max);
            self.has_grown = false;
        }
        Ok(Some(RawRequest { bytes, reservation }))
    }

    /// Returns the first request, which must arrive in time.
    pub(crate) async fn first(&mut self) -> CallResult<RawRequest> {
        let missing = || CallError::new(Code::InvalidArgument, "the call has no request");
        self.next_in_time().await?.ok_or_else(missing)
    }

    /// Returns the request of a call that takes exactly one.
    pub(crate) async fn only(mut self) -> CallResult<RawRequest> {
        let request = self.first().await?;
        match self.next_in_time().await? {
            None => Ok(request),
            Some(_) => Err(CallError::new(Code::InvalidArgument, "the method takes one request")),
        }
    }

    async fn next_in_time(&mut self) -> CallResult<Option<RawRequest>> {
        let wait = lock(&self.body).service.limits().body_wait_max;
        timeout(wait, self.next()).await.unwrap_or_else(|_| Err(too_slow(wait)))
    }

    fn framing_error(&self, status: &Status) -> CallError {
        if status.code() != Code::OutOfRange {
            return CallError::new(status.code(), status.message());
        }
        let limit = self.bytes_max;
        let message = format!("the request exceeds the limit of {limit} bytes; send less at once");
        CallError::new(Code::InvalidArgument, message)
    }
}

impl MeteredBody {
    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<CallResult<Option<Frame<Bytes>>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            if self.buffered == 0 {
                return Poll::Pending;
            }
            let wait = self.service.limits().body_wait_max;
            ready!(self.timer.get_or_insert_with(|| Box::pin(sleep(wait))).poll_unpin(context));
            return Poll::Ready(Err(too_slow(wait)));
        };
        let frame = frame.transpose().map_err(|_| CallError::cancelled())?;
        if let Some(data) = frame.as_ref().and_then(Frame::data_ref) {
            count(&self.service.grpc_statistics().received_bytes, data.len());
            if !self.reservation.grow(data.len()) {
                return Poll::Ready(Err(ServiceError::OverQuota.into()));
            }
            self.buffered += data.len();
        }
        Poll::Ready(Ok(frame))
    }

    /// Moves the bytes of a complete request to a reservation of their own.
    fn take(&mut self, bytes: usize) -> Result<Reservation, ServiceError> {
        self.timer = None;
        self.buffered -= bytes;
        self.reservation.clear();
        if self.buffered > 0 && !self.reservation.grow(self.buffered) {
            return Err(ServiceError::OverQuota);
        }
        self.quota.reserve(bytes)
    }
}

fn split_messages(body: Arc<Mutex<MeteredBody>>, bytes_max: usize) -> Streaming<Bytes> {
    let frames = stream::poll_fn(move |context| {
        let mut body = lock(&body);
        let frame = ready!(body.poll_frame(context)).map_err(|error| {
            body.failure = Some(error);
            Status::aborted("the request body failed")
        });
        Poll::Ready(frame.transpose())
    });
    Streaming::new_request(RawCodec, StreamBody::new(frames), None, Some(bytes_max))
}

fn too_slow(wait: Duration) -> CallError {
    let message = format!("the request did not arrive within {} s", wait.as_secs());
    CallError::new(Code::DeadlineExceeded, message)
}

fn lock(body: &Mutex<MeteredBody>) -> MutexGuard<'_, MeteredBody> {
    body.lock().unwrap_or_else(PoisonError::into_inner)
}
