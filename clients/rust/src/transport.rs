//! HTTP requests to a list of nodes, with failover, backoff and retries.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{
    ACCEPT, ACCEPT_ENCODING, AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, HeaderValue,
    RETRY_AFTER,
};
use reqwest::{Method, StatusCode};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::codec;
use crate::compression::Compression;
use crate::error::{ApiError, ConnectionError, Error, require};
use crate::log::OutageLog;
use crate::node_ids::NodeIds;
use crate::token::TokenCache;

const RESPONSE_BYTES_MAX: usize = 256 << 20;
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The connections to a cluster. Requests go to the current node, unless they name another.
pub(crate) struct Transport {
    pub(crate) http: reqwest::Client,
    /// The base URLs; never empty.
    pub(crate) nodes: Vec<String>,
    pub(crate) node_ids: NodeIds,
    /// The index of the node in use.
    pub(crate) current: AtomicUsize,
    pub(crate) compression: Option<Compression>,
    pub(crate) request_timeout: Duration,
    pub(crate) retry_timeout: Duration,
    pub(crate) close_timeout: Duration,
    pub(crate) tokens: Option<TokenCache>,
    pub(crate) outage: OutageLog,
}

/// A request that can be sent repeatedly.
#[derive(Clone)]
pub(crate) struct Request {
    target: Target,
    method: Method,
    path: String,
    /// The media type of the body and of the response.
    media_type: &'static str,
    body: Option<Bytes>,
    /// The compression that has been applied to the body.
    coding: Option<Compression>,
    header: Option<(&'static str, String)>,
}

/// The node that gets a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Current,
    /// The node with this index.
    Node(usize),
    /// The node with this index, whose failure neither moves the current node nor leads to another.
    Probe(usize),
}

impl Request {
    pub(crate) fn json(method: Method, path: impl Into<String>, body: Option<&Value>) -> Self {
        let body = body.map(|body| body.to_string().into());
        Self::new(method, path.into(), "application/json", body)
    }

    pub(crate) fn binary(method: Method, path: impl Into<String>, body: Option<Bytes>) -> Self {
        Self::new(method, path.into(), codec::MEDIA_TYPE, body)
    }

    pub(crate) fn with_header(self, name: &'static str, value: impl Into<String>) -> Self {
        Self { header: Some((name, value.into())), ..self }
    }

    pub(crate) fn with_target(self, target: Target) -> Self {
        Self { target, ..self }
    }

    fn new(method: Method, path: String, media_type: &'static str, body: Option<Bytes>) -> Self {
        Self { target: Target::Current, method, path, media_type, body, coding: None, header: None }
    }
}

impl Transport {
    /// Returns the index of the node in use.
    pub(crate) fn current_node(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    /// Sends a request to its target once, and returns the body of a 2xx response. Repeats it only
    /// if a token or a certificate is rejected, which has no effect on the node.
    pub(crate) async fn attempt(
        &self,
        request: &Request,
        timeout: Duration,
    ) -> Result<Bytes, Error> {
        self.authorize(&self.compress(request).await, timeout).await
    }

    /// Sends a request, and retries it for the retry timeout and at least once per node.
    pub(crate) async fn call(&self, request: &Request) -> Result<Bytes, Error> {
        let began = Instant::now();
        let request = self.compress(request).await;
        let mut failures = 0;
        let mut may_be_applied = false;
        loop {
            let result = self.authorize(&request, self.request_timeout).await;
            self.outage.record(result.as_ref().err());
            let error = match result {
                Ok(body) => return Ok(body),
                Err(error) => error,
            };
            if request.method == Method::DELETE && may_be_applied && error.status() == Some(404) {
                return Ok(Bytes::new());
            }
            may_be_applied |= error.is_ambiguous();
            failures += 1;
            let wait = backoff(failures, &error);
            let is_late = began.elapsed() + wait > self.retry_timeout;
            if !error.is_retryable()
                || (is_late && failures >= self.nodes.len())
                || wait > self.retry_timeout.max(BACKOFF_MAX)
            {
                return Err(error);
            }
            tokio::time::sleep(wait).await;
        }
    }

    /// Returns a request as it is sent.
    async fn compress(&self, request: &Request) -> Request {
        let mut request = request.clone();
        if let Some(compression) = self.compression
            && let Some(body) = &request.body
            && let Some(compressed) = compression.compress(body.clone()).await
        {
            request.body = Some(compressed);
            request.coding = Some(compression);
        }
        request
    }

    /// Sends a request with the token, and again with a new token if that one is rejected.
    async fn authorize(&self, request: &Request, timeout: Duration) -> Result<Bytes, Error> {
        let Some(tokens) = &self.tokens else { return self.send(request, None, timeout).await };
        let token = tokens.get(None, self.request_timeout).await?;
        let result = self.send(request, Some(&token), timeout).await;
        if result.as_ref().is_err_and(|error| error.status() == Some(401)) {
            let fresh = tokens.get(Some(&token), self.request_timeout).await?;
            if fresh != token {
                return self.send(request, Some(&fresh), timeout).await;
            }
        }
        result
    }

    /// Skips the nodes with a certificate error, and returns such an error only if all have one.
    async fn send(
        &self,
        request: &Request,
        token: Option<&HeaderValue>,
        timeout: Duration,
    ) -> Result<Bytes, Error> {
        let first = match request.target {
            Target::Current => self.current_node(),
            Target::Node(index) | Target::Probe(index) => index,
        };
        let mut index = first;
        loop {
            let result = self.exchange(&self.nodes[index], request, token, timeout).await;
            let next = (index + 1) % self.nodes.len();
            let has_failed = result.as_ref().is_err_and(Error::is_node_failure);
            if has_failed {
                self.node_ids.forget(index);
            }
            if matches!(request.target, Target::Probe(_)) {
                return result;
            }
            if has_failed {
                // Concurrent failures of one node advance the index once.
                let _ = self.current.compare_exchange(
                    index,
                    next,
                    Ordering::Relaxed,
                    Ordering::Relaxed,
                );
            }
            if next == first || !result.as_ref().is_err_and(Error::is_untrusted) {
                return result;
            }
            index = next;
        }
    }

    async fn exchange(
        &self,
        node: &str,
        request: &Request,
        token: Option<&HeaderValue>,
        timeout: Duration,
    ) -> Result<Bytes, Error> {
        let failed = |cause| Error::Connection(ConnectionError::new(node, cause));
        let url = format!("{node}{}", request.path);
        let mut builder = self.http.request(request.method.clone(), url).timeout(timeout);
        if let Some(token) = token {
            builder = builder.header(AUTHORIZATION, token.clone());
        }
        if let Some((name, value)) = &request.header {
            builder = builder.header(*name, value);
        }
        if let Some(body) = &request.body {
            builder = builder.header(CONTENT_TYPE, request.media_type).body(body.clone());
        }
        if let Some(coding) = request.coding {
            builder = builder.header(CONTENT_ENCODING, coding.name());
        }
        if let Some(compression) = self.compression {
            builder = builder.header(ACCEPT_ENCODING, compression.name());
        }
        let mut response =
            builder.header(ACCEPT, request.media_type).send().await.map_err(failed)?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
                return Err(Error::Protocol(format!("more than {RESPONSE_BYTES_MAX} bytes")));
            }
            body.extend_from_slice(&chunk);
        }
        if let Some(compression) = self.compression
            && let Some(coding) = response.headers().get(CONTENT_ENCODING)
        {
            body = decode_body(compression, coding, body).await?;
        }
        if response.status().is_success() {
            return Ok(body.into());
        }
        let retry_after = response.headers().get(RETRY_AFTER).and_then(|it| it.to_str().ok());
        Err(Error::Api(Box::new(problem(response.status(), retry_after, &body))))
    }
}

