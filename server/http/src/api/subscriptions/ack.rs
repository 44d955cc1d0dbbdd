//! Settles delivered messages: POST /subscriptions/{id}/ack, /nack, /release and /extend.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::ids::SubscriptionId;
use sprawl_core::zoo::is_planted;
use sprawl_server_formats::duration::Span;
use sprawl_server_service::Caller;
use sprawl_server_service::messages::settle::SettleRequest;
use utoipa::ToSchema;

use crate::api::codec::query::PathParam;
use crate::api::codec::{body, decode, schema};
use crate::api::{ApiState, json};
use crate::problem::Problem;

/// A request to acknowledge messages.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Acknowledge {
    /// The `ack_token` of each message, up to 10,000.
    #[schema(value_type = Vec<schema::Token>, inline, max_items = 10_000)]
    tokens: Vec<String>,
}

/// A request to nack messages.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GiveBack {
    /// The `ack_token` of each message, up to 10,000.
    #[schema(value_type = Vec<schema::Token>, inline, max_items = 10_000)]
    tokens: Vec<String>,
    /// Delay before redelivery. Defaults to the subscription's `backoff`.
    #[schema(value_type = Option<schema::Span>, inline)]
    delay: Option<Span>,
    /// If `true`, dead-letters the messages instead of redelivering them.
    #[serde(default)]
    dead_letter: bool,
    /// The handler's error, which is cut to 1,024 bytes. A dead letter has the last one in its
    /// header `Sprawl-Dead-Error`.
    error: Option<String>,
}

/// A request to release messages.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Release {
    /// The `ack_token` of each message, up to 10,000.
    #[schema(value_type = Vec<schema::Token>, inline, max_items = 10_000)]
    tokens: Vec<String>,
}

/// A request to extend ack deadlines.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Extend {
    /// The `ack_token` of each message, up to 10,000.
    #[schema(value_type = Vec<schema::Token>, inline, max_items = 10_000)]
    tokens: Vec<String>,
    /// Time from now to the new deadline. Defaults to the subscription's `ack_wait`.
    #[schema(value_type = Option<schema::Span>, inline)]
    by: Option<Span>,
}

/// The result of an ack, nack, release or extend.
#[derive(Serialize, ToSchema)]
pub(crate) struct Settled {
    /// Number of tokens accepted.
    acked: u32,
    /// Rejected tokens: they match no message delivered to this subscription or, except for an
    /// ack, their deadline has passed.
    expired: Vec<String>,
}

impl TryFrom<Acknowledge> for SettleRequest {
    type Error = Problem;
    fn try_from(requested: Acknowledge) -> Result<Self, Problem> {
        Ok(Self::ack(&requested.tokens)?)
    }
}

impl TryFrom<GiveBack> for SettleRequest {
    type Error = Problem;
    fn try_from(requested: GiveBack) -> Result<Self, Problem> {
        let mut delay = requested.delay.map(|span| span.0);
        if is_planted("nack-with-error-drops-delay") && requested.error.is_some() {
            delay = None;
        }
        let nack = Self::nack(&requested.tokens, delay, requested.dead_letter)?;
        Ok(nack.with_error(requested.error.as_deref()))
    }
}

impl TryFrom<Release> for SettleRequest {
    type Error = Problem;
    fn try_from(requested: Release) -> Result<Self, Problem> {
        Ok(Self::release(&requested.tokens)?)
    }
}

impl TryFrom<Extend> for SettleRequest {
    type Error = Problem;
    fn try_from(requested: Extend) -> Result<Self, Problem> {
        Ok(Self::extend(&requested.tokens, requested.by.map(|span| span.0))?)
    }
}

