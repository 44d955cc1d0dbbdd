//! GET /subscriptions/{id}/stream: a subscription as Server-Sent Events, acknowledged by
//! reconnecting.
//!
//! An SSE client cannot send acks. The server therefore ends the stream after a third of
//! `ack_wait`. The client reconnects automatically, and its `Last-Event-ID` acknowledges the events
//! that it received.

mod revocation;
pub(crate) mod session;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request as HttpRequest, State};
use axum::http::HeaderValue;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use sprawl_core::broker::request::{Delivered, TokenScope};
use sprawl_core::ids::{Generation, SubscriptionId};
use sprawl_server_service::clients::ClientProtocol;
use sprawl_server_service::groups::sessions::HEARTBEAT_INTERVAL_MAX;
use sprawl_server_service::messages::consumer::{Consumer, Deliveries, PULL_WAIT_MAX};
use sprawl_server_service::messages::settle::SettleRequest;
use sprawl_server_service::pools::{Place, Pool};
use sprawl_server_service::schemas::decoding::{DecodedPayload, EncodedPayload};
use sprawl_server_service::{Caller, ErrorKind, ServiceError};
use tokio::time::Instant;

use super::ApiState;
use super::codec::query::{PathParam, Query};
use super::messages::fetch;
use super::subscriptions::ack;
use crate::message::Message;
use crate::problem::{Kind, Problem};

/// Number of events after which a stream ends.
const EVENTS_MAX: usize = 1_000;
/// Bytes of events after which a stream ends.
const EVENTS_BYTES_MAX: usize = 16 << 20;
/// Limits how long a stream stays open: it ends when its oldest unacknowledged event is `ack_wait /
/// ACK_WAIT_DIVISOR` old. The client has the rest of `ack_wait` to reconnect, which acknowledges
/// the events.
const ACK_WAIT_DIVISOR: u32 = 3;
/// Idle time after which a keepalive comment is sent.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// The first bytes of a stream, which set the client's reconnect delay in milliseconds.
const RETRY_DIRECTIVE: &[u8] = b"retry: 100\n\n";

/// Streams the messages of a subscription as Server-Sent Events.
#[utoipa::path(
    get, path = "/subscriptions/{id}/stream", tag = "subscriptions",
    params(
        ("Last-Event-ID" = Option<String>, Header,
            description = "Id of the last event received. Acknowledges all messages that the \
                 previous stream sent up to and including that event"),
        ("lastEventId" = Option<String>, Query,
            description = "Alternative to `Last-Event-ID` for clients that cannot set headers. \
                 The header takes precedence"),
        ("decode" = Option<bool>, Query,
            description = "If `true`, also decode the payloads that have a schema id"),
        ("prefetch" = Option<bool>, Query,
            description = "If `true`, messages that wait in the client's buffer use up no \
                 delivery attempts"),
    ),
    responses(
        (status = 200, description = "An event stream. A `message` event holds a message with \
             its `ack_token`, a `problem` event holds a problem document, and comments are \
             keepalives. The server ends the stream periodically; reconnect to acknowledge and \
             continue",
            content_type = "text/event-stream", body = String),
        (status = "4XX",
            description = "The request is invalid, or the subscription does not exist"),
        (status = 503),
    )
)]
pub(super) async fn stream(
    State(state): State<ApiState>,
    caller: Caller,
    id: PathParam,
    mut query: Query,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let subscription = id.consumer()?;
    let last_in_query = query.take("lastEventId");
    let decode = query.boolean("decode")?;
    let prefetch = query.boolean("prefetch")?;
    query.finish("lastEventId, decode, prefetch")?;
    let source = state.service.messages().consumer_source(&caller, &subscription).await?;
    super::connection(request.extensions()).connection.set_protocol(ClientProtocol::Sse);
    let unacked_age_max = source.subscription.delivery.ack_wait / ACK_WAIT_DIVISOR;
    let last = request.headers().get("last-event-id").and_then(|last| last.to_str().ok());
    // A browser that reconnects repeats its first URL, and sends the newer id as the header.
    let last = last.filter(|last| !last.is_empty()).or(last_in_query.as_deref());
    let last = last.and_then(|last| last.rsplit_once('-'));
    let last = last.and_then(|(session, number)| Some((session, number.parse().ok()?)));
    let last =
        last.filter(|(session, _)| state.service.access().starts_with_id_of(&caller, session));
    resume(&state, &caller, &subscription, last).await;
    let session = SessionGuard::open(&state, &caller, &subscription)?;
    let mut consumer = state.service.messages().consume(&caller, source).with_prefetch(prefetch);
    if let Some((previous, last_event)) = last
        && consumer.is_member()
    {
        let lost = state.sessions.replace(previous, last_event, &subscription, &session.id);
        if !lost.is_empty() {
            state.service.messages().release(&subscription, lost).await;
        }
    }
    consumer.add_credit(EVENTS_MAX);
    let stream = EventStream {
        caller,
        generation: consumer.generation(),
        consumer,
        scope: None,
        state,
        subscription,
        session,
        unacked_age_max,
        batch: VecDeque::new(),
        decoded: decode.then(VecDeque::new),
        events: 0,
        bytes: 0,
        last_sent: None,
        is_revoked: false,
    };
    let body = match stream.consumer.access_watch() {
        Some(watch) => revocation::watched_body(stream, watch),
        None => Body::from_stream(futures_util::stream::unfold(stream, EventStream::next)),
    };
    let mut response = body.into_response();
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // A buffering proxy would delay the events.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(response)
}

