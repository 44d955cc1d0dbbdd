//! The requests that all clients of the workload share.

use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use sprawl_core::cluster::access::TokenId;

use super::SecurityWorkload;
use crate::client::{HttpClient, HttpResult};
use crate::plan::SimRng;
use crate::worlds::cluster::machine::{Machine, ip};
use crate::worlds::cluster::secure_process::HTTP_PORT;

/// Time after which a client gives up on a request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Mean backoff after a failed request.
pub(super) const BACKOFF_MS: u64 = 100;

/// A token as a client presents it.
#[derive(Clone)]
pub(super) struct BearerToken {
    /// The token's id, or `None` if `text` has a wrong secret.
    pub(super) id: Option<TokenId>,
    pub(super) text: String,
}

/// A client. It sends each request to a random node, on a new connection.
pub(super) struct Client {
    pub(super) shared: SecurityWorkload,
    /// The client's identity and RNG stream.
    pub(super) number: u64,
    pub(super) rng: SimRng,
}

impl Client {
    /// Waits for a random time with the given mean. Returns whether the workload is still active.
    pub(super) async fn pause(&mut self, mean_ms: u64) -> bool {
        tokio::time::sleep(Duration::from_millis(self.rng.range(1, mean_ms.max(1) * 2))).await;
        !self.shared.progress().is_stopped
    }

    pub(super) fn count(&self, event: &'static str) {
        self.shared.deployment.count(event);
    }

    /// Picks a random machine that serves the HTTP API.
    pub(super) fn pick_machine(&mut self) -> Option<Machine> {
        let mut all = self.shared.endpoints.all();
        all.retain(|machine| machine.handle().is_some());
        let last = all.len().checked_sub(1)?;
        Some(all.swap_remove(self.rng.range(0, last as u64) as usize))
    }

    /// Sends a request to a machine. A null `body` is left out.
    pub(super) async fn send(
        &self,
        machine: usize,
        token: &str,
        method: &str,
        path: &str,
        body: &Value,
    ) -> HttpResult {
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let mut http = http_client(machine);
        let headers = authorization(token);
        let result = http.request(method, path, &headers, body, REQUEST_TIMEOUT).await;
        self.log(machine, method, path, &result);
        result
    }

    pub(super) fn log(&self, machine: usize, method: &str, path: &str, result: &HttpResult) {
        let outcome = match result {
            HttpResult::Response(status, body) => format!("{status} {}", body["detail"]),
            HttpResult::NoResponse => "no response".to_owned(),
        };
        let event = format!("client {}: {method} {path} at {machine}: {outcome}", self.number);
        self.shared.observer.log_client(&event);
    }
}

/// Returns a client of a machine. Clients reach it at its first address, even after it has moved.
pub(super) fn http_client(machine: usize) -> HttpClient {
    HttpClient::of(format!("{}:{HTTP_PORT}", ip(machine)))
}

pub(super) fn authorization(token: &str) -> [(String, String); 1] {
    [("authorization".to_owned(), format!("Bearer {token}"))]
}

/// Returns the body of a 2xx response.
pub(super) fn success(result: &HttpResult) -> Option<&Value> {
    match result {
        HttpResult::Response(200..300, body) => Some(body),
        HttpResult::Response(..) | HttpResult::NoResponse => None,
    }
}

/// Returns the ids of the messages in the response to a fetch or pull.
pub(super) fn message_ids(body: &Value) -> impl Iterator<Item = &str> {
    body["messages"].as_array().into_iter().flatten().filter_map(|message| message["id"].as_str())
}
