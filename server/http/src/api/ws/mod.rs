//! GET /subscriptions/{id}/ws: a subscription over WebSocket. The server sends messages as the
//! client grants credit; the client sends acks and publishes.
//!
//! A WebSocket pulls only when it has credit and has written all earlier output, so a slow reader
//! holds at most one unread pull.

mod frame;
mod transport;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request as HttpRequest, State};
use axum::http::header::{
    CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Version};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use sprawl_core::ids::SubscriptionId;
use sprawl_server_service::access::quota::ClientQuota;
use sprawl_server_service::clients::ClientProtocol;
use sprawl_server_service::messages::consumer::{Consumer, Deliveries, PULL_MAX, PULL_WAIT_MAX};
use sprawl_server_service::net::liveness;
use sprawl_server_service::{Caller, ErrorKind, Protocol, ServiceError};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::Message as Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use super::codec::body;
use super::codec::query::{PathParam, Query};
use super::messages::{publish, submission};
use super::subscriptions::ack;
use super::{ApiState, connection};
use crate::problem::{Kind, Problem, Stored};
use frame::{ClientFrame, ParsedFrame};
use transport::{Outgoing, TransportEvent, WsTransport};

/// Maximum number of in-flight publishes and settlements per socket. At the limit, reading pauses.
const IN_FLIGHT_MAX: usize = 64;
/// Send queue length at which the server stops reading frames from a slow client.
const SEND_QUEUE_MAX: usize = IN_FLIGHT_MAX + PULL_MAX.normal();
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// Time without any frame from the client after which the socket is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time allowed for in-flight requests to finish during shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens a WebSocket to consume from a subscription and to publish.
#[utoipa::path(
    get, path = "/subscriptions/{id}/ws", tag = "subscriptions",
    params(
        ("prefetch" = Option<bool>, Query,
            description = "If `true`, messages that wait in the client's buffer use up no \
                 delivery attempts"),
    ),
    responses(
        (status = 101, description = "Frames are JSON objects with a `type`. The client sends \
             `credit`, `ack`, `nack`, `release`, `extend` and `publish`; the server sends \
             `message`, `acked`, `published` and `problem`"),
        (status = 426, description = "The request is not a WebSocket upgrade of version 13"),
        (status = "4XX",
            description = "The request is invalid, or the subscription does not exist"),
    )
)]
pub(super) async fn socket(
    State(state): State<ApiState>,
    caller: Caller,
    id: PathParam,
    mut query: Query,
    mut request: HttpRequest,
) -> Result<Response, Problem> {
    let subscription = id.consumer()?;
    let prefetch = query.boolean("prefetch")?;
    query.finish("prefetch")?;
    let accept = handshake(request.version(), request.headers())?;
    let source = state.service.messages().consumer_source(&caller, &subscription).await?;
    // The WebSocket keeps the slot of the HTTP connection that it replaces.
    let permit = connection(request.extensions()).clone();
    let reservation = permit.quota.reserve(0)?;
    permit.connection.set_protocol(ClientProtocol::WebSocket);
    let upgraded = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        match upgraded.await {
            Ok(stream) => {
                let caller = Caller { protocol: Protocol::WebSocket, ..caller };
                let consumer =
                    state.service.messages().consume(&caller, source).with_prefetch(prefetch);
                let transport =
                    WsTransport::new(stream, reservation, state.service.limits().body_bytes_max)
                        .await;
                let quota = permit.quota.clone();
                WsSession::new(state, caller, subscription, quota, consumer).run(transport).await;
            }
            Err(error) => tracing::debug!(%error, "WebSocket upgrade failed"),
        }
        drop(permit);
    });
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(SEC_WEBSOCKET_ACCEPT, accept);
    Ok(response)
}

/// Validates the client handshake (RFC 6455, 4.2.1), and returns `Sec-WebSocket-Accept`.
fn handshake(version: Version, headers: &HeaderMap) -> Result<HeaderValue, Problem> {
    let names = |header, wanted: &str| {
        let values = headers.get_all(header).iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).any(|one| one.trim().eq_ignore_ascii_case(wanted))
    };
    let upgrade = |detail: &str| Err(Problem::new(Kind::UpgradeRequired, detail));
    if version != Version::HTTP_11 {
        return upgrade("a WebSocket upgrade requires HTTP/1.1");
    }
    if !names(UPGRADE, "websocket") || !names(CONNECTION, "upgrade") {
        return upgrade(
            "this endpoint is a WebSocket; send 'Connection: Upgrade' and 'Upgrade: websocket'",
        );
    }
    if !names(SEC_WEBSOCKET_VERSION, "13") {
        return upgrade("Sec-WebSocket-Version: only version 13 is supported");
    }
    let key = headers.get(SEC_WEBSOCKET_KEY).map(HeaderValue::as_bytes);
    let key = key.filter(|key| STANDARD.decode(key).is_ok_and(|bytes| bytes.len() == 16));
    let accept = key.and_then(|key| HeaderValue::try_from(derive_accept_key(key)).ok());
    accept.ok_or_else(|| {
        Problem::new(Kind::Malformed, "Sec-WebSocket-Key: must be 16 bytes in base64")
    })
}

