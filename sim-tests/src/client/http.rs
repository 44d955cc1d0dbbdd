//! An HTTP client for the simulated node that reconnects when its connection breaks.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::Response;
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use sprawl_server_formats::duration;
use sprawl_server_service::net::lazy_flush::LazyFlush;
use tokio::net::TcpStream;

use crate::invariants::waits::{HTTP_REQUEST, timed};

/// The address of the node's HTTP API.
pub(crate) const NODE_ADDRESS: &str = "10.0.0.1:9070";

/// The result of a request.
#[derive(Clone, Debug)]
pub(crate) enum HttpResult {
    /// A complete response: status and body.
    Response(u16, Value),
    /// The connection broke, or the request timed out.
    NoResponse,
}

impl HttpResult {
    /// Returns the status and the body, if there was a response.
    pub(crate) fn parts(&self) -> Option<(u16, &Value)> {
        match self {
            HttpResult::Response(status, body) => Some((*status, body)),
            HttpResult::NoResponse => None,
        }
    }

    /// Returns the body of a 200 response.
    pub(crate) fn ok(&self) -> Option<&Value> {
        match self {
            HttpResult::Response(200, body) => Some(body),
            HttpResult::Response(..) | HttpResult::NoResponse => None,
        }
    }

    /// Whether the request may or may not have taken effect.
    pub(crate) fn is_outcome_unknown(&self) -> bool {
        matches!(self, HttpResult::NoResponse | HttpResult::Response(504, _))
    }
}

impl fmt::Display for HttpResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Response(status, body) => write!(f, "status {status} with the body {body}"),
            Self::NoResponse => f.write_str("no response"),
        }
    }
}

/// Additional request headers.
pub(crate) type Headers<'a> = &'a [(String, String)];

/// An HTTP client with at most one connection.
#[derive(Default)]
pub(crate) struct HttpClient {
    /// The server's address, if it is not `NODE_ADDRESS`.
    address: Option<String>,
    token: Option<&'static str>,
    /// The writes that each request asks the node to make one after another.
    serial_writes: u32,
    sender: Option<SendRequest<Full<Bytes>>>,
}

impl HttpClient {
    /// Returns a client of the server at `address`.
    pub(crate) fn of(address: String) -> Self {
        Self { address: Some(address), ..Self::default() }
    }

    /// Makes the client send a bearer token with each request.
    pub(crate) fn with_token(self, token: Option<&'static str>) -> Self {
        Self { token, ..self }
    }

    /// Declares that each request asks for `serial_writes` writes, one after another.
    pub(crate) fn with_serial_writes(self, serial_writes: u32) -> Self {
        Self { serial_writes, ..self }
    }

    pub(crate) async fn get(&mut self, path: &str, timeout: Duration) -> HttpResult {
        self.request("GET", path, &[], Bytes::new(), timeout).await
    }

    pub(crate) async fn post(&mut self, path: &str, body: &Value, timeout: Duration) -> HttpResult {
        self.request("POST", path, &[], body.to_string().into(), timeout).await
    }

    /// Sends a request. On a timeout, drops the connection mid-request.
    pub(crate) async fn request(
        &mut self,
        method: &str,
        path: &str,
        headers: Headers<'_>,
        body: Bytes,
        timeout: Duration,
    ) -> HttpResult {
        let exchange = self.exchange(method, path, headers, body);
        match tokio::time::timeout(timeout, exchange).await {
            Ok(Some((status, body))) => HttpResult::Response(status, body),
            Ok(None) | Err(_) => {
                // A late response must not be mistaken for the response to the next request.
                self.sender = None;
                HttpResult::NoResponse
            }
        }
    }

    async fn exchange(
        &mut self,
        method: &str,
        path: &str,
        headers: Headers<'_>,
        body: Bytes,
    ) -> Option<(u16, Value)> {
        let response = self.send(method, path, headers, body).await?;
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.ok()?.to_bytes();
        Some((status, serde_json::from_slice(&body).unwrap_or(Value::Null)))
    }

    /// Sends a request, and returns the response once its head has arrived.
    pub(crate) async fn send(
        &mut self,
        method: &str,
        path: &str,
        headers: Headers<'_>,
        body: Bytes,
    ) -> Option<Response<Incoming>> {
        let address = self.address.as_deref().unwrap_or(NODE_ADDRESS);
        let mut request =
            hyper::Request::builder().method(method).uri(path).header("host", address);
        if let Some(token) = self.token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        for (name, value) in headers {
            request = request.header(name, value.as_bytes());
        }
        if !headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("content-type")) {
            request = request.header("content-type", "application/json");
        }
        let request = request.body(Full::new(body)).ok()?;
        if self.sender.as_ref().is_none_or(SendRequest::is_closed) {
            let stream = TcpStream::connect(address).await.ok()?;
            let (sender, connection) =
                handshake(TokioIo::new(LazyFlush::new(stream))).await.ok()?;
            tokio::spawn(async move {
                // A connection error surfaces in the pending request.
                let _ = connection.await;
            });
            self.sender = Some(sender);
        }
        let sender = self.sender.as_mut()?;
        sender.ready().await.ok()?;
        let what = || format!("the response to {method} {path}");
        let kind = HTTP_REQUEST.with_serial_writes(self.serial_writes);
        timed(kind, asked_wait(path), what, sender.send_request(request)).await.ok()
    }
}

/// Returns the time for which a request asks the node to wait for a message.
fn asked_wait(path: &str) -> Duration {
    let wait = path.split(['?', '&']).skip(1).find_map(|pair| pair.strip_prefix("wait="));
    wait.and_then(|text| duration::parse(text).ok()).unwrap_or_default()
}
