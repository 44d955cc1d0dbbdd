//! What is to become of delivered messages: done, given back, or worked on for longer.

use std::sync::Arc;

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::ids::SubscriptionId;
use utoipa::ToSchema;

use crate::api::codec::query::{Named, NoQuery};
use crate::api::codec::{body, schema};
use crate::api::{ApiState, json};
use crate::duration::Span;
use crate::problem::{Problem, ProblemDocument};
use crate::service::Caller;
use crate::service::settle::SettleRequest;

/// What to acknowledge.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Acknowledge {
    /// The `ack_token`s that came with the messages, at most 10 000.
    #[schema(value_type = Vec<schema::Token>, inline, max_items = 10_000)]
    tokens: Vec<String>,
}

/// What to give back.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GiveBack {
    /// The `ack_token`s that came with the messages, at most 10 000.
    #[schema(value_type = Vec<schema::Token>, inline, max_items = 10_000)]
    tokens: Vec<String>,
    /// For how long they do not come again; without it, the subscription's `backoff`.
    #[serde(default)]
    #[schema(value_type = Option<schema::Span>, inline)]
    delay: Option<Span>,
    /// They do not come again but become dead letters.
    #[serde(default)]
    dead_letter: bool,
}

/// What to work on for longer.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Extend {
    /// The `ack_token`s that came with the messages, at most 10 000.
    #[schema(value_type = Vec<schema::Token>, inline, max_items = 10_000)]
    tokens: Vec<String>,
    /// From now to the new deadline; without it, the subscription's `ack_wait`.
    #[serde(default)]
    #[schema(value_type = Option<schema::Span>, inline)]
    by: Option<Span>,
}

/// What was taken.
#[derive(Serialize, ToSchema)]
pub(crate) struct Settled {
    /// How many of the tokens were taken.
    acked: u32,
    /// Tokens that name no message delivered to this subscription, or, unless to acknowledge, a
    /// delivery whose deadline is over.
    expired: Vec<String>,
}

impl TryFrom<Acknowledge> for SettleRequest {
    type Error = Problem;
    fn try_from(asked: Acknowledge) -> Result<Self, Problem> {
        Ok(Self::ack(&asked.tokens)?)
    }
}

impl TryFrom<GiveBack> for SettleRequest {
    type Error = Problem;
    fn try_from(asked: GiveBack) -> Result<Self, Problem> {
        Ok(Self::nack(&asked.tokens, asked.delay.map(|span| span.0), asked.dead_letter)?)
    }
}

impl TryFrom<Extend> for SettleRequest {
    type Error = Problem;
    fn try_from(asked: Extend) -> Result<Self, Problem> {
        Ok(Self::extend(&asked.tokens, asked.by.map(|span| span.0))?)
    }
}

/// Acknowledges messages: they do not come again.
#[utoipa::path(
    post, path = "/subscriptions/{id}/ack", tag = "subscriptions",
    params(("id" = inline(schema::Name), Path, description = "The subscription")),
    request_body = Acknowledge,
    responses(
        (status = 200, description = "Taken", body = Settled),
        (status = "4XX", description = "Nothing was taken", body = ProblemDocument),
        (status = 503, description = "Nothing was taken; try again", body = ProblemDocument),
        (status = 504, description = "Not known; send it again", body = ProblemDocument),
    )
)]
pub(crate) async fn acknowledge(
    State(state): State<Arc<ApiState>>,
    caller: Caller,
    id: Named,
    _: NoQuery,
    request: HttpRequest,
) -> Result<Response, Problem> {
    judge::<Acknowledge>(&state, &caller, id, request).await
}

/// Gives messages back: they come again after a pause, or become dead letters.
#[utoipa::path(
    post, path = "/subscriptions/{id}/nack", tag = "subscriptions",
    params(("id" = inline(schema::Name), Path, description = "The subscription")),
    request_body = GiveBack,
    responses(
        (status = 200, description = "Taken", body = Settled),
        (status = "4XX", description = "Nothing was taken", body = ProblemDocument),
        (status = 503, description = "Nothing was taken; try again", body = ProblemDocument),
        (status = 504, description = "Not known; the deadlines end the deliveries anyway",
            body = ProblemDocument),
    )
)]
pub(crate) async fn give_back(
    State(state): State<Arc<ApiState>>,
    caller: Caller,
    id: Named,
    _: NoQuery,
    request: HttpRequest,
) -> Result<Response, Problem> {
    judge::<GiveBack>(&state, &caller, id, request).await
}

/// Moves the deadlines of messages that are being worked on.
#[utoipa::path(
    post, path = "/subscriptions/{id}/extend", tag = "subscriptions",
    params(("id" = inline(schema::Name), Path, description = "The subscription")),
    request_body = Extend,
    responses(
        (status = 200, description = "Taken", body = Settled),
        (status = "4XX", description = "Nothing was taken", body = ProblemDocument),
        (status = 503, description = "Nothing was taken; try again", body = ProblemDocument),
        (status = 504, description = "Not known; send it again", body = ProblemDocument),
    )
)]
pub(crate) async fn extend(
    State(state): State<Arc<ApiState>>,
    caller: Caller,
    id: Named,
    _: NoQuery,
    request: HttpRequest,
) -> Result<Response, Problem> {
    judge::<Extend>(&state, &caller, id, request).await
}

async fn judge<T>(
    state: &ApiState,
    caller: &Caller,
    id: Named,
    request: HttpRequest,
) -> Result<Response, Problem>
where
    T: serde::de::DeserializeOwned,
    SettleRequest: TryFrom<T, Error = Problem>,
{
    let subscription: SubscriptionId = id.parse()?;
    let held = body::read(&state.service, request).await?;
    let judged = crate::api::codec::decode::parse::<T>(&held.bytes)?.try_into()?;
    Ok(json(StatusCode::OK, &settled(state, caller, &subscription, judged).await?))
}

/// Settles messages as a client asked for it, by whichever way.
pub(crate) async fn settled(
    state: &ApiState,
    caller: &Caller,
    subscription: &SubscriptionId,
    request: SettleRequest,
) -> Result<Settled, Problem> {
    let outcome = state.service.settle(caller, subscription, request).await?;
    if !outcome.finished.is_empty() {
        state.sessions.acknowledged(subscription, &outcome.finished);
    }
    let expired = outcome.expired.iter().map(ToString::to_string).collect();
    Ok(Settled { acked: outcome.accepted, expired })
}