type Task<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The close code, if one can still be sent, and the reason for closing.
type CloseReason = (Option<CloseCode>, &'static str);

/// The state of one WebSocket connection.
struct WsSession {
    state: ApiState,
    caller: Caller,
    subscription: SubscriptionId,
    quota: Arc<ClientQuota>,
    /// In-flight publishes and settlements. Each resolves to its response frame.
    in_flight: FuturesUnordered<Task<Frame>>,
    /// Signals, by closing, that the newest publish has been enqueued or rejected. The next publish
    /// waits for it.
    last_publish: Option<oneshot::Receiver<()>>,
    consumer: Consumer,
    last_received: Instant,
    last_ping: Instant,
}

impl WsSession {
    fn new(
        state: ApiState,
        caller: Caller,
        subscription: SubscriptionId,
        quota: Arc<ClientQuota>,
        consumer: Consumer,
    ) -> Self {
        let now = Instant::now();
        Self {
            state,
            caller,
            subscription,
            quota,
            in_flight: FuturesUnordered::new(),
            last_publish: None,
            consumer,
            last_received: now,
            last_ping: now,
        }
    }

    /// Runs the session, then closes the socket.
    async fn run(mut self, mut transport: WsTransport) {
        let (code, reason) = self.event_loop(&mut transport).await;
        tracing::debug!(subscription = %self.subscription, reason, "closing WebSocket");
        if self.consumer.releases_unsent() {
            // A client cannot acknowledge messages on a closing socket.
            self.consumer.abandon(transport.take_unsent().into_iter());
        }
        if code == Some(CloseCode::Away) {
            // The client can settle its messages through another node.
            self.consumer.keep_leases();
            // Respond to the requests that arrived before the shutdown.
            let finish = async {
                while let Some(frame) = self.in_flight.next().await {
                    transport.push(Outgoing::Frame(frame));
                }
            };
            // For requests that take longer, the outcome is unknown to the client, as after any
            // disconnect.
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, finish).await;
        }
        if self.consumer.releases_unsent() || self.consumer.access_watch().is_some() {
            // Release the unsent messages before the closing handshake, which may take seconds.
            drop(self.consumer);
        }
        transport.close(code, reason).await;
    }

    async fn event_loop(&mut self, transport: &mut WsTransport) -> CloseReason {
        let service = self.state.service.clone();
        loop {
            let silent_at =
                self.consumer.is_prefetching().then(|| self.last_received + liveness::SILENCE);
            let mut until = self.next_ping().min(self.last_received + IDLE_TIMEOUT);
            if silent_at.is_some_and(|at| at <= Instant::now()) {
                // A suspect that is sent to a frozen client would pay for its expiry.
                self.consumer.cancel_prefetch();
            } else {
                self.pull_on_credit(transport);
                until = silent_at.map_or(until, |at| at.min(until));
            }
            let can_read =
                self.in_flight.len() < IN_FLIGHT_MAX && transport.queued() < SEND_QUEUE_MAX;
            tokio::select! {
                biased;
                () = service.shutting_down() => {
                    return (Some(CloseCode::Away), "the node is shutting down");
                }
                Some(frame) = self.in_flight.next() => transport.push(Outgoing::Frame(frame)),
                pulled = self.consumer.next_batch() => {
                    if let Some(end) = self.on_pulled(pulled, transport) {
                        return end;
                    }
                }
                event = transport.next_event(can_read) => match event {
                    TransportEvent::Sent => {}
                    TransportEvent::Frame(frame) => {
                        self.last_received = Instant::now();
                        if let Some(end) = self.on_frame(frame, transport) {
                            return end;
                        }
                    }
                    TransportEvent::Closed(code) => {
                        return (code, "the client disconnected or violated the protocol");
                    }
                },
                () = tokio::time::sleep_until(until) => {
                    if self.last_received.elapsed() >= IDLE_TIMEOUT {
                        return (Some(CloseCode::Policy), "no frame received for 60 s");
                    }
                    if self.next_ping() <= Instant::now() {
                        self.last_ping = Instant::now();
                        transport.push(Outgoing::Frame(Frame::Ping(bytes::Bytes::new())));
                    }
                }
            }
        }
    }

    /// Returns the time of the next ping. A prefetching client gets one as soon as it is idle.
    fn next_ping(&self) -> Instant {
        if self.consumer.is_prefetching() && self.last_ping <= self.last_received {
            self.last_received + liveness::PING_INTERVAL
        } else {
            self.last_ping + PING_INTERVAL
        }
    }

    /// Starts a pull if the client has credit and the send queue is empty, so that a slow client
    /// does not lease messages that it is not reading.
    fn pull_on_credit(&mut self, transport: &WsTransport) {
        if transport.is_idle() {
            self.consumer.start_pull(PULL_WAIT_MAX);
        }
    }

    /// Handles the result of a pull. Returns a reason if the socket must close.
    fn on_pulled(
        &mut self,
        pulled: Result<Deliveries, ServiceError>,
        transport: &mut WsTransport,
    ) -> Option<CloseReason> {
        match pulled {
            Ok(Deliveries { messages, scope, .. }) => {
                messages.into_iter().for_each(|one| transport.push(Outgoing::Message(one, scope)));
                None
            }
            Err(error) if error.is_access_error() => {
                // The service has released the leases of these messages.
                transport.take_unsent();
                transport.push(Outgoing::Frame(frame::problem(None, &error.into())));
                Some((Some(CloseCode::Policy), "the client is no longer authorized"))
            }
            Err(error) => {
                let gone = error.kind() == ErrorKind::NotFound;
                transport.push(Outgoing::Frame(frame::problem(None, &error.into())));
                let reason = if self.consumer.is_member() {
                    "the member is no longer in its group"
                } else {
                    "the subscription was deleted"
                };
                gone.then_some((Some(CloseCode::Normal), reason))
            }
        }
    }

    /// Handles a frame from the client. Returns a reason if the socket must close.
    fn on_frame(&mut self, frame: Frame, transport: &mut WsTransport) -> Option<CloseReason> {
        match frame {
            Frame::Text(text) => {
                self.on_request(frame::parse(&text), transport);
                None
            }
            Frame::Binary(_) => Some((
                Some(CloseCode::Unsupported),
                "binary frames are not supported; send JSON text",
            )),
            // The WebSocket library responds to ping and close frames, and then reports the end of
            // the stream.
            Frame::Ping(_) | Frame::Pong(_) | Frame::Close(_) | Frame::Frame(_) => None,
        }
    }

    /// Returns a future that completes once all earlier publishes on this socket have been enqueued
    /// or rejected. One task polls all publishes, so they are enqueued in frame order even if their
    /// schema checks end out of order.
    fn next_turn(&mut self) -> impl Future<Output = ()> + Send + use<> {
        let (done, next) = oneshot::channel();
        let previous = self.last_publish.replace(next);
        async move {
            if let Some(previous) = previous {
                // Nothing is sent: dropping the sender is the signal.
                let _ = previous.await;
            }
            drop(done);
        }
    }

    /// Executes a decoded client frame.
    fn on_request(
        &mut self,
        ParsedFrame { reference, result }: ParsedFrame,
        transport: &mut WsTransport,
    ) {
        let state = self.state.clone();
        let subscription = self.subscription.clone();
        let caller = self.caller.clone();
        let quota = self.quota.clone();
        match result {
            Ok(ClientFrame::Credit(messages)) => self.consumer.add_credit(messages),
            Ok(ClientFrame::Settle(settlement)) => self.in_flight.push(Box::pin(async move {
                let acked = ack::settle_request(&state, &caller, &subscription, settlement).await;
                let reference = reference.as_deref();
                match acked {
                    Ok(acked) => frame::acked(reference, acked),
                    Err(problem) => frame::problem(reference, &problem),
                }
            })),
            Ok(ClientFrame::Publish(body)) => {
                let turn = self.next_turn();
                self.in_flight.push(Box::pin(async move {
                    let reference = reference.as_deref();
                    let buffered = match body::charge_body(&quota, body.clone()) {
                        Ok(buffered) => buffered,
                        Err(problem) => {
                            turn.await;
                            let id = submission::rejected_id(&body, &state.service);
                            return frame::problem(reference, &problem.of_publish(id, Stored::No));
                        }
                    };
                    match publish::publish_json_after(&state.service, &caller, &buffered, turn)
                        .await
                    {
                        Ok(published) => frame::published(reference, published),
                        Err(problem) => frame::problem(reference, &problem),
                    }
                }));
            }
            Err(problem) => {
                transport.push(Outgoing::Frame(frame::problem(reference.as_deref(), &problem)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handshake_follows_rfc_6455() {
        let good = [
            ("connection", "keep-alive, Upgrade"),
            ("upgrade", "WebSocket"),
            ("sec-websocket-version", "13"),
            ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
        ];
        let shake = |version, changed: (&'static str, &'static str)| {
            let mut headers = HeaderMap::new();
            for (name, value) in good.into_iter().filter(|(name, _)| *name != changed.0) {
                headers.insert(name, HeaderValue::from_static(value));
            }
            if !changed.1.is_empty() {
                headers.insert(changed.0, HeaderValue::from_static(changed.1));
            }
            handshake(version, &headers).map_err(|problem| problem.kind())
        };
        // The key and the accept value are the example of RFC 6455, 1.3.
        let accept = shake(Version::HTTP_11, ("origin", "http://x"));
        assert_eq!(accept, Ok(HeaderValue::from_static("s3pPLMBiTxaQ9kYGzzhZRbK+xOo=")));
        for (changed, kind) in [
            (("connection", "close"), Kind::UpgradeRequired),
            (("upgrade", ""), Kind::UpgradeRequired),
            (("sec-websocket-version", "8"), Kind::UpgradeRequired),
            (("sec-websocket-key", ""), Kind::Malformed),
            (("sec-websocket-key", "short"), Kind::Malformed),
        ] {
            assert_eq!(shake(Version::HTTP_11, changed), Err(kind), "{changed:?}");
        }
        assert_eq!(shake(Version::HTTP_2, ("x", "")), Err(Kind::UpgradeRequired));
    }
}
