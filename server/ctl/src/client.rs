//! HTTP client for the node API, with retries, backoff and failover between nodes.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::Context as _;
use reqwest::{Method, StatusCode};
use serde_json::Value;
use sprawl_core::backoff::Backoff;
use tokio::time::Instant;

use crate::credentials::Credentials;
use crate::{models, output, trust};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a response, in addition to any long-poll wait of the request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for the response to a SQL statement, which the node runs for up to 30 s.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// The delays between attempts, unless a node sends `Retry-After`.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// The time for which most commands retry a failed request.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Time after which a request that is still being retried prints the cause of its failures.
const RETRY_NOTICE_AFTER: Duration = Duration::from_secs(2);
/// Upper limit on a node's `Retry-After`.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);

/// Time for which the deletion of a temporary resource is retried.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

const TIMED_OUT: &str = "the request timed out";

/// Client for one or more nodes. Clones share the connection pool and the current node.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    http: reqwest::Client,
    /// The URLs of the nodes without credentials. Only these may be printed.
    nodes: Arc<[String]>,
    urls: Arc<[String]>,
    /// Whether a node has accepted a connection, or the user asked to wait for one.
    expects_node: Arc<AtomicBool>,
    /// Index, modulo the number of nodes, of the node to try first. Advances when that node fails.
    current_node: Arc<AtomicUsize>,
}

/// A node's HTTP response, with its body parsed as JSON.
#[derive(Debug)]
pub(crate) struct NodeResponse {
    pub(crate) status: StatusCode,
    pub(crate) body: Value,
    retry_after: Option<Duration>,
    /// The remedy for missing credentials or permissions.
    hint: Option<&'static str>,
}

/// A node's response to [`Client::open`].
#[derive(Debug)]
pub(crate) enum OpenResponse {
    /// A successful response, whose body is still to be read.
    Success(reqwest::Response),
    Failure(NodeResponse),
}

/// The reason that a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    /// The connection failed, or the node did not respond.
    #[error("cannot reach {node}: {why}; is a node running there?")]
    Unreachable {
        /// The node's URL, without credentials.
        node: String,
        /// The root cause.
        why: String,
    },
    /// The node responded that the resource does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The node responded that the request conflicts with the state of the cluster.
    #[error("{0}")]
    Conflict(String),
    /// The node responded with another error status, or the TLS handshake failed.
    #[error("{0}")]
    Rejected(String),
}

impl NodeResponse {
    /// Reads a whole response.
    async fn read(node: &str, response: reqwest::Response) -> Result<Self, RequestError> {
        let status = response.status();
        let retry_after = response.headers().get(reqwest::header::RETRY_AFTER);
        let seconds = retry_after.and_then(|after| after.to_str().ok()?.parse().ok());
        let retry_after = seconds.map(Duration::from_secs);
        let hint = access_hint(status, response.url().path());
        let bytes = response.bytes().await.map_err(|error| unreachable(node, &error))?;
        let body = serde_json::from_slice(&bytes).unwrap_or(Value::Null);
        Ok(Self { status, body, retry_after, hint })
    }

    /// Returns the `detail` of the problem document, or the status if there is none.
    pub(crate) fn detail(&self) -> String {
        let problem = models::Problem::read(&self.body);
        // The schema registry has Confluent's error format.
        let detail = problem.detail.or(problem.message);
        let status = || format!("the node responded with {}", self.status);
        let detail = detail.map_or_else(status, str::to_owned);
        match self.hint {
            Some(hint) => format!("{detail}; {hint}"),
            None => detail,
        }
    }

    /// Whether the node wants other credentials, or more permissions.
    pub(crate) fn is_denied(&self) -> bool {
        self.hint.is_some()
    }

    /// Returns the body of a successful response, or the problem as an error.
    fn into_body(self) -> Result<Value, RequestError> {
        if self.status.is_success() {
            Ok(self.body)
        } else if self.status == StatusCode::NOT_FOUND {
            Err(RequestError::NotFound(self.detail()))
        } else if self.status == StatusCode::CONFLICT {
            Err(RequestError::Conflict(self.detail()))
        } else {
            Err(RequestError::Rejected(self.detail()))
        }
    }

    /// Returns the node's `Retry-After`, capped at `RETRY_AFTER_MAX`.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        self.retry_after.map(|after| after.min(RETRY_AFTER_MAX))
    }

    /// Whether the same request may succeed later.
    pub(crate) fn is_retryable(&self) -> bool {
        is_retryable(self.status.as_u16().into())
    }

    /// Whether the failure may be specific to this node, so that another node is worth trying.
    fn is_node_failure(&self) -> bool {
        matches!(self.status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT)
    }
}