/// Decodes the JSON body of a response.
pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(body).map_err(|error| Error::Protocol(error.to_string()))
}

/// Returns the path of the resource `name` in `collection`, with the name percent-encoded.
pub(crate) fn resource_path(collection: &str, name: &str) -> Result<String, Error> {
    // A URL parser would resolve these names to another resource.
    require(!matches!(name, "" | "." | ".."), format_args!("{name:?} is not a valid name"))?;
    let escaped = const { &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~') };
    Ok(format!("/{collection}/{}", utf8_percent_encode(name, escaped)))
}

/// Returns a jittered exponential backoff, added to the error's `Retry-After`.
pub(crate) fn backoff(failures: usize, error: &Error) -> Duration {
    let half = (BACKOFF_MIN * (1 << failures.saturating_sub(1).min(16))).min(BACKOFF_MAX) / 2;
    let jitter = RandomState::new().hash_one(failures) as f64 / u64::MAX as f64;
    error.retry_after().min(RETRY_AFTER_MAX) + half + half.mul_f64(jitter)
}

/// Returns 24 random hex digits.
pub(crate) fn random_id() -> Result<String, Error> {
    let mut bytes = [0; 12];
    SystemRandom::new().fill(&mut bytes).map_err(|_| Error::Random)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Returns the runtime for background tasks.
pub(crate) fn runtime() -> Result<Handle, Error> {
    Handle::try_current().map_err(|_| Error::Invalid("no Tokio runtime is running".to_owned()))
}

/// Decompresses a response that has a `Content-Encoding`.
async fn decode_body(
    asked: Compression,
    coding: &HeaderValue,
    body: Vec<u8>,
) -> Result<Vec<u8>, Error> {
    let has_coding = |name: &str| coding.as_bytes().eq_ignore_ascii_case(name.as_bytes());
    let name = asked.name();
    if body.is_empty() || has_coding("identity") {
        return Ok(body);
    }
    if !has_coding(name) {
        return Err(Error::Protocol(format!("the Content-Encoding is {coding:?}, not {name}")));
    }
    asked.decompress(body, RESPONSE_BYTES_MAX).await.ok_or_else(|| {
        Error::Protocol(format!("not valid {name}, or more than {RESPONSE_BYTES_MAX} bytes"))
    })
}

fn problem(status: StatusCode, retry_after: Option<&str>, body: &[u8]) -> ApiError {
    // The body of a proxy's response is no problem document, and leaves the fields empty.
    let document: Value = serde_json::from_slice(body).unwrap_or_default();
    let text = |name: &str| document[name].as_str();
    let in_document = document["retry_after"].as_u64().map(Duration::from_secs);
    let in_header = retry_after.and_then(|value| match value.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(value).ok()?.duration_since(SystemTime::now()).ok(),
    });
    ApiError {
        status: status.as_u16(),
        problem_type: text("type").unwrap_or_default().to_owned(),
        title: text("title").or(status.canonical_reason()).unwrap_or_default().to_owned(),
        detail: text("detail").unwrap_or_default().to_owned(),
        retry_after: in_document.max(in_header).unwrap_or_default(),
        // The API guarantees that a 4xx response to a whole request stores nothing.
        is_refusal: text("stored").map_or(status.is_client_error(), |stored| stored == "no"),
    }
}
