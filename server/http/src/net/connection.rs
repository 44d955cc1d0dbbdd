//! Serves one client connection over HTTP/1 or HTTP/2, including graceful shutdown.

use std::convert::Infallible;
use std::future::Future;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::response::Response;
use futures_util::future::{Either, FutureExt as _};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use sprawl_server_service::access::quota::ConnectionPermit;
use sprawl_server_service::clients::{Refusal, TrackedStream};
use sprawl_server_service::net::lazy_flush::LazyFlush;
use sprawl_server_service::settings::{HEAD_BYTES_MAX, HEADERS_MAX, Limits};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use super::write_timeout::WriteTimeout;
use crate::api::ShortPath;

/// Maximum number of concurrent requests on one HTTP/2 connection.
#[cfg(not(madsim))]
const STREAMS_MAX: u32 = 256;
/// Idle time after which an HTTP/2 connection of the HTTP API is pinged.
pub const PING_INTERVAL: Duration = Duration::from_secs(20);
/// Time without any input, despite a ping, after which an HTTP/2 connection is closed.
#[cfg(not(madsim))]
const SILENCE_MAX: Duration = Duration::from_secs(40);

/// State shared by all connections of one listener.
#[derive(Clone, Debug)]
pub struct ConnectionContext {
    /// Answers the requests.
    pub router: Router,
    /// Answers some requests instead of the router, if the listener serves the full API.
    pub short_path: Option<ShortPath>,
    /// The limits on requests and connections.
    pub limits: Limits,
    /// The idle time after which an HTTP/2 connection is pinged.
    pub ping_interval: Duration,
    /// Cancelled when the connection should drain and close.
    pub stopping: CancellationToken,
}

/// Serves one connection until it closes.
pub async fn serve_connection(stream: TcpStream, permit: ConnectionPermit, ctx: ConnectionContext) {
    let stream = TrackedStream::new(stream, permit.connection.clone());
    let stream = LazyFlush::new(WriteTimeout::new(stream, ctx.limits.write_wait_max));
    serve_stream(stream, permit, &ctx).await;
}

/// Serves HTTP on an open stream until it closes.
pub(super) async fn serve_stream(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    permit: ConnectionPermit,
    ctx: &ConnectionContext,
) {
    let connection = permit.connection.clone();
    if let Err(error) = serve_http(stream, permit, ctx).await {
        if error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_parse) {
            connection.refuse(Refusal::Protocol, &error);
        }
        tracing::debug!(%error, "connection closed with an error");
    }
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[cfg(madsim)]
async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    permit: ConnectionPermit,
    ctx: &ConnectionContext,
) -> Result<(), BoxError> {
    http1(stream, permit, ctx).await
}

#[cfg(not(madsim))]
async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    permit: ConnectionPermit,
    ctx: &ConnectionContext,
) -> Result<(), BoxError> {
    use super::preface::{HttpVersion, detect_version};
    let opened = tokio::select! {
        biased;
        opened = detect_version(stream, ctx.limits.head_wait_max) => opened,
        () = ctx.stopping.cancelled() => return Ok(()),
    };
    match opened? {
        (HttpVersion::Http1, stream) => http1(stream, permit, ctx).await,
        (HttpVersion::Http2, stream) => http2(stream, permit, ctx).await,
    }
}

async fn http1(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    permit: ConnectionPermit,
    ctx: &ConnectionContext,
) -> Result<(), BoxError> {
    let owned = ctx.clone();
    let service = hyper::service::service_fn(move |request: hyper::Request<Incoming>| {
        handle_request(&owned, request.map(Body::new), permit.clone())
    });
    let connection = http1::Builder::new()
        .timer(ClockTimer)
        .header_read_timeout(ctx.limits.head_wait_max)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let connection = pin!(connection);
    run_until_shutdown(connection, &ctx.stopping, |connection| connection.graceful_shutdown()).await
}

#[cfg(not(madsim))]
async fn http2(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    permit: ConnectionPermit,
    ctx: &ConnectionContext,
) -> Result<(), BoxError> {
    use super::h2::{StreamExecutor, chunked};
    use super::unread_body::DiscardOnDrop;
    let owned = ctx.clone();
    let (liveness, stream) = sprawl_server_service::net::liveness::Liveness::watch(stream);
    let service = hyper::service::service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(liveness.clone());
        let request = request.map(|body| Body::new(DiscardOnDrop::new(body)));
        let response = handle_request(&owned, request, permit.clone());
        async move { chunked(response.await?) }
    });
    let head_bytes_max = u32::try_from(HEAD_BYTES_MAX).unwrap_or(u32::MAX);
    let streams = StreamExecutor { wait_max: ctx.limits.write_wait_max };
    let connection = hyper::server::conn::http2::Builder::new(streams)
        .timer(ClockTimer)
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(head_bytes_max)
        .keep_alive_interval(ctx.ping_interval)
        .keep_alive_timeout(SILENCE_MAX.saturating_sub(ctx.ping_interval))
        .serve_connection(TokioIo::new(stream), service);
    let connection = pin!(connection);
    run_until_shutdown(connection, &ctx.stopping, |connection| connection.graceful_shutdown()).await
}

/// Drives a connection until it closes, and starts its graceful shutdown when the node shuts down.
async fn run_until_shutdown<C: Future<Output = hyper::Result<()>>>(
    mut connection: Pin<&mut C>,
    shutdown: &CancellationToken,
    finish: impl FnOnce(Pin<&mut C>),
) -> Result<(), BoxError> {
    // Each poll locks the token, so a shared one would be contended.
    let shutdown = shutdown.child_token();
    tokio::select! {
        biased;
        ended = connection.as_mut() => return Ok(ended?),
        () = shutdown.cancelled() => {}
    }
    finish(connection.as_mut());
    Ok(connection.await?)
}

fn handle_request(
    ctx: &ConnectionContext,
    mut request: hyper::Request<Body>,
    mut permit: ConnectionPermit,
) -> impl Future<Output = Result<Response, Infallible>> + use<> {
    permit.on_request(request.headers());
    request.extensions_mut().insert(permit);
    match ctx.short_path.as_ref().zip(ShortPath::route_of(&request)) {
        // Without the box, each idle connection would keep room for this large future.
        Some((path, route)) => Either::Left(Box::pin(path.clone().serve(route, request)).map(Ok)),
        None => Either::Right(ctx.router.clone().oneshot(request)),
    }
}

/// A hyper timer backed by the runtime's clock, which may be simulated.
#[derive(Clone, Copy, Debug)]
struct ClockTimer;

struct ClockSleep(Pin<Box<tokio::time::Sleep>>);

impl Future for ClockSleep {
    type Output = ();
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(context)
    }
}

impl hyper::rt::Sleep for ClockSleep {}

impl hyper::rt::Timer for ClockTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(ClockSleep(Box::pin(tokio::time::sleep(duration))))
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.sleep(deadline.saturating_duration_since(std::time::Instant::now()))
    }
}