impl Client {
    /// Creates a client. With `waits_for_node`, it also retries while no node is listening yet.
    pub(crate) fn new(
        nodes: &[String],
        waits_for_node: bool,
        credentials: &Credentials,
    ) -> anyhow::Result<Self> {
        // A comma in a password splits a URL in two, so any part may contain a secret.
        let may_hold_secret = nodes.iter().any(|node| node.contains(['@', '?', '#']));
        let mut names = Vec::new();
        let mut urls = Vec::new();
        for (number, node) in (1..).zip(nodes) {
            let url = node_url(node, credentials.implies_tls());
            names.push(match public_name(&url) {
                Some(name) => name,
                None if may_hold_secret => anyhow::bail!(
                    "the URL of node {number} is not valid; use http://HOST:PORT, and \
                     percent-encode special characters in a password"
                ),
                None => anyhow::bail!("'{url}' is not a valid node URL; use http://HOST:PORT"),
            });
            urls.push(url);
        }
        anyhow::ensure!(!urls.is_empty(), "no node was given; use -n http://HOST:PORT");
        if credentials.token().is_some()
            && let Some(name) = names.iter().find(|name| is_exposed(name))
        {
            output::warn(&format!("the token is sent to {name} unencrypted; use https://"));
        }
        let has_https_node = names.iter().any(|name| name.starts_with("https://"));
        let http = reqwest::Client::builder()
            .connect_timeout(CONNECT_TIMEOUT)
            .user_agent(concat!("sprawlctl/", env!("CARGO_PKG_VERSION")))
            .no_proxy()
            .default_headers(credentials.headers()?)
            .tls_backend_preconfigured(credentials.tls_config(has_https_node)?)
            .build()
            .context("cannot create the HTTP client")?;
        let expects_node = Arc::new(AtomicBool::new(waits_for_node));
        Ok(Self {
            http,
            nodes: names.into(),
            urls: urls.into(),
            current_node: Arc::default(),
            expects_node,
        })
    }

    /// Whether no node has ever accepted a connection and the user did not ask to wait for one. If
    /// so, retrying is pointless, and no request has had an effect.
    pub(crate) fn found_no_node(&self) -> bool {
        !self.expects_node.load(Ordering::Relaxed)
    }

    /// The URL of a path at a node, with the node's credentials.
    fn url(&self, node: &str, path: &str) -> String {
        let known = self.nodes.iter().zip(self.urls.iter()).find(|(name, _)| *name == node);
        format!("{}{path}", known.map_or(node, |(_, url)| url))
    }

    /// Returns a client that retries each request for the usual time.
    pub(crate) fn retrying(&self) -> RetryingClient {
        self.with_retries(RETRY_TIMEOUT)
    }

    /// Returns a client that retries each request for up to `retry_timeout`.
    pub(crate) fn with_retries(&self, retry_timeout: Duration) -> RetryingClient {
        RetryingClient { client: self.clone(), retry_timeout, retry_notice: Arc::new(Once::new()) }
    }

    /// The URLs of the nodes, without credentials.
    pub(crate) fn nodes(&self) -> &[String] {
        &self.nodes
    }

    /// Sends one request to one node, without retries.
    pub(crate) async fn request_once(
        &self,
        node: &str,
        method: Method,
        path: &str,
        body: Option<&Value>,
        wait: Duration,
    ) -> Result<NodeResponse, RequestError> {
        let request = self.build(node, method, path, body);
        self.exchange(node, request.timeout(wait + RESPONSE_TIMEOUT)).await
    }

