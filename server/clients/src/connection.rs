//! The facts about one open connection.

use std::fmt::Display;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use http::HeaderMap;
use http::header::USER_AGENT;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{ClientInfo, Refusal, Registry, TrustedProxies, clip, lock};

/// The number of bytes that are kept of a client's name.
pub(crate) const NAME_BYTES_MAX: usize = 256;

/// The protocol of a connection. Variants may only be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ClientProtocol {
    /// HTTP requests.
    Http,
    /// HTTP that has carried a stream of Server-Sent Events.
    Sse,
    /// A WebSocket of the HTTP API.
    WebSocket,
    /// gRPC.
    Grpc,
    /// Kafka's protocol.
    Kafka,
    /// MQTT, also over WebSocket.
    Mqtt,
}

impl ClientProtocol {
    /// All protocols.
    pub const ALL: [Self; 6] =
        [Self::Http, Self::Sse, Self::WebSocket, Self::Grpc, Self::Kafka, Self::Mqtt];

    /// Returns the name in the API, in logs and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Sse => "sse",
            Self::WebSocket => "websocket",
            Self::Grpc => "grpc",
            Self::Kafka => "kafka",
            Self::Mqtt => "mqtt",
        }
    }
}

/// The ends of an accepted connection.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// The protocol of the listener.
    pub protocol: ClientProtocol,
    /// The other end of the socket.
    pub peer: SocketAddr,
    /// The address in the PROXY header, or else `peer`.
    pub client: SocketAddr,
    /// The proxies that may name another client in a request.
    pub proxies: Arc<TrustedProxies>,
}

/// An open connection. It is listed until it is dropped.
pub struct Connection {
    pub(crate) registry: Arc<Registry>,
    number: u64,
    pub(crate) endpoint: Endpoint,
    opened: Instant,
    pub(crate) input: Direction,
    pub(crate) output: Direction,
    is_closed: AtomicBool,
    details: Mutex<Details>,
}

/// The bytes that have passed in one direction, and the task that waits to pass more.
#[derive(Default)]
pub(crate) struct Direction {
    pub(crate) bytes: AtomicU64,
    waiter: AtomicWaker,
}

struct Details {
    protocol: ClientProtocol,
    /// The client of the latest request, if a proxy named one.
    forwarded: Option<IpAddr>,
    principal: String,
    name: String,
    /// The last two samples of the received and sent bytes, the older first.
    samples: [(Instant, [u64; 2]); 2],
}

impl Connection {
    pub(crate) fn new(registry: Arc<Registry>, number: u64, endpoint: Endpoint) -> Self {
        let opened = Instant::now();
        let details = Mutex::new(Details {
            protocol: endpoint.protocol,
            forwarded: None,
            principal: String::new(),
            name: String::new(),
            samples: [(opened, [0; 2]); 2],
        });
        let (input, output, is_closed) = Default::default();
        Self { registry, number, endpoint, opened, input, output, is_closed, details }
    }

    /// Records the sender of an HTTP request. Returns its address if a trusted proxy names one.
    pub fn on_request(&self, headers: &HeaderMap) -> Option<IpAddr> {
        let forwarded = self.endpoint.proxies.forwarded_for(self.endpoint.client.ip(), headers);
        let mut details = lock(&self.details);
        if details.forwarded != forwarded {
            // A proxy reuses its connection for another client.
            details.forwarded = forwarded;
            details.principal.clear();
            details.name.clear();
        }
        if details.name.is_empty()
            && let Some(agent) = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok())
        {
            details.name.push_str(clip(agent, NAME_BYTES_MAX));
        }
        forwarded
    }

    /// Returns whether the requests come from a trusted proxy.
    pub fn is_from_proxy(&self) -> bool {
        self.endpoint.proxies.trusts(self.endpoint.client.ip())
    }

    /// Records the name that the client gives itself.
    pub fn set_name(&self, name: &str) {
        clip(name, NAME_BYTES_MAX).clone_into(&mut lock(&self.details).name);
    }

    /// Records the principal of the latest authenticated request.
    pub fn set_principal(&self, principal: &str) {
        principal.clone_into(&mut lock(&self.details).principal);
    }

    /// Records that an HTTP connection carries a stream.
    pub fn set_protocol(&self, protocol: ClientProtocol) {
        lock(&self.details).protocol = protocol;
    }

    /// Counts and logs the refusal of this connection's client. `detail` must hold no secret.
    pub fn refuse(&self, reason: Refusal, detail: &dyn Display) {
        let address = lock(&self.details).forwarded.unwrap_or(self.endpoint.client.ip());
        self.registry.refuse(self.endpoint.protocol.name(), address, reason, detail);
    }

    /// Completes once an administrator has closed the connection. Only the task that reads the
    /// connection may wait for this.
    pub async fn closed(&self) {
        poll_fn(|task| self.poll_closed(&self.input, task)).await;
    }

    pub(crate) fn poll_closed(&self, direction: &Direction, task: &Context<'_>) -> Poll<()> {
        direction.waiter.register(task.waker());
        if self.is_closed() { Poll::Ready(()) } else { Poll::Pending }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.input.waiter.wake();
        self.output.waiter.wake();
    }

    pub(crate) fn protocol(&self) -> ClientProtocol {
        lock(&self.details).protocol
    }

    pub(crate) fn sample(&self, now: Instant) {
        let mut details = lock(&self.details);
        details.samples = [details.samples[1], (now, self.totals())];
    }

    pub(crate) fn describe(&self, now: Instant) -> ClientInfo {
        let details = lock(&self.details);
        let Endpoint { peer, client, .. } = &self.endpoint;
        let (since, before) = details.samples[0];
        let bytes = self.totals();
        // The handshake of a new connection is not a high rate.
        let seconds = now.saturating_duration_since(since).as_secs_f64().max(1.0);
        let rate =
            |at: usize| (bytes[at].saturating_sub(before[at]) as f64 / seconds).ceil() as u64;
        let known = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let is_proxied = details.forwarded.is_some() || peer != client;
        ClientInfo {
            id: format!("{}{}", self.registry.id_prefix, self.number),
            node: self.registry.node.clone(),
            protocol: details.protocol,
            address: details.forwarded.unwrap_or(client.ip()).to_canonical(),
            port: details.forwarded.is_none().then_some(client.port()),
            proxy: is_proxied.then_some(peer.ip().to_canonical()),
            principal: known(&details.principal),
            name: known(&details.name),
            age: now.saturating_duration_since(self.opened),
            bytes,
            rates: [rate(0), rate(1)],
        }
    }

    fn totals(&self) -> [u64; 2] {
        [&self.input, &self.output].map(|direction| direction.bytes.load(Ordering::Relaxed))
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").field("number", &self.number).finish_non_exhaustive()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.registry.remove(self.number);
    }
}
