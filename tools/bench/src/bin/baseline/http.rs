//! The server of all layers above the bare one. As in a node, hyper serves each connection in a
//! task of Tokio's multi-threaded runtime, and a separate thread writes the log.

use std::convert::Infallible;
use std::sync::Arc;

use anyhow::ensure;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use crate::layer::Layer;
use crate::log::Log;
use crate::publisher::{Job, Publisher};
use crate::request::BODY_BYTES_MAX;

/// The maximum number of requests in one turn of the log.
const TURN_JOBS_MAX: usize = 1_024;

/// Serves the connections of a non-blocking listener, until the log or the listener fails. The
/// calling thread writes the log.
pub(crate) fn serve(listener: std::net::TcpListener, log: Log, layer: Layer) -> anyhow::Result<()> {
    // The channel is bounded by the connections, each of which has one request at a time.
    let (jobs, queue) = mpsc::unbounded_channel();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let acceptor = runtime.spawn(accept(listener, Arc::new(Publisher::new(layer, jobs))));
    commit_jobs(log, queue)?;
    runtime.block_on(acceptor)?
}

/// Commits jobs until all senders are dropped. The jobs that queue up share a turn.
fn commit_jobs(mut log: Log, mut queue: mpsc::UnboundedReceiver<Job>) -> anyhow::Result<()> {
    let mut turn: Vec<Job> = Vec::new();
    while queue.blocking_recv_many(&mut turn, TURN_JOBS_MAX) > 0 {
        for part in turn.iter().flat_map(|job| &job.parts) {
            log.push(part);
        }
        log.commit()?;
        for job in turn.drain(..) {
            // An error means that the client has disconnected.
            let _ = job.committed.send(());
        }
    }
    Ok(())
}

async fn accept(listener: std::net::TcpListener, publisher: Arc<Publisher>) -> anyhow::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        tokio::spawn(serve_connection(stream, Arc::clone(&publisher)));
    }
}

async fn serve_connection(stream: TcpStream, publisher: Arc<Publisher>) {
    let service =
        service_fn(move |request: Request<Incoming>| respond(request, Arc::clone(&publisher)));
    let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.await {
        eprintln!("baseline: closing a connection: {error}");
    }
}

async fn respond(
    request: Request<Incoming>,
    publisher: Arc<Publisher>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (status, media_type, body) = match publish(request, &publisher).await {
        Ok(body) => (StatusCode::OK, "application/json", body),
        Err(error) => (StatusCode::BAD_REQUEST, "text/plain", Bytes::from(format!("{error:#}"))),
    };
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    Ok(response)
}

/// Reads and publishes the body of a request, and returns the body of the response.
async fn publish(request: Request<Incoming>, publisher: &Publisher) -> anyhow::Result<Bytes> {
    let (head, body) = request.into_parts();
    let is_batch = head.uri.path() == "/publish/batch";
    let is_publish = head.method == Method::POST && (is_batch || head.uri.path() == "/publish");
    ensure!(is_publish, "the request is not a publish");
    let fits = body.size_hint().exact().is_some_and(|length| length <= BODY_BYTES_MAX as u64);
    ensure!(fits, "the request needs a content-length of at most {BODY_BYTES_MAX}");
    let body = body.collect().await?.to_bytes();
    publisher.publish(body, is_batch).await
}
