//! The client of a source cluster: the choice of a node, timeouts, and the rate limit.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use sprawl_core::ids::ClusterId;
use sprawl_core::small_limits::Limit;
use sprawl_core::streams::member_text;
use sprawl_core::wire;
use sprawl_server_service::{Service, ServiceError};
use tokio::time::{Instant, sleep_until, timeout};

use crate::definition::Connection;
use crate::protocol::{
    FETCH_BYTES_MAX, Reply, ReplyBody, SealRequest, SourceAction, SourceRequest,
};
use crate::transport::Transport;

/// The time for one request to one node, and for one that carries messages.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
/// The size of the first fetch after a failure, which a slow link can carry within the timeout.
const FETCH_BYTES_MIN: Limit<u64> = Limit::new(64 << 10, "mirror-retry-bytes", &[1_000, 4_000]);
/// The maximum length of the source's own text in an error, in characters.
const DETAIL_CHARS_MAX: usize = 300;

/// The reason why a request to the source failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LinkError {
    /// A retry may succeed.
    #[error("cannot reach the source: {0}")]
    Unreachable(String),
    /// A retry fails until the mirror or its source is changed.
    #[error("{0}")]
    Fatal(String),
}

pub(crate) struct HttpReply {
    pub(crate) status: u16,
    pub(crate) body: Bytes,
    /// The size of the body before decompression.
    pub(crate) wire_bytes: u64,
}

/// A client of one source, shared by a node's workers for one mirror.
#[derive(Debug)]
pub(crate) struct Link {
    connection: Connection,
    /// The cluster that must answer, if it is known.
    expected: Option<ClusterId>,
    own: Option<ClusterId>,
    transport: Transport,
    /// The index of the URL that answered last.
    preferred: AtomicUsize,
    /// The size for the next fetch. It doubles after a success.
    fetch_bytes: AtomicU64,
    /// The time until which the received bytes have used up the rate limit.
    busy_until: Mutex<Instant>,
}

impl LinkError {
    pub(crate) fn malformed() -> Self {
        Self::Fatal(
            "the source's reply is malformed: it is not a Sprawl cluster of this version".into(),
        )
    }
}

impl From<LinkError> for ServiceError {
    fn from(error: LinkError) -> Self {
        match error {
            LinkError::Unreachable(_) => Self::Unavailable(error.to_string()),
            LinkError::Fatal(reason) => Self::Conflict(reason),
        }
    }
}

impl Link {
    pub(crate) fn new(
        service: &Service,
        connection: Connection,
        expected: Option<ClusterId>,
    ) -> Self {
        Self {
            connection,
            expected,
            own: service.view().cluster,
            transport: Transport::new(service),
            // The nodes of this cluster spread over those of the source.
            preferred: AtomicUsize::new(usize::from(service.node().identity().disk.0 as u16)),
            fetch_bytes: AtomicU64::new(FETCH_BYTES_MAX / 8),
            busy_until: Mutex::new(Instant::now()),
        }
    }

    /// Sends a request that carries no messages.
    pub(crate) async fn ask(&self, request: &SourceRequest) -> Result<Reply, LinkError> {
        self.open(&self.post("/mirror-source", request, REQUEST_TIMEOUT).await?.body)
    }

    /// Fetches messages within the rate limit. Also returns the number of bytes received.
    pub(crate) async fn fetch(
        &self,
        mut request: SourceRequest,
        bytes_max: u64,
    ) -> Result<(ReplyBody, u64), LinkError> {
        let busy_until = *self.busy_until.lock().unwrap_or_else(PoisonError::into_inner);
        sleep_until(busy_until).await;
        let size = self.fetch_bytes.load(Ordering::Relaxed);
        let limit = self.connection.rate_limit;
        request.action = SourceAction::Fetch;
        request.number = limit.map_or(size, |limit| size.min(limit / 4)).min(bytes_max) as u32;
        let reply = self.post("/mirror-source", &request, FETCH_TIMEOUT).await;
        let next_size =
            if reply.is_ok() { FETCH_BYTES_MAX.min(2 * size) } else { FETCH_BYTES_MIN.get() };
        self.fetch_bytes.store(next_size, Ordering::Relaxed);
        let reply = reply?;
        if let Some(limit) = limit {
            let mut busy_until = self.busy_until.lock().unwrap_or_else(PoisonError::into_inner);
            let cost = Duration::from_secs_f64(reply.wire_bytes as f64 / limit as f64);
            *busy_until = (*busy_until).max(Instant::now()) + cost;
        }
        Ok((self.open(&reply.body)?.body, reply.wire_bytes))
    }

    /// Makes topics of the source read-only, or writable again.
    pub(crate) async fn seal(&self, request: &SealRequest) -> Result<(), LinkError> {
        self.post("/mirror-source/seal", request, REQUEST_TIMEOUT).await.map(drop)
    }

    fn open(&self, body: &[u8]) -> Result<Reply, LinkError> {
        let reply: Reply = wire::decode(body).map_err(|_| LinkError::malformed())?;
        let found = reply.cluster;
        if self.own == Some(found) {
            return Err(LinkError::Fatal("the source is this cluster itself".to_owned()));
        }
        match self.expected.filter(|expected| *expected != found) {
            Some(expected) => Err(LinkError::Fatal(format!(
                "the source is cluster {found}, but this mirror has copied from cluster {expected}"
            ))),
            None => Ok(reply),
        }
    }

    /// Tries each node of the source once, starting with the one that answered last.
    async fn post(
        &self,
        path: &str,
        request: &impl Serialize,
        limit: Duration,
    ) -> Result<HttpReply, LinkError> {
        let body = Bytes::from(serde_json::to_vec(request).expect("a request is plain data"));
        let urls = &self.connection.urls;
        let mut last = String::new();
        for _ in urls {
            let index = self.preferred.load(Ordering::Relaxed);
            let base = urls[index % urls.len()].trim_end_matches('/');
            let url = format!("{base}{path}");
            let reply =
                timeout(limit, self.transport.post(&self.connection, &url, body.clone())).await;
            match reply.unwrap_or(Err(LinkError::Unreachable("timed out".into()))).and_then(check) {
                Err(LinkError::Unreachable(reason)) => last = format!("{base}: {reason}"),
                outcome => return outcome,
            }
            // If this fails, another worker has moved on already.
            let _ = self.preferred.compare_exchange(
                index,
                index + 1,
                Ordering::Relaxed,
                Ordering::Relaxed,
            );
        }
        Err(LinkError::Unreachable(last))
    }
}

/// Turns a reply with an error status into an error.
fn check(reply: HttpReply) -> Result<HttpReply, LinkError> {
    let status = reply.status;
    if (200..300).contains(&status) {
        return Ok(reply);
    }
    let problem = str::from_utf8(&reply.body).ok();
    let detail = problem.and_then(|json| member_text(json, "detail"));
    let detail = detail.unwrap_or_else(|| "the reply is not from Sprawl".to_owned());
    let detail: String =
        detail.chars().filter(|c| !c.is_control()).take(DETAIL_CHARS_MAX).collect();
    Err(match status {
        401 | 403 => LinkError::Fatal(format!("the source rejected the credential: {detail}")),
        408 | 429 | 500.. => LinkError::Unreachable(format!("status {status}: {detail}")),
        _ => LinkError::Fatal(format!("the source answered with status {status}: {detail}")),
    })
}