/// Acknowledges the messages up to the client's last event id. Failures are ignored: the messages
/// are redelivered when their leases expire, whereas a client would not reconnect after an error
/// response.
async fn resume(
    state: &ApiState,
    caller: &Caller,
    subscription: &SubscriptionId,
    last: Option<(&str, u64)>,
) {
    let Some((session, number)) = last else { return };
    if !SessionGuard::is_current(session, state, subscription) {
        return;
    }
    let tokens = state.sessions.tokens_up_to(session, subscription, number, Instant::now());
    if !tokens.is_empty() {
        let request = SettleRequest::ack_tracked(tokens);
        let settled = ack::settle_request(state, caller, subscription, request).await;
        tracing::debug!(%subscription, rejected = settled.is_err(), "resumed event stream");
    }
}

/// An SSE session, which is marked as closed on drop.
struct SessionGuard {
    id: String,
    state: ApiState,
    _place: Option<Place>,
}

impl SessionGuard {
    fn open(
        state: &ApiState,
        caller: &Caller,
        subscription: &SubscriptionId,
    ) -> Result<Self, Problem> {
        let scope = state.service.messages().token_scope(subscription);
        let id = format!("{}{scope}", state.service.access().generate_id_for(caller));
        let place = state.service.pools().claim_place(
            caller,
            Pool::EVENT_STREAMS,
            session::SESSIONS_MAX,
        )?;
        if state.sessions.open(&id, subscription, Instant::now()) {
            return Ok(Self { id, state: state.clone(), _place: place });
        }
        let detail = "the node is overloaded: too many event streams are open";
        Err(Problem::new(Kind::Overloaded, detail))
    }

    /// Returns whether a session belongs to the current subscription, and not to a deleted one with
    /// the same id.
    fn is_current(id: &str, state: &ApiState, subscription: &SubscriptionId) -> bool {
        id.ends_with(&state.service.messages().token_scope(subscription).to_string())
    }
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        self.state.sessions.end(&self.id, Instant::now());
    }
}

struct EventStream {
    caller: Caller,
    state: ApiState,
    subscription: SubscriptionId,
    session: SessionGuard,
    consumer: Consumer,
    /// The subscription scope to put in the ack tokens of `batch`.
    scope: Option<TokenScope>,
    /// The generation of a member's group when the stream last had no unacknowledged event.
    generation: Option<Generation>,
    /// Age of the oldest unacknowledged event at which the stream ends.
    unacked_age_max: Duration,
    /// Messages that were pulled but not yet sent.
    batch: VecDeque<Delivered>,
    /// The decoded payloads of `batch`, if the client asked for them.
    decoded: Option<VecDeque<Option<DecodedPayload>>>,
    events: usize,
    bytes: usize,
    /// Time of the last write; `None` before the first.
    last_sent: Option<Instant>,
    /// Whether the last event told the caller that it has lost access.
    is_revoked: bool,
}

impl EventStream {
    async fn next(mut self) -> Option<(Result<Bytes, Infallible>, Self)> {
        let chunk = self.next_chunk().await?;
        self.last_sent = Some(Instant::now());
        Some((Ok(chunk), self))
    }