/// Acknowledges messages, so that they are not redelivered.
#[utoipa::path(
    post, path = "/subscriptions/{id}/ack", tag = "subscriptions",
    request_body = Acknowledge,
    responses(
        (status = 200, description = "The request was processed; `expired` lists the rejected \
             tokens", body = Settled),
        (status = "4XX", description = "Nothing was acknowledged"),
        (status = 503, description = "Nothing was acknowledged; retry"),
    )
)]
pub(crate) async fn acknowledge(
    State(state): State<ApiState>,
    caller: Caller,
    id: PathParam,
    request: HttpRequest,
) -> Result<Response, Problem> {
    handle_settle::<Acknowledge>(&state, &caller, id, request).await
}

/// Nacks messages, so that they are redelivered after a delay, or dead-lettered.
#[utoipa::path(
    post, path = "/subscriptions/{id}/nack", tag = "subscriptions",
    request_body = GiveBack,
    responses(
        (status = 200, description = "The request was processed; `expired` lists the rejected \
             tokens", body = Settled),
        (status = "4XX", description = "Nothing was nacked"),
        (status = 503, description = "Nothing was nacked; retry"),
        (status = 504, description = "The outcome is unknown; the deliveries end at their ack \
             deadlines in any case"),
    )
)]
pub(crate) async fn give_back(
    State(state): State<ApiState>,
    caller: Caller,
    id: PathParam,
    request: HttpRequest,
) -> Result<Response, Problem> {
    handle_settle::<GiveBack>(&state, &caller, id, request).await
}

/// Returns messages that no handler has seen, without counting a delivery attempt.
#[utoipa::path(
    post, path = "/subscriptions/{id}/release", tag = "subscriptions",
    request_body = Release,
    responses(
        (status = 200, description = "The request was processed; `expired` lists the rejected \
             tokens", body = Settled),
        (status = "4XX", description = "Nothing was released"),
        (status = 503, description = "Nothing was released; retry"),
        (status = 504, description = "The outcome is unknown; the deliveries end at their ack \
             deadlines in any case"),
    )
)]
pub(crate) async fn release(
    State(state): State<ApiState>,
    caller: Caller,
    id: PathParam,
    request: HttpRequest,
) -> Result<Response, Problem> {
    handle_settle::<Release>(&state, &caller, id, request).await
}

/// Extends the ack deadlines of messages that are still being processed.
#[utoipa::path(
    post, path = "/subscriptions/{id}/extend", tag = "subscriptions",
    request_body = Extend,
    responses(
        (status = 200, description = "The request was processed; `expired` lists the rejected \
             tokens", body = Settled),
        (status = "4XX", description = "Nothing was extended"),
        (status = 503, description = "Nothing was extended; retry"),
    )
)]
pub(crate) async fn extend(
    State(state): State<ApiState>,
    caller: Caller,
    id: PathParam,
    request: HttpRequest,
) -> Result<Response, Problem> {
    handle_settle::<Extend>(&state, &caller, id, request).await
}

async fn handle_settle<T>(
    state: &ApiState,
    caller: &Caller,
    id: PathParam,
    request: HttpRequest,
) -> Result<Response, Problem>
where
    T: serde::de::DeserializeOwned,
    SettleRequest: TryFrom<T, Error = Problem>,
{
    let subscription = id.consumer()?;
    let buffered = body::read(&state.service, request).await?;
    let settlement = decode::parse::<T>(&buffered.bytes)?.try_into()?;
    Ok(json(StatusCode::OK, &settle_request(state, caller, &subscription, settlement).await?))
}

/// Executes a client's settle request, from HTTP or a WebSocket. Tokens of another subscription are
/// reported as expired.
pub(crate) async fn settle_request(
    state: &ApiState,
    caller: &Caller,
    subscription: &SubscriptionId,
    request: SettleRequest,
) -> Result<Settled, Problem> {
    let outcome = state.service.messages().settle(caller, subscription, request).await?;
    if !outcome.finished.is_empty() {
        state.sessions.on_settled(subscription, &outcome.finished);
    }
    let expired = outcome.expired.iter().map(ToString::to_string).collect();
    Ok(Settled { acked: outcome.accepted, expired })
}