    fn build(
        &self,
        node: &str,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> reqwest::RequestBuilder {
        let request = self.http.request(method, self.url(node, path));
        match body {
            Some(body) => request.json(body),
            None => request,
        }
    }

    /// Posts a raw body to one node, without retries.
    pub(crate) async fn post_once(
        &self,
        node: &str,
        path: &str,
        media_type: &str,
        body: Vec<u8>,
    ) -> Result<NodeResponse, RequestError> {
        let request = self.http.post(self.url(node, path)).body(body);
        let request = request.header(reqwest::header::CONTENT_TYPE, media_type);
        self.exchange(node, request.timeout(RESPONSE_TIMEOUT)).await
    }

    /// Sends a request and reads the whole response.
    async fn exchange(
        &self,
        node: &str,
        request: reqwest::RequestBuilder,
    ) -> Result<NodeResponse, RequestError> {
        NodeResponse::read(node, self.check_connection(node, request.send().await)?).await
    }

    /// Explains a failure to send a request, and notes whether the node accepted the connection.
    fn check_connection(
        &self,
        node: &str,
        response: reqwest::Result<reqwest::Response>,
    ) -> Result<reqwest::Response, RequestError> {
        if let Some(why) = response.as_ref().err().and_then(|error| trust::explain(error)) {
            return Err(RequestError::Rejected(format!("TLS with {node} failed: {why}")));
        }
        if !response.as_ref().is_err_and(reqwest::Error::is_connect) {
            self.expects_node.store(true, Ordering::Relaxed);
        }
        response.map_err(|error| unreachable(node, &error))
    }

    /// Sends a request once, to the first node that accepts the connection, and leaves the body of
    /// a successful response to the caller, without a time limit.
    pub(crate) async fn open(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<OpenResponse, RequestError> {
        let mut tries = 0;
        loop {
            let node = &self.nodes[self.current_node.load(Ordering::Relaxed) % self.nodes.len()];
            let request = self.build(node, method.clone(), path, body).send();
            let sent = tokio::time::timeout(STATEMENT_TIMEOUT, request).await.map_err(|_| {
                RequestError::Unreachable { node: node.clone(), why: TIMED_OUT.to_owned() }
            })?;
            tries += 1;
            if tries < self.nodes.len() && sent.as_ref().is_err_and(reqwest::Error::is_connect) {
                self.current_node.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            let response = self.check_connection(node, sent)?;
            if response.status().is_success() {
                return Ok(OpenResponse::Success(response));
            }
            return NodeResponse::read(node, response).await.map(OpenResponse::Failure);
        }
    }

    /// Sends a request, and retries connection failures and retryable errors for up to
    /// `retry_timeout`, moving on to the next node when one fails.
    ///
    /// The request must be idempotent: a publish must carry a message id.
    pub(crate) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        wait: Duration,
        retry_timeout: Duration,
    ) -> Result<NodeResponse, RequestError> {
        let deadline = Instant::now() + retry_timeout;
        let mut backoff = BACKOFF.min;
        // The number of node failures so far, and the longest `Retry-After` in this round of the
        // nodes.
        let mut failed = 0_usize;
        let mut after = None;
        loop {
            let index = self.current_node.load(Ordering::Relaxed);
            let node = &self.nodes[index % self.nodes.len()];
            let result = self.request_once(node, method.clone(), path, body, wait).await;
            let rest = match &result {
                Ok(response) if !response.is_retryable() => return result,
                Ok(response) if self.nodes.len() == 1 || !response.is_node_failure() => {
                    response.retry_after().unwrap_or(backoff)
                }
                Ok(_) | Err(_) => {
                    after = after.max(result.as_ref().ok().and_then(NodeResponse::retry_after));
                    failed += 1;
                    // Of several concurrent requests that fail, only the first advances the current
                    // node.
                    let next = index.wrapping_add(1);
                    let order = Ordering::Relaxed;
                    let _ = self.current_node.compare_exchange(index, next, order, order);
                    // One node's `Retry-After` must not delay the attempt at the next node, so it
                    // applies only once all of them have failed.
                    if failed.is_multiple_of(self.nodes.len()) {
                        after.take().map_or(backoff, |after| after.max(backoff))
                    } else {
                        backoff
                    }
                }
            };
            if self.found_no_node() {
                if failed >= self.nodes.len() {
                    return result;
                }
                continue;
            }
            if Instant::now() + rest > deadline {
                return result;
            }
            tokio::time::sleep(rest).await;
            backoff = BACKOFF.after(backoff);
        }
    }

    /// Deletes the temporary resources of a command. A failure only prints a warning.
    pub(crate) async fn clean_up(&self, paths: impl Iterator<Item = String>) {
        for path in paths {
            if self.found_no_node() {
                continue;
            }
            let result =
                self.request(Method::DELETE, &path, None, Duration::ZERO, CLEANUP_TIMEOUT).await;
            let why = match result {
                Ok(response) if response.status.is_success() => continue,
                Ok(response) if response.status == StatusCode::NOT_FOUND => continue,
                Ok(response) => response.detail(),
                Err(failure) => failure.to_string(),
            };
            output::warn(&format!(
                "cannot delete {path}, so it and any remaining temporary resources are left \
                 behind: {why}"
            ));
            return;
        }
    }

    /// Gets a resource, trying each node at most once.
    ///
    /// # Errors
    ///
    /// Fails if a node rejects the request, or if no node is available.
    pub(crate) async fn get(&self, path: &str) -> Result<Value, RequestError> {
        let mut last = None;
        for node in self.nodes.iter() {
            match self.request_once(node, Method::GET, path, None, Duration::ZERO).await {
                Ok(response) if response.is_node_failure() => last = response.into_body().err(),
                Ok(response) => return response.into_body(),
                Err(failure) => last = Some(failure),
            }
        }
        let failure =
            last.unwrap_or_else(|| RequestError::Rejected("no node was given".to_owned()));
        Err(failure)
    }
}

/// A `Client` that retries each request for a fixed time.
#[derive(Clone, Debug)]
pub(crate) struct RetryingClient {
    client: Client,
    pub(crate) retry_timeout: Duration,
    /// Ensures that the retry notice is printed only once.
    retry_notice: Arc<Once>,
}

impl RetryingClient {
    /// Sends a request with retries, like `Client::request`, and returns the response body.
    ///
    /// # Errors
    ///
    /// Fails if a node rejects the request, or if the retries time out.
    pub(crate) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        wait: Duration,
    ) -> Result<Value, RequestError> {
        self.send(method, path, body, wait).await?.into_body()
    }

    /// Gets a resource; `None` if it does not exist.
    pub(crate) async fn find(&self, path: &str) -> Result<Option<Value>, RequestError> {
        let response = self.send(Method::GET, path, None, Duration::ZERO).await?;
        if response.status == StatusCode::NOT_FOUND {
            Ok(None)
        } else {
            response.into_body().map(Some)
        }
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        wait: Duration,
    ) -> Result<NodeResponse, RequestError> {
        let quiet_period = self.retry_timeout.min(RETRY_NOTICE_AFTER);
        let result = self.client.request(method.clone(), path, body, wait, quiet_period).await;
        let rest = self.retry_timeout - quiet_period;
        let why = match result {
            Ok(response) if rest.is_zero() || !response.is_retryable() => return Ok(response),
            Err(failure) if rest.is_zero() || self.client.found_no_node() => return Err(failure),
            Ok(response) => response.detail(),
            Err(failure) => failure.to_string(),
        };
        self.retry_notice.call_once(|| {
            output::warn(&format!("{why}; retrying for up to {} s", rest.as_secs()));
        });
        self.client.request(method, path, body, wait, rest).await
    }
}

/// Whether a request, or a message of a batch, that failed with this status may succeed later.
pub(crate) fn is_retryable(status: u64) -> bool {
    [StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT, StatusCode::TOO_MANY_REQUESTS]
        .iter()
        .any(|retryable| u64::from(retryable.as_u16()) == status)
}

/// Reads the whole body of a response from [`Client::open`].
pub(crate) async fn read_body(response: reqwest::Response) -> anyhow::Result<bytes::Bytes> {
    let body =
        tokio::time::timeout(STATEMENT_TIMEOUT, response.bytes()).await.context(TIMED_OUT)?;
    body.map_err(|error| anyhow::anyhow!("cannot read the response: {}", root_cause(&error)))
}

fn unreachable(node: &str, error: &reqwest::Error) -> RequestError {
    RequestError::Unreachable { node: node.to_owned(), why: root_cause(error) }
}

/// Completes the address of a node to a URL without a final slash.
pub(crate) fn node_url(node: &str, has_tls: bool) -> String {
    let scheme = if has_tls { "https" } else { "http" };
    let url = if node.contains("://") { node.to_owned() } else { format!("{scheme}://{node}") };
    url.trim_end_matches('/').to_owned()
}

/// A node's URL without credentials, for messages; `None` if it is not the URL of a node.
pub(crate) fn public_name(url: &str) -> Option<String> {
    let parsed = reqwest::Url::parse(url).ok()?;
    let is_plain = parsed.query().is_none() && parsed.fragment().is_none();
    let scheme = parsed.scheme();
    let is_valid =
        matches!(scheme, "http" | "https") && parsed.has_host() && !parsed.path().contains('@');
    let (_, host) = url.rsplit_once('@').or_else(|| url.split_once("://"))?;
    (is_plain && is_valid).then(|| format!("{scheme}://{host}"))
}

/// Whether requests to a node leave this machine without TLS.
fn is_exposed(url: &str) -> bool {
    let Ok(url) = reqwest::Url::parse(url) else { return false };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    url.scheme() == "http" && !is_local
}

fn access_hint(status: StatusCode, path: &str) -> Option<&'static str> {
    match status {
        StatusCode::UNAUTHORIZED if !path.ends_with("/auth/login") => {
            Some("pass a valid token with --token or SPRAWL_TOKEN")
        }
        StatusCode::FORBIDDEN => Some("`sprawlctl auth whoami` shows your permissions"),
        _ => None,
    }
}

/// Returns the innermost cause of an error, which is the most specific one.
fn root_cause(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return TIMED_OUT.to_owned();
    }
    let mut root: &dyn std::error::Error = error;
    while let Some(source) = root.source() {
        root = source;
    }
    root.to_string()
}