    /// Returns the next chunk to send, or `None` when the stream ends.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        let Some(last_sent) = self.last_sent else {
            return Some(Bytes::from_static(RETRY_DIRECTIVE));
        };
        loop {
            if self.consumer.is_member() && self.state.sessions.is_replaced(&self.session.id) {
                return None;
            }
            // Pulled messages are leased, so send them even if the stream is about to end.
            if let Some(delivered) = self.batch.pop_front() {
                return Some(self.event(&delivered));
            }
            let until_heartbeat = HEARTBEAT_INTERVAL.saturating_sub(last_sent.elapsed());
            let left = self.time_left()?;
            if until_heartbeat.is_zero() {
                return Some(Bytes::from_static(b":\n\n"));
            }
            match self.pull(PULL_WAIT_MAX.min(until_heartbeat).min(left)).await? {
                Ok(Deliveries { messages, scope, generation }) => {
                    if self.generation != generation
                        && self.state.sessions.oldest_unacked(&self.session.id).is_none()
                    {
                        self.generation = generation;
                    }
                    self.batch = messages.into();
                    self.scope = scope;
                    if let Some(decoded) = &mut self.decoded {
                        let payloads = self
                            .batch
                            .iter()
                            .map(|one| EncodedPayload::of(&one.topic, &one.record))
                            .collect();
                        *decoded = self
                            .state
                            .service
                            .schemas()
                            .decode_payloads(&self.caller, payloads)
                            .await
                            .into();
                    }
                }
                Err(error) if error.kind() == ErrorKind::NotFound => return None,
                Err(error) => {
                    self.is_revoked = error.is_access_error();
                    return Some(event("problem", None, &Problem::from(error).document()));
                }
            }
        }
    }

    /// Returns the time for which the stream may wait, or `None` if it must end now.
    fn time_left(&self) -> Option<Duration> {
        if self.events >= EVENTS_MAX
            || self.bytes >= EVENTS_BYTES_MAX
            || self.consumer.is_draining()
            || !SessionGuard::is_current(&self.session.id, &self.state, &self.subscription)
        {
            return None;
        }
        let Some(since) = self.state.sessions.oldest_unacked(&self.session.id) else {
            return Some(Duration::MAX);
        };
        // A partition moves to another member only after the reconnect acknowledges its events.
        if self.generation.is_some() && self.generation != self.consumer.generation() {
            return None;
        }
        let mut left = self.unacked_age_max.saturating_sub(since.elapsed());
        if self.consumer.is_member() {
            left = left.min(HEARTBEAT_INTERVAL_MAX);
        }
        (!left.is_zero()).then_some(left)
    }

    /// Pulls messages. Returns `None` if the node is shutting down.
    async fn pull(&mut self, wait: Duration) -> Option<Result<Deliveries, ServiceError>> {
        self.consumer.start_pull(wait);
        tokio::select! {
            biased;
            () = self.state.service.shutting_down() => None,
            pulled = self.consumer.next_batch() => Some(pulled),
        }
    }

    fn event(&mut self, delivered: &Delivered) -> Bytes {
        let decoded = self.decoded.as_mut().and_then(VecDeque::pop_front);
        let chunk = match Message::delivered(delivered, self.scope).map_err(fetch::corrupt_entry) {
            Ok(mut message) => {
                fetch::add_decoded([&mut message], decoded);
                let sessions = &self.state.sessions;
                let number =
                    sessions.record_sent(&self.session.id, delivered.token, Instant::now());
                event("message", Some((&self.session.id, number)), &message)
            }
            Err(problem) => event("problem", None, &problem.document()),
        };
        self.events += 1;
        self.bytes += chunk.len();
        chunk
    }
}

impl Drop for EventStream {
    fn drop(&mut self) {
        // The client acknowledges by reconnecting.
        self.consumer.keep_leases();
        self.consumer.abandon(self.batch.iter().map(|delivered| delivered.token));
    }
}

/// Encodes an SSE event, with its data on one line.
fn event(kind: &str, id: Option<(&str, u64)>, data: &impl serde::Serialize) -> Bytes {
    let mut text = format!("event: {kind}\n");
    if let Some((session, number)) = id {
        text.push_str(&format!("id: {session}-{number}\n"));
    }
    text.push_str("data: ");
    let mut bytes = text.into_bytes();
    let start = bytes.len();
    serde_json::to_writer(&mut bytes, data).expect("event data serializes to JSON");
    // A decoded payload may be its producer's own JSON text, in which line breaks are whitespace.
    for byte in &mut bytes[start..] {
        *byte = if matches!(*byte, b'\n' | b'\r') { b' ' } else { *byte };
    }
    bytes.extend_from_slice(b"\n\n");
    bytes.into()
}

#[cfg(test)]
mod tests {
    use serde_json::value::RawValue;

    use super::*;

    #[test]
    fn line_breaks_in_decoded_json_do_not_end_the_event() {
        let decoded = RawValue::from_string("[\r\n\n\"a\\n\"]".to_owned()).expect("valid JSON");
        assert_eq!(event("message", None, &decoded), "event: message\ndata: [   \"a\\n\"]\n\n");
    }
}
