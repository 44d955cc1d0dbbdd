//! A minimal HTTP/1.1 client, so that the load generator takes little CPU from the node on the same
//! machine.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Maximum size of a response head.
const HEAD_BYTES_MAX: usize = 8 << 10;
/// Initial capacity of the response buffer.
const RESPONSE_BYTES: usize = 64 << 10;
/// Time limit and interval for retrying a rejected request.
pub(crate) const RETRY_MAX: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// The statuses of transient failures.
const RETRYABLE: [u16; 2] = [429, 503];
/// The status of a batch whose messages have individual statuses.
const MULTI_STATUS: u16 = 207;
/// The media type of binary batches, and the version and kind that start their publish results.
const BINARY_TYPE: &str = "application/vnd.sprawl.batch";
const BINARY_RESULTS: [u8; 2] = [1, 2];

/// Number of retries since the last `take_retries`.
static RETRIES: AtomicU64 = AtomicU64::new(0);

/// Returns and resets the number of retries after a rejection, over all connections.
pub(crate) fn take_retries() -> u64 {
    RETRIES.swap(0, Ordering::Relaxed)
}

/// Counts a rejected request, and waits before its retry.
pub(crate) async fn back_off() {
    RETRIES.fetch_add(1, Ordering::Relaxed);
    tokio::time::sleep(RETRY_INTERVAL).await;
}

/// A connection with one request at a time.
pub(crate) struct Connection {
    stream: TcpStream,
    response: Vec<u8>,
    /// The status of the last response, and the position of its body.
    status: u16,
    body: usize,
}

/// An HTTP response.
pub(crate) struct HttpResponse<'a> {
    pub(crate) status: u16,
    pub(crate) body: &'a [u8],
}

impl HttpResponse<'_> {
    /// Whether the request, or some messages of a batch, failed, and only transiently.
    fn is_retryable(&self) -> bool {
        if self.status != MULTI_STATUS {
            return RETRYABLE.contains(&self.status);
        }
        if self.body.starts_with(&BINARY_RESULTS) {
            // These are not decoded, so a permanent failure is reported only after `RETRY_MAX`.
            return true;
        }
        let messages: Vec<Value> = serde_json::from_slice(self.body).unwrap_or_default();
        let is_stored_or_retryable = |message: &Value| {
            message["stored"] == "yes"
                || RETRYABLE.iter().any(|status| message["status"] == *status)
        };
        !messages.is_empty() && messages.iter().all(is_stored_or_retryable)
    }
}

impl Connection {
    /// Connects to `host:port`.
    pub(crate) async fn open(address: &str) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, response: Vec::with_capacity(RESPONSE_BYTES), status: 0, body: 0 })
    }

    /// Sends a request and returns the response, whatever its status.
    pub(crate) async fn send(&mut self, request: &[u8]) -> anyhow::Result<HttpResponse<'_>> {
        self.stream.write_all(request).await?;
        self.response.clear();
        self.body = loop {
            self.read().await?;
            let mut heads = self.response.windows(4).take(HEAD_BYTES_MAX);
            if let Some(end) = heads.position(|part| part == b"\r\n\r\n") {
                break end + 4;
            }
        };
        let body = self.body;
        let head = String::from_utf8_lossy(&self.response[..body]).to_ascii_lowercase();
        self.status = head.get(9..12).context("response has no status")?.parse()?;
        let len = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let len: usize = len.context("response has no content-length")?.trim().parse()?;
        while self.response.len() < body + len {
            self.read().await?;
        }
        Ok(self.last_response())
    }

    fn last_response(&self) -> HttpResponse<'_> {
        HttpResponse { status: self.status, body: &self.response[self.body..] }
    }

    /// Sends a request that must succeed, and returns the response body.
    ///
    /// Retries while all or part of it fails with 429 or 503, as during a leader handover. Messages
    /// that were already stored are deduplicated if they have IDs, and stored again otherwise.
    pub(crate) async fn exchange(&mut self, request: &[u8]) -> anyhow::Result<&[u8]> {
        let started = Instant::now();
        while self.send(request).await?.is_retryable() && started.elapsed() < RETRY_MAX {
            back_off().await;
        }
        let HttpResponse { status, body } = self.last_response();
        if status != 200 {
            let start = String::from_utf8_lossy(&body[..body.len().min(1_000)]);
            bail!("request failed with status {status}: {start}");
        }
        Ok(body)
    }

    async fn read(&mut self) -> anyhow::Result<()> {
        if self.stream.read_buf(&mut self.response).await? == 0 {
            let start = &self.response[..self.response.len().min(1_000)];
            bail!(
                "connection closed in the middle of a response: {:?}",
                String::from_utf8_lossy(start)
            );
        }
        Ok(())
    }
}

/// Builds a `GET` request.
pub(crate) fn get(path: &str) -> Vec<u8> {
    format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n").into_bytes()
}

/// Builds a `POST` request with a JSON body.
pub(crate) fn post(path: &str, body: &[u8]) -> Vec<u8> {
    with_body("POST", path, body)
}

/// Builds a `PUT` request with a JSON body.
pub(crate) fn put(path: &str, body: &[u8]) -> Vec<u8> {
    with_body("PUT", path, body)
}

/// Builds a `PATCH` request with a JSON body.
pub(crate) fn patch(path: &str, body: &[u8]) -> Vec<u8> {
    with_body("PATCH", path, body)
}

/// Builds a `POST` request with a binary batch, which also accepts a binary response.
pub(crate) fn post_binary(path: &str, body: &[u8]) -> Vec<u8> {
    let headers = format!("content-type: {BINARY_TYPE}\r\naccept: {BINARY_TYPE}\r\n");
    encode_request("POST", path, &headers, body)
}

/// Builds a request with any method and a JSON body.
fn with_body(method: &str, path: &str, body: &[u8]) -> Vec<u8> {
    encode_request(method, path, "content-type: application/json\r\n", body)
}

fn encode_request(method: &str, path: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let len = body.len();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: localhost\r\n\
            {headers}content-length: {len}\r\n\r\n"
    );
    let mut request = Vec::with_capacity(head.len() + len);
    request.extend_from_slice(head.as_bytes());
    request.extend_from_slice(body);
    request
}
