//! A client of Sprawl's HTTP API. It connects only to the IP address of a pod: it resolves no
//! names, uses no proxy, and follows no redirects.

mod access;
mod model;

use std::net::SocketAddr;
use std::time::Duration;

use http_body_util::{BodyExt as _, Limited};
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

pub use self::access::{Connector, connect, owned_pods, pod_is_ready};
pub use self::model::{Advice, ClusterView, Health, Member};
#[cfg(test)]
pub use self::model::{Partitions, Recommendation};
use crate::error::{Error, Result};

const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than the 10 s after which a node reports the outcome of a change as unknown.
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
const RESPONSE_BYTES_MAX: usize = 16 << 20;

type TransportError = Box<dyn std::error::Error + Send + Sync>;

/// The API of one node.
pub struct Node {
    name: String,
    address: SocketAddr,
    tls: Option<(TlsConnector, ServerName<'static>)>,
    authorization: Option<HeaderValue>,
}

impl Node {
    /// Reads a resource that must exist.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.find(path).await?.ok_or_else(|| self.unavailable(&format!("{path} does not exist")))
    }

    /// Reads a resource, or returns `None` if it does not exist.
    pub async fn find<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>> {
        match self.request(Method::GET, path, None).await? {
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (status, body) => self.decode(status, &body).map(Some),
        }
    }

    /// Reads the node's health, which has status 503 if a finding is critical.
    pub async fn health(&self) -> Result<Health> {
        let (status, body) = self.request(Method::GET, "/health", None).await?;
        serde_json::from_slice(&body).or_else(|_| self.decode(status, &body))
    }

    /// Requests a change, and returns the response.
    pub async fn send(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Value> {
        let (status, response) = self.request(method, path, body).await?;
        self.decode(status, &response)
    }

    /// Deletes a resource if it exists.
    pub async fn delete(&self, path: &str) -> Result<()> {
        match self.request(Method::DELETE, path, None).await? {
            (StatusCode::NOT_FOUND, _) => Ok(()),
            (status, body) => self.decode::<Value>(status, &body).map(drop),
        }
    }

    fn decode<T: DeserializeOwned>(&self, status: StatusCode, body: &[u8]) -> Result<T> {
        if status.is_success() {
            // The parser's message could quote the body, which may hold a token.
            return serde_json::from_slice(body).map_err(|_| self.unavailable("invalid response"));
        }
        let problem: Value = serde_json::from_slice(body).unwrap_or_default();
        let detail = problem["detail"].as_str().map_or_else(|| status.to_string(), str::to_owned);
        Err(match status.as_u16() {
            401 => Error::InvalidSecret(format!(
                "{} rejects the admin token; nodes read it only when they start",
                self.name
            )),
            400..=499 if status != StatusCode::TOO_MANY_REQUESTS => Error::Rejected(detail),
            _ => self.unavailable(&detail),
        })
    }

    fn unavailable(&self, detail: &str) -> Error {
        Error::ClusterUnavailable(format!("request to {} failed: {detail}", self.name))
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Bytes)> {
        let timeout = if method == Method::GET { READ_TIMEOUT } else { WRITE_TIMEOUT };
        let attempt = async {
            let mut request = Request::builder().method(method).uri(path);
            request = request.header(HOST, self.address.to_string());
            if body.is_some() {
                request = request.header(CONTENT_TYPE, "application/json");
            }
            if let Some(authorization) = &self.authorization {
                request = request.header(AUTHORIZATION, authorization);
            }
            let request = request.body(body.map(Value::to_string).unwrap_or_default())?;
            let stream = TcpStream::connect(self.address).await?;
            match &self.tls {
                Some((tls, name)) => {
                    exchange(tls.connect(name.clone(), stream).await?, request).await
                }
                None => exchange(stream, request).await,
            }
        };
        match tokio::time::timeout(timeout, attempt).await {
            Ok(result) => result.map_err(|error| self.unavailable(&error.to_string())),
            Err(_) => Err(self.unavailable("timed out")),
        }
    }
}

/// Sends one request on a new connection.
async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<String>,
) -> std::result::Result<(StatusCode, Bytes), TransportError> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // The task ends when the sender and the response are dropped.
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok((head.status, Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reason(status: u16, body: &'static str) -> (&'static str, String) {
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        let node = Node { name: "demo-0".into(), address, tls: None, authorization: None };
        let status = StatusCode::from_u16(status).expect("status");
        let error = node.decode::<ClusterView>(status, body.as_bytes()).expect_err("an error");
        (error.reason(), error.to_string())
    }

    #[test]
    fn problem_detail_becomes_the_message() {
        assert_eq!(reason(422, r#"{"detail":"too long"}"#), ("Rejected", "too long".into()));
        assert_eq!(reason(401, "").0, "InvalidSecret");
        for status in [302, 429, 503] {
            assert_eq!(reason(status, "").0, "ClusterUnavailable");
        }
    }

    #[test]
    fn invalid_response_is_not_quoted() {
        assert!(!reason(200, r#""sprawl_secret""#).1.contains("sprawl_secret"));
    }
}
